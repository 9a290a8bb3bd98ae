package goclient

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// These tests leave member 0 without a quorum. A client that has no other endpoint must lose nothing by being turned away.
// e2e/outages/application.py tests the client that has one.

// loseQuorum kills the other members, and returns once member 0 reports that it is unable to serve.
func (c *cluster) loseQuorum() {
	c.t.Helper()
	c.kill(1)
	c.kill(2)
	c.waitForMetric("kelson_server_unable_to_serve", func(value int) bool { return value == 1 })
}

// waitForMetric returns once the value of a metric of member 0 satisfies a condition.
func (c *cluster) waitForMetric(name string, holds func(value int) bool) {
	c.t.Helper()
	for deadline := time.Now().Add(patience); !holds(c.metric(name)); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			c.t.Fatalf("%s stays at %d", name, c.metric(name))
		}
	}
}

// metric returns the value of a metric of member 0.
func (c *cluster) metric(name string) (value int) {
	c.t.Helper()
	response := must(http.Get("http://" + c.endpoints[0] + "/metrics"))(c.t)
	defer response.Body.Close()
	_, rest, _ := strings.Cut(string(must(io.ReadAll(response.Body))(c.t)), "\n"+name+" ")
	must(fmt.Sscan(rest, &value))(c.t)
	return value
}

func TestCallsThatAreTurnedAwayOutlastAnOutageAndHappenOnce(t *testing.T) {
	inParallel(t)
	c := startCluster(t)
	ctx, client := within(t), c.client(0)
	revision := must(client.Put(ctx, "other", ""))(t).Header.Revision
	changes := client.Watch(ctx, "key", clientv3.WithRev(revision+1))
	c.loseQuorum()

	wait := begin(t, 2, func(index int) (err error) {
		if index == 0 {
			_, err = client.Put(ctx, "key", "value")
		} else {
			_, err = client.Get(ctx, "key")
		}
		return err
	})
	c.waitForMetric("kelson_server_turned_away_total", func(count int) bool { return count >= 20 })
	must(client.Get(ctx, "other", clientv3.WithSerializable()))(t)
	must(client.Txn(ctx).Then(clientv3.OpGet("other", clientv3.WithSerializable())).Commit())(t)
	c.start(1)
	wait()

	if version := must(client.Get(ctx, "key"))(t).Kvs[0].Version; version != 1 {
		t.Errorf("the put happened %d times", version)
	}
	check(t, receive(changes, 1))
	if c.metric("kelson_server_unable_to_serve") != 0 {
		t.Error("the member serves, and reports that it is unable to")
	}
}

func TestQuietWatcherBehindACompactionOutlastsAnOutage(t *testing.T) {
	inParallel(t)
	c := startCluster(t)
	ctx, client := within(t), c.client(0)
	quiet := must(watch(ctx, client, "quiet"))(t)
	must(client.Put(ctx, "other", ""))(t)
	must(client.Compact(ctx, must(client.Put(ctx, "other", ""))(t).Header.Revision))(t)
	// This stream can resume, so the count shows that the member has begun to end streams.
	resumable := must(watch(ctx, clientv3.NewWatcher(client), "quiet"))(t)
	c.loseQuorum()
	c.waitForMetric("kelson_server_turned_away_total", func(count int) bool { return count >= 4 })

	// A new watch still gets its past events.
	past := must(client.Get(ctx, "other", clientv3.WithSerializable()))(t).Header.Revision
	check(t, receive(clientv3.NewWatcher(client).Watch(ctx, "other", clientv3.WithRev(past)), 1))
	c.start(1)
	must(client.Put(ctx, "quiet", ""))(t)
	check(t, receive(quiet, 1))
	check(t, receive(resumable, 1))
}

func TestWatchThatBeganBehindAWriteDoesNotGetThatWriteAfterAnOutage(t *testing.T) {
	inParallel(t)
	c := startCluster(t)
	ctx, client := within(t), c.client(0)
	must(client.Put(ctx, "key", "before"))(t)
	early := must(watch(ctx, client, "key"))(t)
	// These writes push the first one out of the event ring.
	fill(ctx, t, client, "filler", 8, noise(1, 1<<20))
	must(client.Put(ctx, "late", "before"))(t)
	// This stream can resume, so the count shows that the member has begun to end streams.
	must(watch(ctx, c.client(0), "other"))(t)
	c.loseQuorum()
	late := must(watch(ctx, c.client(0), "late"))(t)
	c.waitForMetric("kelson_server_turned_away_total", func(count int) bool { return count >= 4 })
	c.start(1)
	for key, changes := range map[string]clientv3.WatchChan{"key": early, "late": late} {
		must(client.Put(ctx, key, "after"))(t)
		if value := string((<-changes).Events[0].Kv.Value); value != "after" {
			t.Errorf("the first event of %s has the value %q", key, value)
		}
	}
}

func TestWatcherThatWasSentAwayGetsProgressWithoutAFurtherWrite(t *testing.T) {
	inParallel(t)
	c := startCluster(t)
	ctx, client := within(t), c.client(0)
	changes := must(watch(ctx, client, "key"))(t)
	must(client.Put(ctx, "key", ""))(t)
	check(t, receive(changes, 1))
	c.loseQuorum()
	c.waitForMetric("kelson_server_turned_away_total", func(count int) bool { return count >= 2 })
	for {
		check(t, client.RequestProgress(ctx))
		select {
		case response := <-changes:
			if !response.IsProgressNotify() {
				t.Fatalf("no progress notification: %v", response.Err())
			}
			return
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// leadWithFailPoints makes member 0 the leader. The returned function stalls its disk, and waits for a write of the other members.
func (c *cluster) leadWithFailPoints(ctx context.Context) (stall func(time.Duration)) {
	t, failPoints := c.t, listeners(c.t, 1)[0]
	c.kill(0)
	c.setup.environment = []string{"GOFAIL_HTTP=" + failPoints}
	c.start(0)
	client := c.client(0)
	must(client.Get(ctx, "key"))(t)
	id := must(client.Status(ctx, c.endpoints[0]))(t).Header.MemberId
	untilDone(ctx, t, func(ctx context.Context) error {
		_, err := c.client(c.leader(ctx)).MoveLeader(ctx, id)
		return err
	})
	must(client.Get(ctx, "key"))(t)
	return func(duration time.Duration) {
		action := strings.NewReader(fmt.Sprintf("1*sleep(%d)", duration.Milliseconds()))
		request := must(http.NewRequest(http.MethodPut, "http://"+failPoints+"/raftBeforeSave", action))(t)
		response, err := http.DefaultClient.Do(request)
		if errors.Is(err, syscall.ECONNREFUSED) {
			t.Skip("only a debug build has fail points")
		}
		check(t, must(response, err)(t).Body.Close())
		other := c.client(1)
		untilDone(ctx, t, func(ctx context.Context) error {
			_, err := other.Put(ctx, "other", "")
			return err
		})
	}
}

// This is the situation of kubeadm's kube-apiserver, which lists everything again after `no leader`.
//
// If the response to a heartbeat happens to show the stalled member the new term, that member knows no leader, and the watch must end with
// that error. The test then starts over.
func TestWatchThatRequiresALeaderOutlastsAStallOfTheLeadersDisk(t *testing.T) {
	inParallel(t)
	for range 4 {
		c, ctx := startCluster(t), within(t)
		stall, client := c.leadWithFailPoints(ctx), c.client(0)
		revision := must(client.Get(ctx, "key"))(t).Header.Revision
		changes := client.Watch(clientv3.WithRequireLeader(ctx), "key", clientv3.WithRev(revision+1))
		stall(longPause)
		c.waitForMetric("kelson_server_unable_to_serve", func(value int) bool { return value == 1 })
		if c.metric("etcd_server_has_leader") == 0 {
			if response := <-changes; !errors.Is(response.Err(), rpctypes.ErrNoLeader) {
				t.Fatalf("the watch on a member without a leader: %v", response.Err())
			}
			t.Log("the stalled member has stepped down")
			continue
		}
		c.waitForMetric("kelson_server_turned_away_total", func(count int) bool { return count > 0 })
		must(c.client(1).Put(ctx, "key", ""))(t)
		check(t, receive(changes, 1))
		return
	}
	t.Error("each stall has ended the watch")
}

// As in the test above, the member may happen to learn of the new term. The test then starts over.
func TestWatchThatRequiresALeaderOutlastsTheDeletionOfTheLeadersFiles(t *testing.T) {
	inParallel(t)
	for range 10 {
		c, ctx := startCluster(t), within(t)
		c.leadWithFailPoints(ctx)
		client := c.client(0)
		revision := must(client.Get(ctx, "key"))(t).Header.Revision
		changes := client.Watch(clientv3.WithRequireLeader(ctx), "key", clientv3.WithRev(revision+1))
		files := must(filepath.Glob(filepath.Join(c.directory, "*0", "member")))(t)[0]
		check(t, os.Rename(files, files+".deleted"))
		c.waitForMetric("kelson_server_unable_to_serve", func(value int) bool { return value == 1 })
		hasSteppedDown := func() bool { return c.metric("etcd_server_has_leader") == 0 }
		c.waitForMetric("kelson_server_turned_away_total", func(count int) bool { return count > 0 || hasSteppedDown() })
		// The member has sent the stream elsewhere. With one endpoint the client comes back, and its watch stays open.
		select {
		case response := <-changes:
			if !errors.Is(response.Err(), rpctypes.ErrNoLeader) {
				t.Fatalf("the watch has ended: %v", response.Err())
			}
		default:
			if !hasSteppedDown() {
				return
			}
		}
		t.Log("the member has stepped down")
	}
	t.Error("each deletion has ended the watch")
}

func TestKeepAliveStreamIsSentAwayWithoutAQuorumButNotDuringASlowElection(t *testing.T) {
	inParallel(t)
	slowDisks := []string{"GOFAIL_FAILPOINTS=raftBeforeSave=sleep(300)"}
	c := startClusterWith(t, setup{flags: []string{"--election-timeout=3000"}, environment: slowDisks})
	ctx := within(t)
	leader := c.leader(ctx)
	relay := startRelay(t, c.endpoints[(leader+1)%members], link{})
	client := c.clientThrough(relay)
	renewal := &pb.LeaseKeepAliveRequest{ID: int64(must(client.Grant(ctx, 600))(t).ID)}
	stream := must(pb.NewLeaseClient(client.ActiveConnection()).LeaseKeepAlive(ctx))(t)
	stopped := time.Now()
	check(t, c.processes[leader].Signal(syscall.SIGSTOP))
	must(client.Get(ctx, "key"))(t)
	// After three election timeouts, a member sends GOAWAY even though it reaches a quorum.
	if relay.connections.Load() > 1 && time.Since(stopped) < 8*time.Second {
		t.Error("the election has cost the client its connection")
	}
	check(t, stream.Send(renewal))
	must(stream.Recv())(t)

	// Both peers must fall silent together. The stream would stay if one of them had long been gone.
	check(t, c.processes[leader].Signal(syscall.SIGCONT))
	must(c.client(leader).Get(ctx, "key"))(t)
	time.Sleep(2 * time.Second)
	c.kill(leader)
	c.kill((leader + 2) % members)
	if _, err := stream.Recv(); err == nil || !strings.Contains(err.Error(), "unable to serve") {
		t.Errorf("the stream of a member without a quorum: %v", err)
	}
}

func TestWatchStreamThatKeepsComingBackIsLeftOpen(t *testing.T) {
	inParallel(t)
	c := startCluster(t)
	must(watch(within(t), c.client(0), "key"))(t)
	c.loseQuorum()
	// A stream that is not left open is ended four times a second.
	for before, deadline := 0, time.Now().Add(patience); ; {
		time.Sleep(3 * time.Second)
		count := c.metric("kelson_server_turned_away_total")
		if count > 0 && count == before {
			return
		}
		if before = count; time.Now().After(deadline) {
			t.Fatalf("the stream was ended %d times", count)
		}
	}
}

func TestLoginWithoutAQuorumStillAllowsLocalReads(t *testing.T) {
	inParallel(t)
	c := startCluster(t)
	ctx := within(t)
	c.enableAuth(ctx, 0)
	c.loseQuorum()
	config := c.config(c.endpoints[0])
	config.Username, config.Password = "root", passwordOf("root")
	client := must(clientv3.New(config))(t)
	defer client.Close()
	must(client.Get(ctx, "key", clientv3.WithSerializable()))(t)
	if c.metric("kelson_server_turned_away_total") == 0 {
		t.Error("the login was not sent elsewhere first")
	}
}

func TestFailoverCanBeTurnedOff(t *testing.T) {
	inParallel(t)
	c := startClusterWith(t, setup{flags: []string{"--client-failover=false"}})
	relay := startRelay(t, c.endpoints[0], link{})
	client := c.clientThrough(relay)
	changes := client.Watch(clientv3.WithRequireLeader(within(t)), "key")
	c.loseQuorum()
	ctx, cancel := context.WithTimeout(within(t), time.Second)
	defer cancel()
	if _, err := client.Put(ctx, "key", "value"); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a put without a quorum: %v", err)
	}
	if response := <-changes; !errors.Is(response.Err(), rpctypes.ErrNoLeader) {
		t.Errorf("a watch that requires a leader: %v", response.Err())
	}
	if count := c.metric("kelson_server_turned_away_total"); count != 0 {
		t.Errorf("%d calls were turned away", count)
	}
	if count := relay.connections.Load(); count != 1 {
		t.Errorf("the client has opened %d connections", count)
	}
}
