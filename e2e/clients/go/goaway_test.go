package goclient

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"net"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc/metadata"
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

func TestClientThatMakesNoCallIsSentAwayUntilItReachesAnotherMember(t *testing.T) {
	inParallel(t)
	c := startCluster(t)
	relay := startRelay(t, c.endpoints[0], link{})
	must(c.clientThrough(relay).Get(within(t), "key"))(t)
	c.loseQuorum()
	relay.waitForConnections(t, 4)
}

// callOverRawHTTP2 begins one call on a new connection. Each header is a name and a value, both shorter than 127 bytes.
func callOverRawHTTP2(t *testing.T, endpoint string, headers ...string) net.Conn {
	t.Helper()
	const settings, headersFrame, endOfHeadersAndStream = 4, 1, 5
	var block []byte
	for index, text := range append([]string{":method", "POST", ":scheme", "http", ":authority", "localhost"}, headers...) {
		if index%2 == 0 {
			block = append(block, 0)
		}
		block = append(append(block, byte(len(text))), text...)
	}
	frames := append([]byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"), 0, 0, 0, settings, 0, 0, 0, 0, 0)
	frames = append(frames, 0, byte(len(block)>>8), byte(len(block)), headersFrame, endOfHeadersAndStream, 0, 0, 0, 1)
	connection := must(net.Dial("tcp", endpoint))(t)
	t.Cleanup(func() { _ = connection.Close() })
	must(connection.Write(append(frames, block...)))(t)
	return connection
}

// readGoAway returns the payload of the first GOAWAY that arrives within the given time.
func readGoAway(connection net.Conn, limit time.Duration) (payload []byte, err error) {
	const goAway = 7
	err = connection.SetDeadline(time.Now().Add(limit))
	for header := make([]byte, 9); err == nil && header[3] != goAway; {
		if _, err = io.ReadFull(connection, header); err == nil {
			payload = make([]byte, binary.BigEndian.Uint32(header)>>8)
			_, err = io.ReadFull(connection, payload)
		}
	}
	return payload, err
}

func TestGoAwayRefusesNoStreamAtFirstAndSparesOtherClients(t *testing.T) {
	inParallel(t)
	c := startCluster(t)
	call := func(agent string, more ...string) net.Conn {
		headers := []string{":path", "/etcdserverpb.KV/Range", "content-type", "application/grpc", "user-agent", agent}
		return callOverRawHTTP2(t, c.endpoints[0], append(headers, more...)...)
	}
	const request = "GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n"
	http1 := must(net.Dial("tcp", c.endpoints[0]))(t)
	defer http1.Close()
	check(t, http1.SetDeadline(time.Now().Add(patience)))
	must(io.WriteString(http1, request))(t)
	spared := map[string]net.Conn{
		"the gateway":  callOverRawHTTP2(t, c.endpoints[0], ":path", "/v3/kv/range", "user-agent", "Go-http-client/2.0"),
		"a look-alike": call("not-grpc-go/1.0", "client-api-version", "3.7"),
	}
	for _, agent := range []string{
		"grpc-go/1.80.0", "grpc-node-js/1.14.0", "grpc-python-grpclib/0.4.9 (linux; cpython/3.11)", "tonic/0.14.2",
		"grpc-python/1.76.0 grpc-c/51.0.0 (linux; chttp2)", "grpc-java-netty/1.70.0",
	} {
		spared[agent] = call(agent)
	}
	goClient := call("application/1.0 grpc-go/1.80.0", "client-api-version", "3.7")
	c.loseQuorum()

	payload := must(readGoAway(goClient, patience))(t)
	if last, code := binary.BigEndian.Uint32(payload), binary.BigEndian.Uint32(payload[4:]); last != math.MaxInt32 || code != 0 {
		t.Errorf("the first GOAWAY has the last stream %d and the code %d", last, code)
	}
	for client, connection := range spared {
		if _, err := readGoAway(connection, 300*time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("%s has lost its connection: %v", client, err)
		}
	}
	must(io.WriteString(http1, request))(t)
	responses := bufio.NewReader(http1)
	for range 2 {
		check(t, must(http.ReadResponse(responses, nil))(t).Body.Close())
	}
}

// The client never reads, so it does not acknowledge the GOAWAY of the shutdown.
func TestIdleConnectionToTheGatewayDelaysNoShutdown(t *testing.T) {
	inParallel(t)
	c := startMember(t)
	connection := callOverRawHTTP2(t, c.endpoints[0], ":path", "/v3/maintenance/status")
	must(connection.Read(make([]byte, 1)))(t)
	check(t, c.processes[0].Signal(syscall.SIGTERM))
	<-c.processes[0].ended
	if log := string(must(os.ReadFile(c.logPath(0)))(t)); strings.Contains(log, "did not finish in time") {
		t.Error("the member has waited for the connection until its time limit")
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

// A balancer with probes soon drops every member that has no quorum, so a client that lost its connection late would get no other.
func TestGoAwaysComeOnlyAtTheStartOfEachFaultWhateverProbesTheMember(t *testing.T) {
	inParallel(t)
	c, ctx := startCluster(t), patiently(t)
	relay := startRelay(t, c.endpoints[0], link{})
	client, prober := c.clientThrough(relay), http.Client{Timeout: 50 * time.Millisecond}
	workFor := func(duration time.Duration) (newConnections int64) {
		before := relay.connections.Load()
		for end := time.Now().Add(duration); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
			must(client.Get(ctx, "key", clientv3.WithSerializable()))(t)
			// The probe fails or times out, as its member has no quorum.
			if response, err := prober.Get("http://" + c.endpoints[0] + "/readyz"); err == nil {
				_ = response.Body.Close()
			}
		}
		return relay.connections.Load() - before
	}
	for _, remainder := range []time.Duration{12 * time.Second, 2 * time.Second} {
		must(client.Get(ctx, "key"))(t)
		// The peers report once a second.
		workFor(3 * time.Second)
		c.loseQuorum()
		if count := workFor(8 * time.Second); count < 3 {
			t.Errorf("the client has tried only %d new connections", count)
		}
		if count := workFor(remainder); count != 0 {
			t.Errorf("the client has needed %d new connections late in the fault", count)
		}
		c.start(1)
		c.start(2)
		check(t, c.waitUntilReady())
	}
}

// The only other place for the client would be the member that fell silent first. It would stay there once the quorum is back.
func TestClientStaysOnAMemberThatTheQuorumNeeded(t *testing.T) {
	inParallel(t)
	c := startCluster(t)
	// A peer that has never reported does not count as silent. The peers report once a second.
	time.Sleep(3 * time.Second)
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
	ctx := patiently(t)
	changes := must(watch(ctx, client, "watched"))(t)
	renewal := &pb.LeaseKeepAliveRequest{ID: int64(must(client.Grant(ctx, 600))(t).ID)}
	renewals := must(pb.NewLeaseClient(client.ActiveConnection()).LeaseKeepAlive(ctx))(t)
	connections, turnedAway := relay.connections.Load(), c.metric("kelson_server_turned_away_total")
	c.kill(2)
	c.waitForMetric("kelson_server_unable_to_serve", func(value int) bool { return value == 1 })
	for range 24 {
		must(client.Get(within(t), "key", clientv3.WithSerializable()))(t)
		time.Sleep(500 * time.Millisecond)
	}
	if count := relay.connections.Load(); count != connections {
		t.Errorf("the client has opened %d more connections", count-connections)
	}
	if count := c.metric("kelson_server_turned_away_total"); count != turnedAway {
		t.Errorf("%d streams were ended", count-turnedAway)
	}
	c.start(2)
	must(client.Get(ctx, "key"))(t)
	must(client.Put(ctx, "watched", ""))(t)
	check(t, receive(changes, 1))
	check(t, renewals.Send(renewal))
	must(renewals.Recv())(t)
}

// To member 0, a frozen peer looks like a cut. Member 1 might have returned meanwhile, and formed a quorum with that peer.
func TestWatchLeavesAMemberThatCannotKnowWhetherTheQuorumIsBack(t *testing.T) {
	inParallel(t)
	c, ctx := startCluster(t), patiently(t)
	time.Sleep(3 * time.Second)
	c.kill(1)
	time.Sleep(6 * time.Second)
	must(watch(ctx, c.client(0), "key"))(t)
	before := c.metric("kelson_server_turned_away_total")
	check(t, c.processes[2].Signal(syscall.SIGSTOP))
	c.waitForMetric("kelson_server_turned_away_total", func(count int) bool { return count > before })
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
	ctx = metadata.AppendToOutgoingContext(ctx, "kelson-allow-stale", "true")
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
