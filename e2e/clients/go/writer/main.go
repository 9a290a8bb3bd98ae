// Command writer puts keys through etcd's Go client until its standard input ends, as an application would during an
// operator's change to the cluster. It then reads every acknowledged key back, and exits with 1 if a request has failed
// or a key is missing.
//
//	writer DIRECTORY ENDPOINT...
//
// DIRECTORY is that of `kelson init`. The first line of the output appears once a put has succeeded.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	// Long enough for a loaded machine. A request that is refused or cut off fails at once, whatever its deadline is.
	requestTimeout = 2 * time.Minute
	pause          = 50 * time.Millisecond
)

func connect(directory string, endpoints []string) (*clientv3.Client, error) {
	files := transport.TLSInfo{
		TrustedCAFile: filepath.Join(directory, "client-ca.crt"),
		CertFile:      filepath.Join(directory, "root.crt"),
		KeyFile:       filepath.Join(directory, "root.key"),
	}
	config, err := files.ClientConfig()
	if err != nil {
		return nil, err
	}
	return clientv3.New(clientv3.Config{Endpoints: endpoints, TLS: config, Logger: zap.NewNop()})
}

// write returns the number of acknowledged puts below prefix, or the first error.
func write(client *clientv3.Client, prefix string, stop context.Context) (int64, error) {
	var count int64
	for ; stop.Err() == nil; count++ {
		ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
		_, err := client.Put(ctx, fmt.Sprint(prefix, count), "value")
		cancel()
		if err != nil {
			return count, err
		}
		if count == 0 {
			fmt.Println("writing")
		}
		time.Sleep(pause)
	}
	return count, nil
}

func main() {
	client, err := connect(os.Args[1], os.Args[2:])
	if err != nil {
		log.Fatal(err)
	}
	stop, end := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		end()
	}()
	prefix := fmt.Sprintf("/writer/%d/", time.Now().UnixNano())
	count, err := write(client, prefix, stop)
	if err != nil {
		log.Fatalf("put %d has failed: %v", count, err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	found, err := client.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil || found.Count != count {
		log.Fatalf("%d puts were acknowledged, and the read gives %v, %v", count, found, err)
	}
	fmt.Printf("%d puts, none failed or lost\n", count)
}
