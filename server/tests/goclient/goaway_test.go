package goclient

import (
	"bufio"
	"context"
	"encoding/binary"
	"io"
	"math"
	"net"
	"net/http"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// Member 0 is unable to serve, and sends GOAWAY. A client with one address for all members must leave it, and a client whose address
// leads only there must lose nothing.

// forGood is a stall that outlasts every test.
const forGood = time.Hour

// clientThrough returns a client that knows only the address of a relay.
func (c *cluster) clientThrough(relay *relay) *clientv3.Client {
	c.t.Helper()
	return c.innocent(relay.address).Client
}

// waitForConnections returns once the relay has accepted that many connections in all.
func (r *relay) waitForConnections(t *testing.T, count int64) {
	t.Helper()
	for deadline := time.Now().Add(patience); r.connections.Load() < count; time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("the client has opened %d connections, want %d", r.connections.Load(), count)
		}
	}
}

// waitForQuiet returns once the relay has accepted no connection for the given time. It calls meanwhile once a second.
func (r *relay) waitForQuiet(t *testing.T, quiet time.Duration, meanwhile func()) {
	t.Helper()
	count, since, deadline := r.connections.Load(), time.Now(), time.Now().Add(patience+quiet)
	for ; time.Since(since) < quiet; time.Sleep(time.Second) {
		meanwhile()
		if now := r.connections.Load(); now != count {
			count, since = now, time.Now()
		}
		if time.Now().After(deadline) {
			t.Fatalf("the client has opened %d connections, and goes on", count)
		}
	}
}

func TestLockIsHandedOnToAWaiterBehindOneAddressWhoseMemberIsSick(t *testing.T) {
	inParallel(t)
	c, ctx := startCluster(t), patiently(t)
	stall := c.leadWithFailPoints(ctx)
	holder := concurrency.NewMutex(session(t, c.client(1), 600), "lock")
	check(t, holder.Lock(ctx))
	// The balancer returns the client to the sick member twice.
	balancer := startBalancer(t, link{}, c.endpoints[0], c.endpoints[0], c.endpoints[0], c.endpoints[1])
	waiter := concurrency.NewMutex(session(t, c.clientThrough(balancer), 600), "lock")
	wait := begin(t, 1, func(int) error { return waiter.Lock(ctx) })
	c.waitForMetric("etcd_debugging_mvcc_watcher_total", func(count int) bool { return count == 1 })

	stall(forGood)
	untilDone(ctx, t, holder.Unlock)
	wait()
	untilDone(ctx, t, waiter.Unlock)
}

func TestGoAwayRefusesNoStreamAtFirstAndSparesHTTP1(t *testing.T) {
	inParallel(t)
	const settings, goAway = 4, 7
	c := startCluster(t)
	dial := func(first string) net.Conn {
		connection := must(net.Dial("tcp", c.endpoints[0]))(t)
		t.Cleanup(func() { _ = connection.Close() })
		check(t, connection.SetDeadline(time.Now().Add(patience)))
		must(io.WriteString(connection, first))(t)
		return connection
	}
	const request = "GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n"
	http1 := dial(request)
	http2 := dial("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + string([]byte{0, 0, 0, settings, 0, 0, 0, 0, 0}))
	c.loseQuorum()

	header, payload := make([]byte, 9), []byte(nil)
	for header[3] != goAway {
		must(io.ReadFull(http2, header))(t)
		payload = make([]byte, binary.BigEndian.Uint32(header)>>8)
		must(io.ReadFull(http2, payload))(t)
	}
	if last, code := binary.BigEndian.Uint32(payload), binary.BigEndian.Uint32(payload[4:]); last != math.MaxInt32 || code != 0 {
		t.Errorf("the first GOAWAY has the last stream %d and the code %d", last, code)
	}
	must(io.WriteString(http1, request))(t)
	responses := bufio.NewReader(http1)
	for range 2 {
		check(t, must(http.ReadResponse(responses, nil))(t).Body.Close())
	}
}

func TestNoCallFailsThatCrossesAGoAway(t *testing.T) {
	inParallel(t)
	c, ctx := startCluster(t), within(t)
	relay := startRelay(t, c.endpoints[0], link{})
	// Without etcd's wrapper, a call is repeated no more than a write would be.
	kv := pb.NewKVClient(c.clientThrough(relay).ActiveConnection())
	c.loseQuorum()
	atOnce(t, 4, func(int) error {
		for relay.connections.Load() < 4 {
			if _, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte("key"), Serializable: true}); err != nil {
				return err
			}
		}
		return nil
	})
}

func TestStreamsOutlastGoAwaysAndTheirConnectionsDoNotPileUp(t *testing.T) {
	inParallel(t)
	c, ctx := startCluster(t), patiently(t)
	relay := startRelay(t, c.endpoints[0], link{})
	client := c.clientThrough(relay)
	c.loseQuorum()
	var streams []clientv3.WatchChan
	relay.waitForQuiet(t, 5*time.Second, func() {
		// A watcher that takes previous pairs never moves, so it keeps its connection open.
		streams = append(streams, clientv3.NewWatcher(client).Watch(ctx, "key", clientv3.WithPrevKV()))
	})
	if open := relay.open.Load(); open < 2 || open > 7 {
		t.Errorf("%d streams are on %d connections", len(streams), open)
	}
	if count := c.metric("kelson_server_turned_away_total"); count != 0 {
		t.Errorf("%d streams were ended", count)
	}

	c.start(1)
	must(c.client(1).Get(ctx, "key"))(t)
	must(c.client(1).Put(ctx, "key", ""))(t)
	for _, changes := range streams {
		check(t, receive(changes, 1))
	}
}

func TestClientThatKeepsComingBackIsSentAwayAgainUnlessABalancerProbes(t *testing.T) {
	inParallel(t)
	c := startCluster(t)
	relay := startRelay(t, c.endpoints[0], link{})
	must(c.clientThrough(relay).Get(within(t), "key"))(t)
	c.loseQuorum()
	relay.waitForConnections(t, 2)
	relay.waitForQuiet(t, 4*time.Second, func() {})
	relay.waitForConnections(t, relay.connections.Load()+1)

	prober := http.Client{Timeout: time.Second}
	relay.waitForQuiet(t, 13*time.Second, func() {
		// The probe fails or times out, as its member has no quorum.
		if response, err := prober.Get("http://" + c.endpoints[0] + "/readyz"); err == nil {
			_ = response.Body.Close()
		}
	})
}

// A balancer with quick probes drops every member that has no quorum, so a client that lost its connection would get no other.
func TestClientKeepsItsConnectionOnceABalancerMayHaveDroppedEveryMember(t *testing.T) {
	inParallel(t)
	c := startCluster(t)
	c.loseQuorum()
	prober := http.Client{Timeout: time.Second}
	for range 2 {
		if response, err := prober.Get("http://" + c.endpoints[0] + "/readyz"); err == nil {
			_ = response.Body.Close()
		}
	}
	relay := startRelay(t, c.endpoints[0], link{})
	client := c.clientThrough(relay)
	for range 10 {
		must(client.Get(within(t), "key", clientv3.WithSerializable()))(t)
		time.Sleep(500 * time.Millisecond)
	}
	if count := relay.connections.Load(); count != 1 {
		t.Errorf("the client has needed %d connections", count)
	}
}

// The only other place for the client would be the member that fell silent first. It would stay there once the quorum is back.
func TestClientStaysOnAMemberThatTheQuorumNeeded(t *testing.T) {
	inParallel(t)
	c := startCluster(t)
	c.kill(1)
	relay := startRelay(t, c.endpoints[0], link{})
	client := c.clientThrough(relay)
	// Successful writes show that member 0 has had a quorum without member 1 for longer than its reports can be late.
	for range 12 {
		untilDone(within(t), t, func(ctx context.Context) error {
			_, err := client.Put(ctx, "key", "value")
			return err
		})
		time.Sleep(500 * time.Millisecond)
	}
	connections := relay.connections.Load()
	c.kill(2)
	c.waitForMetric("kelson_server_unable_to_serve", func(value int) bool { return value == 1 })
	for range 10 {
		must(client.Get(within(t), "key", clientv3.WithSerializable()))(t)
		time.Sleep(500 * time.Millisecond)
	}
	if count := relay.connections.Load(); count != connections {
		t.Errorf("the client has opened %d more connections", count-connections)
	}
}

// The member has written the end of the snapshot, and has no other stream, long before the client has read it.
func TestLoginAndSlowSnapshotWithoutAQuorumOutlastGoAways(t *testing.T) {
	inParallel(t)
	c, ctx := startClusterWith(t, setup{flags: []string{"--unsafe-no-fsync", cheapPasswords}}), patiently(t)
	fillForSnapshots(ctx, t, c.client(0))
	check(t, c.enableAuth(ctx, 0).Close())
	c.loseQuorum()
	relay := startRelay(t, c.endpoints[0], link{rate: 3 * megabyte})
	client := must(c.connectAs(relay.address, "root"))(t)
	check(t, verifySnapshot(must(client.SnapshotWithVersion(ctx))(t).Snapshot))
	relay.waitForConnections(t, 2)
}

// The clients of one host get their GOAWAYs together, so the member cannot tell whose each new connection is.
func TestMovedWatcherResumesBehindACompactionOnANewConnection(t *testing.T) {
	inParallel(t)
	c, ctx := startCluster(t), patiently(t)
	client, resume := c.clientThatResumesAt(ctx, 0)
	busy := must(watch(ctx, client, "busy"))(t)
	neighbor := startRelay(t, c.endpoints[0], link{})
	must(c.clientThrough(neighbor).Get(ctx, "key"))(t)
	c.loseQuorum()
	c.waitForMetric("kelson_server_turned_away_total", func(count int) bool { return count >= 1 })
	neighbor.waitForConnections(t, 4)
	c.start(1)
	c.start(2)
	must(client.Get(ctx, "key"))(t)
	putTwiceAndCompact(ctx, t, client)
	resume()
	check(t, receive(busy, 2))
}
