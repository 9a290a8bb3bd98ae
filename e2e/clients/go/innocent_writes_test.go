package goclient

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// loadInBulk sends 200 concurrent puts of 1 MB. etcd's client does not repeat a put that is refused.
func loadInBulk(t *testing.T, connections int, link link) {
	const puts = 200
	c, ctx := startBusyMember(t, setup{}), patiently(t)
	address := c.endpoints[0]
	if link.rate > 0 {
		address = startRelay(t, address, link).address
	}
	var loaders []*innocent
	for range connections {
		loaders = append(loaders, c.innocent(address))
	}
	value := noise(1, megabyte)
	atOnce(t, puts, func(index int) error {
		_, err := loaders[index%connections].Put(ctx, fmt.Sprintf("/bulk/%d", index), value)
		return err
	})
	requireKeys(ctx, t, c.client(), "/bulk/", puts)
	for _, loader := range loaders {
		loader.requireUnharmed(t)
	}
}

func TestInnocentBulkLoaderOnOneConnection(t *testing.T) {
	loadInBulk(t, 1, link{})
}

func TestInnocentBulkLoaderOnManyConnections(t *testing.T) {
	loadInBulk(t, 50, link{})
}

// The client interleaves its requests, so all of them are incomplete for most of the 8 s that the link needs.
func TestInnocentBulkLoaderOnASlowLink(t *testing.T) {
	loadInBulk(t, 1, link{rate: 25 * megabyte})
}

// etcd itself refuses writes once 5,000 are committed and not applied.
func TestInnocentBurstOfSmallWrites(t *testing.T) {
	const puts = 4000
	c, ctx := startBusyMember(t, setup{}), patiently(t)
	client := c.innocent(c.endpoints[0])
	value := noise(2, kilobyte)
	atOnce(t, puts, func(index int) error {
		_, err := client.Put(ctx, fmt.Sprintf("/burst/%d", index), value)
		return err
	})
	requireKeys(ctx, t, client, "/burst/", puts)
	client.requireUnharmed(t)
}

// If every connection got the same number of bytes, a write of 1 MB would wait until the others had written 100 MB.
func TestInnocentLargeWritesGetTheirTurn(t *testing.T) {
	t.Parallel()
	const (
		writers, putsInFlight, smallBytes = 100, 3, 16 * kilobyte
		// passingBytesMax is six times what the small writers have in flight.
		passingBytesMax = 6 * writers * putsInFlight * smallBytes
		oldKeys         = 5000
	)
	// On a full link etcd sends entries several times. Rare heartbeats lessen that, and the request timeout becomes 29 s.
	flags := []string{"--heartbeat-interval=2000", "--election-timeout=12000", "--unsafe-no-fsync"}
	c := startClusterWith(t, setup{size: 2, peerRate: 4 * megabyte, flags: flags})
	ctx := patiently(t)
	address := c.endpoints[c.leader(ctx)]
	putter, deleter := c.innocent(address), c.innocent(address)
	fill(ctx, t, deleter, "/old/", oldKeys, "")

	var clients []*innocent
	for range writers {
		clients = append(clients, c.innocent(address))
	}
	var written atomic.Int64
	writing, stopWriting := context.WithCancel(ctx)
	defer stopWriting()
	waitForWriters := begin(t, writers*putsInFlight, func(index int) error {
		value := noise(byte(index), smallBytes)
		for {
			_, err := clients[index%writers].Put(writing, fmt.Sprintf("/small/%d", index), value)
			if writing.Err() != nil {
				return nil
			}
			if err != nil {
				return err
			}
			written.Add(smallBytes)
		}
	})
	for written.Load() < writers*putsInFlight*smallBytes && ctx.Err() == nil {
		time.Sleep(10 * time.Millisecond)
	}

	senders := []*innocent{putter, deleter}
	writes := []clientv3.Op{clientv3.OpPut("/large", noise(255, megabyte)), clientv3.OpDelete("/old/", clientv3.WithPrefix())}
	atOnce(t, len(writes), func(index int) error {
		before, began := written.Load(), time.Now()
		_, err := senders[index].Do(ctx, writes[index])
		passed := written.Load() - before
		t.Logf("%d bytes of small writes have passed the write to %s in %v", passed, writes[index].KeyBytes(), time.Since(began))
		if err == nil && passed > passingBytesMax {
			return fmt.Errorf("more than %d bytes have passed the write to %s", passingBytesMax, writes[index].KeyBytes())
		}
		return err
	})
	stopWriting()
	waitForWriters()
	requireKeys(ctx, t, deleter, "/old/", 0)
	requireKeys(ctx, t, putter, "/large", 1)
}

// Kelson accepts 51 levels, and etcd 129.
func TestInnocentNestedTransaction(t *testing.T) {
	const levels = 50
	c, ctx := startMember(t), within(t)
	client := c.client()
	op := clientv3.OpPut("/nested", "value")
	for range levels {
		op = clientv3.OpTxn(nil, []clientv3.Op{op}, nil)
	}
	must(client.Do(ctx, op))(t)
	check(t, readAll(ctx, client, "/nested", 1, "value"))
}
