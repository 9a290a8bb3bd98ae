package goclient

import (
	"context"
	"errors"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// A watcher that member 0 sends away must get all that it would have got on its old stream.

// clientThatResumesAt returns a client that opens its first stream on member 0. It opens later streams on the given member, once resume is called.
func (c *cluster) clientThatResumesAt(ctx context.Context, member int) (client *clientv3.Client, resume func()) {
	var streams atomic.Int32
	held, resume := context.WithCancel(ctx)
	config, next := c.config(c.endpoints[0]), c.client(member).ActiveConnection()
	config.DialOptions = []grpc.DialOption{grpc.WithChainStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc,
		conn *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
		if streams.Add(1) > 1 {
			<-held.Done()
			if member != 0 {
				conn = next
			}
		}
		return open(ctx, desc, conn, method, options...)
	})}
	client = must(clientv3.New(config))(c.t)
	c.t.Cleanup(func() {
		resume()
		client.Close()
	})
	return client, resume
}

// putTwiceAndCompact returns the revision of the first put, which is compacted.
func putTwiceAndCompact(ctx context.Context, t *testing.T, client *clientv3.Client) int64 {
	t.Helper()
	first := must(client.Put(ctx, "busy", "1"))(t).Header.Revision
	must(client.Compact(ctx, must(client.Put(ctx, "busy", "2"))(t).Header.Revision, clientv3.WithCompactPhysical()))(t)
	return first
}

func overflowEventRing(ctx context.Context, t *testing.T, client *clientv3.Client) {
	t.Helper()
	fill(ctx, t, client, "large", 8, noise(1, 1<<20))
}

func expectCompacted(ctx context.Context, t *testing.T, client *clientv3.Client, revision int64, options ...clientv3.OpOption) {
	t.Helper()
	response := <-clientv3.NewWatcher(client).Watch(ctx, "busy", append(options, clientv3.WithRev(revision))...)
	if !errors.Is(response.Err(), rpctypes.ErrCompacted) {
		t.Errorf("a watcher that no member can have sent away: %v", response.Err())
	}
}

func TestMovedWatcherResumesBehindACompactionOnTheSameMember(t *testing.T) {
	inParallel(t)
	c, ctx := startCluster(t), within(t)
	client, resume := c.clientThatResumesAt(ctx, 0)
	quiet, busy := must(watch(ctx, client, "quiet"))(t), must(watch(ctx, client, "busy"))(t)
	c.loseQuorum()
	c.waitForMetric("kelson_server_turned_away_total", func(count int) bool { return count >= 1 })
	c.start(1)
	c.start(2)
	putTwiceAndCompact(ctx, t, client)
	overflowEventRing(ctx, t, client)
	resume()
	check(t, receive(busy, 2))
	must(client.Put(ctx, "quiet", ""))(t)
	check(t, receive(quiet, 1))
}

func TestMovedWatcherResumesBehindACompactionOnAnotherMember(t *testing.T) {
	inParallel(t)
	c, ctx := startCluster(t), within(t)
	other := c.client(1)
	early := putTwiceAndCompact(ctx, t, other)
	expectCompacted(ctx, t, other, early)
	stall := c.leadWithFailPoints(ctx)
	must(c.client(0).Put(ctx, "other", ""))(t)
	client, resume := c.clientThatResumesAt(ctx, 1)
	quiet, busy := must(watch(ctx, client, "quiet"))(t), must(watch(ctx, client, "busy"))(t)
	stall(longPause)
	c.waitForMetric("kelson_server_turned_away_total", func(count int) bool { return count >= 1 })
	overflowEventRing(ctx, t, other)
	missed := putTwiceAndCompact(ctx, t, other)
	resume()
	check(t, receive(busy, 2))
	must(other.Put(ctx, "quiet", ""))(t)
	check(t, receive(quiet, 1))

	expectCompacted(ctx, t, other, early)
	expectCompacted(ctx, t, other, missed, clientv3.WithPrevKV())
	expectCompacted(clientv3.WithRequireLeader(ctx), t, other, missed)
}

// To its peers, a frozen member looks like one that is cut off.
func TestMovedWatcherOfASilentMemberGetsProgressWithoutAFurtherWrite(t *testing.T) {
	inParallel(t)
	c, ctx := startCluster(t), within(t)
	client := c.client(1)
	revision := must(client.Put(ctx, "key", ""))(t).Header.Revision
	getsProgress := func() bool {
		watcher := clientv3.NewWatcher(client)
		defer watcher.Close()
		changes := watcher.Watch(ctx, "key", clientv3.WithRev(revision+1))
		check(t, watcher.RequestProgress(ctx))
		select {
		case response := <-changes:
			return response.IsProgressNotify()
		case <-time.After(2 * time.Second):
			return false
		}
	}
	if getsProgress() {
		t.Error("a healthy cluster has sent progress below the start revision")
	}
	check(t, c.processes[0].Signal(syscall.SIGSTOP))
	for !getsProgress() {
		check(t, ctx.Err())
	}
	c.kill(0)
}

func TestWatcherStaysIfNoEventRingCouldServeIt(t *testing.T) {
	inParallel(t)
	for _, reason := range []string{"large writes", "a restart", "previous pairs"} {
		t.Run(reason, func(t *testing.T) {
			c, ctx := startCluster(t), within(t)
			// This client never resumes, so it gets an event only if its stream stays.
			client, _ := c.clientThatResumesAt(ctx, 0)
			for range 100 {
				must(client.Put(ctx, "small", ""))(t)
			}
			var options []clientv3.OpOption
			if reason == "previous pairs" {
				options = append(options, clientv3.WithPrevKV())
			}
			stays := client.Watch(ctx, "quiet", options...)
			moves := c.client(0).Watch(ctx, "quiet", clientv3.WithProgressNotify())
			switch reason {
			case "large writes":
				fill(ctx, t, client, "large", 4, noise(1, 1<<20))
			case "a restart":
				fill(ctx, t, c.client(1), "later", 4, noise(1, 1))
				check(t, c.processes[1].Signal(syscall.SIGTERM))
				<-c.processes[1].ended
				c.start(1)
				must(c.client(1).Put(ctx, "later", ""))(t)
				// Members report to each other once a second.
				time.Sleep(3 * time.Second)
			}
			c.loseQuorum()
			c.waitForMetric("kelson_server_turned_away_total", func(count int) bool { return count >= 4 })
			c.start(1)
			putTwiceAndCompact(ctx, t, client)
			must(client.Put(ctx, "quiet", ""))(t)
			check(t, receive(stays, 1))
			check(t, receive(moves, 1))
		})
	}
}

// A member with the flag off, which is the default of release 0.7.0, would cancel a watcher that resumes behind a compaction.
func TestWatcherStaysWhileAVoterHasTheFlagOff(t *testing.T) {
	inParallel(t)
	c, ctx := startCluster(t), within(t)
	c.kill(2)
	c.flags[2] = append(c.flags[2], "--client-failover-all-watches=false")
	c.start(2)
	must(c.client(2).Get(ctx, "key"))(t)
	// This client never resumes, so it gets an event only if its stream stays.
	client, _ := c.clientThatResumesAt(ctx, 0)
	fill(ctx, t, client, "small", 4, noise(1, 1))
	stays := must(watch(ctx, client, "quiet"))(t)
	// Members report to each other once a second.
	time.Sleep(3 * time.Second)
	// This watch ends later than the other would move.
	ends := c.client(0).Watch(clientv3.WithRequireLeader(ctx), "quiet")
	c.loseQuorum()
	<-ends
	c.start(1)
	must(client.Put(ctx, "quiet", ""))(t)
	check(t, receive(stays, 1))
}

// A stream that stays depends neither on what the peers remember nor on how soon its client would resume.
func TestWatcherThatRequiresNoLeaderStaysWithTheFlagOff(t *testing.T) {
	inParallel(t)
	c, ctx := startClusterWith(t, setup{flags: []string{"--client-failover-all-watches=false"}}), within(t)
	// This client never resumes, so it gets an event only if its stream stays.
	client, _ := c.clientThatResumesAt(ctx, 0)
	stays := must(watch(ctx, client, "quiet"))(t)
	ends := c.client(0).Watch(clientv3.WithRequireLeader(ctx), "quiet")
	c.loseQuorum()
	if response := <-ends; !errors.Is(response.Err(), rpctypes.ErrNoLeader) {
		t.Errorf("a watch that requires a leader: %v", response.Err())
	}
	c.start(1)
	expectCompacted(ctx, t, c.client(0), putTwiceAndCompact(ctx, t, client))
	must(client.Put(ctx, "quiet", ""))(t)
	check(t, receive(stays, 1))
}
