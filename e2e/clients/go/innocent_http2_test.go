package goclient

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"
)

// A server that defends itself against floods of resets could close this connection, and end its watch.
func TestInnocentClientCancelsManyCalls(t *testing.T) {
	const callers, callsEach = 500, 10
	c, ctx := startBusyMember(t, setup{}), patiently(t)
	client := c.innocent(c.endpoints[0])
	changes := must(watch(ctx, client, "/watched"))(t)
	kv := etcdserverpb.NewKVClient(client.ActiveConnection())
	// The value has several frames, so that some calls are cancelled in the middle of their request.
	put := &etcdserverpb.PutRequest{Key: []byte("/cancelled"), Value: []byte(noise(11, 40*kilobyte))}

	atOnce(t, callers, func(index int) error {
		random := rand.New(rand.NewPCG(11, uint64(index)))
		for range callsEach {
			call, cancel := context.WithCancel(ctx)
			time.AfterFunc(time.Duration(random.IntN(50))*time.Millisecond, cancel)
			var err error
			if random.IntN(10) == 0 {
				_, err = kv.Put(call, put)
			} else {
				// A stream stays open until it is cancelled, however fast the member is.
				_, err = etcdserverpb.NewLeaseClient(client.ActiveConnection()).LeaseKeepAlive(call)
			}
			if err != nil && call.Err() == nil {
				return err
			}
			<-call.Done()
		}
		return nil
	})
	must(client.Put(ctx, "/watched", "value"))(t)
	check(t, receive(changes, 1))
	client.requireUnharmed(t)
}

// etcd's client sends the renewals of all its leases in one burst, each in a frame of its own. One lease stands for them.
func TestInnocentBurstOfKeepAlives(t *testing.T) {
	const renewals = 20_000
	c, ctx := startBusyMember(t, setup{}), patiently(t)
	client := c.innocent(c.endpoints[0])
	lease := int64(must(client.Grant(ctx, int64(longPatience.Seconds())))(t).ID)
	stream := must(etcdserverpb.NewLeaseClient(client.ActiveConnection()).LeaseKeepAlive(ctx))(t)

	waitForSender := begin(t, 1, func(int) error {
		for range renewals {
			if err := stream.Send(&etcdserverpb.LeaseKeepAliveRequest{ID: lease}); err != nil {
				return err
			}
		}
		return nil
	})
	for range renewals {
		if renewed := must(stream.Recv())(t); renewed.ID != lease || renewed.TTL <= 0 {
			t.Fatalf("the lease was not renewed: %v", renewed)
		}
	}
	waitForSender()
	client.requireUnharmed(t)
}

// Kelson limits a request's headers to 64 KiB, of which each field takes 32 bytes more than its text.
func TestInnocentLargeMetadata(t *testing.T) {
	c, ctx := startMember(t), within(t)
	client := c.innocent(c.endpoints[0])
	for _, shape := range []struct{ fields, bytes int }{{1, 60 * kilobyte}, {500, 50}} {
		var pairs []string
		for index := range shape.fields {
			pairs = append(pairs, fmt.Sprintf("baggage-%d", index), strings.Repeat("~", shape.bytes))
		}
		call := metadata.AppendToOutgoingContext(ctx, pairs...)
		must(client.Put(call, "/key", "value"))(t)
		check(t, readAll(call, client, "/key", 1, "value"))
	}
	client.requireUnharmed(t)
}

// etcd's client opens a watch stream for each distinct metadata.
func TestInnocentManyStreams(t *testing.T) {
	const streams = 1500
	c, ctx := startBusyMember(t, setup{}), patiently(t)
	client := c.innocent(c.endpoints[0])
	received := make([]func() error, streams)
	atOnce(t, streams, func(index int) error {
		changes, err := watch(metadata.AppendToOutgoingContext(ctx, "tenant", strconv.Itoa(index)), client, "/watched")
		received[index] = func() error { return receive(changes, 1) }
		return err
	})
	if got := client.calls()["Watch"]; got != streams {
		t.Fatalf("the client has opened %d streams, want %d", got, streams)
	}

	must(client.Put(ctx, "/watched", "value"))(t)
	atOnce(t, streams, func(index int) error { return received[index]() })
	client.requireUnharmed(t)
}
