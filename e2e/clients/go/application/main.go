// Command application writes, watches and holds a lease through etcd's Go client until its standard input ends, while
// the cluster may be down for a time. It exits with 1 if an acknowledged write, an event or the lease was lost.
//
//	application [-probe]
//
// It reads etcdctl's variables. The first line of the output appears once a put has succeeded. The last has the longest
// time between two acknowledged puts. With -probe it reconnects without gRPC's backoff, so that this time is the outage.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

const (
	// It only ends a test that hangs.
	patience     = 5 * time.Minute
	putTimeout   = 500 * time.Millisecond
	pause        = 20 * time.Millisecond
	leaseSeconds = 300
)

func connect(isProbe bool) (*clientv3.Client, error) {
	config := clientv3.Config{Endpoints: strings.Split(os.Getenv("ETCDCTL_ENDPOINTS"), ","), Logger: zap.NewNop()}
	config.Username, config.Password, _ = strings.Cut(os.Getenv("ETCDCTL_USER"), ":")
	// A machine that loses its power closes no connection.
	config.DialKeepAliveTime, config.DialKeepAliveTimeout = 10*time.Second, 10*time.Second
	if isProbe {
		delays := backoff.Config{BaseDelay: pause, Multiplier: 1, MaxDelay: pause}
		config.DialOptions = []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{Backoff: delays, MinConnectTimeout: time.Second})}
	}
	if ca := os.Getenv("ETCDCTL_CACERT"); ca != "" {
		files := transport.TLSInfo{TrustedCAFile: ca, CertFile: os.Getenv("ETCDCTL_CERT"), KeyFile: os.Getenv("ETCDCTL_KEY")}
		var err error
		if config.TLS, err = files.ClientConfig(); err != nil {
			return nil, err
		}
	}
	return clientv3.New(config)
}

// write puts keys below prefix until one succeeds after stop. It returns the revisions of the acknowledged ones, and
// the longest time between two of those.
func write(stop context.Context, client *clientv3.Client, prefix string) (map[string]int64, time.Duration) {
	acknowledged, lastSuccess, longestGap := map[string]int64{}, time.Now(), time.Duration(0)
	for number := 0; time.Since(lastSuccess) < patience; number++ {
		isLast, key := stop.Err() != nil, fmt.Sprint(prefix, number)
		// A slow machine needs more time, but a put that has found no leader must not hide the end of the outage.
		ctx, cancel := context.WithTimeout(context.Background(), putTimeout+time.Since(lastSuccess)/4)
		response, err := client.Put(ctx, key, "value")
		cancel()
		if err == nil {
			if len(acknowledged) == 0 {
				fmt.Println("writing")
			} else {
				longestGap = max(longestGap, time.Since(lastSuccess))
			}
			acknowledged[key], lastSuccess = response.Header.Revision, time.Now()
			if isLast {
				return acknowledged, longestGap
			}
		}
		time.Sleep(pause)
	}
	log.Fatal("no put succeeds")
	return nil, 0
}

// watch sends the key of each event below prefix that follows revision. A watch ends only if its token has become
// invalid, as after a restart of etcd. It then continues where it was.
func watch(client *clientv3.Client, prefix string, revision int64, keys chan<- string) {
	for {
		watcher := clientv3.NewWatcher(client)
		for response := range watcher.Watch(context.Background(), prefix, clientv3.WithPrefix(), clientv3.WithRev(revision+1)) {
			if err := response.Err(); err != nil && (client.Username == "" || errors.Is(err, rpctypes.ErrCompacted)) {
				log.Fatal("the watch has ended: ", err)
			}
			for _, event := range response.Events {
				revision = event.Kv.ModRevision
				keys <- string(event.Kv.Key)
			}
		}
		_ = watcher.Close()
		time.Sleep(pause)
	}
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}

func main() {
	isProbe := flag.Bool("probe", false, "reconnect without backoff")
	flag.Parse()
	client := must(connect(*isProbe))
	stop, end := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		end()
	}()
	ctx := context.Background()
	prefix := fmt.Sprintf("/application/%d/", time.Now().UnixNano())
	lease := must(client.Grant(ctx, leaseSeconds)).ID
	start := must(client.Put(ctx, prefix+"leased", "value", clientv3.WithLease(lease))).Header.Revision
	must(client.KeepAlive(ctx, lease))
	events := make(chan string, 1<<20)
	go watch(client, prefix+"key/", start, events)

	acknowledged, longestGap := write(stop, client, prefix+"key/")
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	stored := must(client.Get(ctx, prefix+"key/", clientv3.WithPrefix(), clientv3.WithSort(clientv3.SortByModRevision, clientv3.SortAscend))).Kvs
	count := len(acknowledged)
	for _, pair := range stored {
		if acknowledged[string(pair.Key)] == pair.ModRevision {
			delete(acknowledged, string(pair.Key))
		}
		select {
		case key := <-events:
			if key != string(pair.Key) {
				log.Fatalf("the watch has given %s in place of %s", key, pair.Key)
			}
		case <-ctx.Done():
			log.Fatalf("the watch has not given %s", pair.Key)
		}
	}
	if len(acknowledged) > 0 {
		log.Fatal("these acknowledged puts are lost: ", acknowledged)
	}
	if held := must(client.TimeToLive(ctx, lease, clientv3.WithAttachedKeys())); held.TTL <= 0 || len(held.Keys) != 1 {
		log.Fatal("the lease is lost")
	}
	fmt.Printf("%d puts and their events, none lost; the lease lives; longest wait %.1f s\n", count, longestGap.Seconds())
}
