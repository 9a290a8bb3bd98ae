package goclient

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// These tests leave member 0 without a quorum. A client that has no other endpoint must lose nothing by being turned away.
// jepsen-like-tests/outages/application.py tests the client that has one.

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
	c := startCluster(t)
	ctx, client := within(t), c.client(0)
	must(client.Put(ctx, "key", "before"))(t)
	changes := must(watch(ctx, client, "key"))(t)
	// This stream can resume, so the count shows that the member has begun to end streams.
	must(watch(ctx, c.client(0), "other"))(t)
	c.loseQuorum()
	c.waitForMetric("kelson_server_turned_away_total", func(count int) bool { return count >= 4 })
	c.start(1)
	must(client.Put(ctx, "key", "after"))(t)
	if value := string((<-changes).Events[0].Kv.Value); value != "after" {
		t.Errorf("the first event has the value %q", value)
	}
}

func TestWatchStreamThatKeepsComingBackIsLeftOpen(t *testing.T) {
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
	c := startClusterWith(t, setup{flags: []string{"--client-failover=false"}})
	client := c.client(0)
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
}
