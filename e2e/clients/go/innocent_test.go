package goclient

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/stats"
	"google.golang.org/grpc/status"
)

const (
	kilobyte = 1000
	megabyte = 1000 * kilobyte
	// longPause is longer than a member's default request timeout of 7 s, and shorter than what counts as hung.
	longPause = 10 * time.Second
	// longPatience bounds a test that takes up to 40 s on an idle machine.
	longPatience = 3 * time.Minute
)

// steadyLeader are flags that keep a leader in office while other tests load the cores and the disk.
var steadyLeader = []string{"--heartbeat-interval=400", "--election-timeout=4000", "--unsafe-no-fsync"}

// cores is held by the one test that keeps the machine busy. Tests that mostly wait share it.
var cores sync.RWMutex

// startBusyMember starts a cluster of one for a test that keeps the machine busy, and waits for that test's turn.
//
// Its request timeout is 35 s, because a loaded machine may not do the work in 7 s. etcd then takes up to 15 s to elect
// itself, so the test runs in parallel and the members start before their turn.
func startBusyMember(t *testing.T, setup setup) *cluster {
	t.Helper()
	t.Parallel()
	setup.size, setup.flags = 1, append(setup.flags, "--election-timeout=15000")
	c := startClusterWith(t, setup)
	cores.Lock()
	t.Cleanup(cores.Unlock)
	return c
}

// TestMain lets all parallel tests run at once unless -parallel is given. They mostly wait, so the cores are no limit.
func TestMain(m *testing.M) {
	if err := flag.Set("test.parallel", "64"); err != nil {
		panic(err)
	}
	os.Exit(m.Run())
}

// innocent is a client that records what happens beneath its API. etcd's client reconnects, logs in again and repeats
// calls by itself, which would hide much of what a member does to it.
type innocent struct {
	*clientv3.Client
	witness *witness
}

// innocent connects to one address, that of a member or of a relay.
func (c *cluster) innocent(address string) *innocent {
	c.t.Helper()
	return must(c.connectAs(address, ""))(c.t)
}

// connectAs connects and logs in as a user from addUser, unless the name is empty. Any goroutine may call it.
func (c *cluster) connectAs(address, user string) (*innocent, error) {
	witness := &witness{calls: map[string]int{}, failures: map[string]int{}}
	config := c.config(address)
	config.Logger = zap.NewNop()
	config.DialOptions = []grpc.DialOption{grpc.WithStatsHandler(witness)}
	if user != "" {
		config.Username, config.Password = user, passwordOf(user)
	}
	client, err := clientv3.New(config)
	if err != nil {
		return nil, err
	}
	c.t.Cleanup(func() { _ = client.Close() })
	return &innocent{client, witness}, nil
}

// harm returns an error if the client has lost its connection, or if a call has failed that it did not give up itself.
func (i *innocent) harm() error {
	i.witness.mutex.Lock()
	defer i.witness.mutex.Unlock()
	if i.witness.disconnections > 0 || len(i.witness.failures) > 0 {
		return fmt.Errorf("lost connections: %d; failed calls: %v", i.witness.disconnections, i.witness.failures)
	}
	return nil
}

// requireUnharmed fails the test on any harm.
func (i *innocent) requireUnharmed(t *testing.T) {
	t.Helper()
	if err := i.harm(); err != nil {
		t.Error(err)
	}
}

// calls returns how many calls and streams the client has begun, by method.
func (i *innocent) calls() map[string]int {
	i.witness.mutex.Lock()
	defer i.witness.mutex.Unlock()
	return maps.Clone(i.witness.calls)
}

// witness is the stats.Handler of an innocent.
type witness struct {
	mutex          sync.Mutex
	disconnections int
	calls          map[string]int
	failures       map[string]int
}

func (w *witness) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }

func (w *witness) HandleConn(_ context.Context, event stats.ConnStats) {
	if _, isEnd := event.(*stats.ConnEnd); isEnd {
		w.mutex.Lock()
		defer w.mutex.Unlock()
		w.disconnections++
	}
}

func (w *witness) TagRPC(ctx context.Context, call *stats.RPCTagInfo) context.Context {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.calls[path.Base(call.FullMethodName)]++
	return ctx
}

func (w *witness) HandleRPC(ctx context.Context, event stats.RPCStats) {
	end, isEnd := event.(*stats.End)
	if !isEnd || end.Error == nil || (status.Code(end.Error) == codes.Canceled && ctx.Err() != nil) {
		return
	}
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.failures[end.Error.Error()]++
}

// patiently returns a context for a test that waits or moves much data.
func patiently(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), longPatience)
	t.Cleanup(cancel)
	return ctx
}

// noise returns a value that does not compress, the same for the same seed.
func noise(seed byte, length int) string {
	value := make([]byte, length)
	_, _ = rand.NewChaCha8([32]byte{seed}).Read(value)
	return string(value)
}

// begin starts count calls at once. The function that it returns waits for them, and ends the test if any has failed.
func begin(t *testing.T, count int, call func(index int) error) (wait func()) {
	var group sync.WaitGroup
	errs := make([]error, count)
	for index := range count {
		group.Go(func() { errs[index] = call(index) })
	}
	return func() {
		t.Helper()
		group.Wait()
		failures := map[string]int{}
		for _, err := range errs {
			if err != nil {
				failures[err.Error()]++
			}
		}
		if len(failures) > 0 {
			t.Fatalf("failures among %d calls: %v", count, failures)
		}
	}
}

// atOnce makes count concurrent calls, which must all succeed.
func atOnce(t *testing.T, count int, call func(index int) error) {
	t.Helper()
	begin(t, count, call)()
}

// fill puts count keys below prefix, each with the same value.
func fill(ctx context.Context, t *testing.T, client clientv3.KV, prefix string, count int, value string) {
	t.Helper()
	batch := max(1, min(128, megabyte/(len(value)+1)))
	for first := 0; first < count; first += batch {
		var puts []clientv3.Op
		for index := first; index < min(count, first+batch); index++ {
			puts = append(puts, clientv3.OpPut(fmt.Sprintf("%s%05d", prefix, index), value))
		}
		must(client.Txn(ctx).Then(puts...).Commit())(t)
	}
}

// readAll returns an error unless there are count keys below prefix, each with the value.
func readAll(ctx context.Context, client clientv3.KV, prefix string, count int, value string) error {
	read, err := client.Get(ctx, prefix, clientv3.WithPrefix())
	if err != nil {
		return err
	}
	if len(read.Kvs) != count {
		return fmt.Errorf("%d keys below %s, want %d", len(read.Kvs), prefix, count)
	}
	want := []byte(value)
	for _, kv := range read.Kvs {
		if !bytes.Equal(kv.Value, want) {
			return fmt.Errorf("%s has another value", kv.Key)
		}
	}
	return nil
}

// requireKeys ends the test unless there are that many keys below prefix.
func requireKeys(ctx context.Context, t *testing.T, client clientv3.KV, prefix string, want int) {
	t.Helper()
	if got := must(client.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly()))(t).Count; got != int64(want) {
		t.Fatalf("%d keys below %s, want %d", got, prefix, want)
	}
}

// watch returns the changes below prefix, once the member has created the watcher.
func watch(ctx context.Context, client clientv3.Watcher, prefix string) (clientv3.WatchChan, error) {
	changes := client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	if first := <-changes; !first.Created || first.Err() != nil {
		return nil, fmt.Errorf("no watcher on %s: %v", prefix, first.Err())
	}
	return changes, nil
}

// receive returns an error unless the next responses of a watch have exactly count events.
func receive(changes clientv3.WatchChan, count int) error {
	seen := 0
	for seen < count {
		response, isOpen := <-changes
		if !isOpen || response.Err() != nil {
			return fmt.Errorf("the watch has ended after %d of %d events: %v", seen, count, response.Err())
		}
		seen += len(response.Events)
	}
	if seen > count {
		return fmt.Errorf("the watch has sent %d events, want %d", seen, count)
	}
	return nil
}

// check ends the test on an error.
func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
