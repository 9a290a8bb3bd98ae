package goclient

import (
	"context"
	"fmt"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// largeBytes is the size of a value whose response Kelson holds whole, in its pool for large responses.
const largeBytes = 900 * kilobyte

// startMemberWithBudget starts a cluster of one with that many MiB of response memory. etcd has no such limit.
func startMemberWithBudget(t *testing.T, mebibytes int) *cluster {
	t.Helper()
	budget := fmt.Sprintf("ETCD_RESPONSE_MEMORY_BYTES=%d", mebibytes<<20)
	return startClusterWith(t, setup{size: 1, environment: []string{budget}})
}

// kube-apiserver renews leases, watches and lists on one connection.
func TestInnocentSmallResponsesPassLargeOnes(t *testing.T) {
	t.Parallel()
	const (
		reads = 200
		// aheadBytesMax is an eighth of the large responses. One frame of each, and the buffers on the way, are about 4 MB.
		aheadBytesMax = reads * largeBytes / 8
	)
	c, ctx := startMember(t), patiently(t)
	direct, value := c.client(), noise(3, largeBytes)
	fill(ctx, t, direct, "/large/", 1, value)
	fill(ctx, t, direct, "/small/", 1, "value")
	relay := startRelay(t, c.endpoints[0], link{rate: 4 * megabyte})
	client := c.innocent(relay.address)
	lease := must(client.Grant(ctx, int64(longPatience.Seconds())))(t).ID
	changes := must(watch(ctx, client, "/watched"))(t)

	reading, stopReading := context.WithCancel(ctx)
	defer stopReading()
	waitForReads := begin(t, reads, func(int) error {
		if err := readAll(reading, client, "/large/", 1, value); reading.Err() == nil {
			return err
		}
		return nil
	})
	relay.waitForReturned(t, 8*megabyte)

	names := []string{"renewal", "watch event", "small get"}
	calls := []func() error{
		func() error {
			_, err := client.KeepAliveOnce(ctx, lease)
			return err
		},
		func() error {
			if _, err := direct.Put(ctx, "/watched", "value"); err != nil {
				return err
			}
			return receive(changes, 1)
		},
		func() error { return readAll(ctx, client, "/small/", 1, "value") },
	}
	atOnce(t, len(calls), func(index int) error {
		before := relay.returned.Load()
		err := calls[index]()
		ahead := relay.returned.Load() - before
		t.Logf("the %s came after %d bytes", names[index], ahead)
		if err == nil && ahead > aheadBytesMax {
			return fmt.Errorf("the %s came after more than %d bytes", names[index], aheadBytesMax)
		}
		return err
	})
	stopReading()
	waitForReads()
	client.requireUnharmed(t)
}

// A client that is alone asks for several times the budget, and its link needs longer for that than the request timeout.
func TestInnocentLoneReaderExceedsTheBudget(t *testing.T) {
	t.Parallel()
	for _, shape := range []struct {
		name                    string
		reads, keys, valueBytes int
	}{
		{"more than a thousand small responses", 1500, 1, 20 * kilobyte},
		{"large responses", 50, 1, largeBytes},
		{"streamed lists", 24, 1200, 1500},
	} {
		t.Run(shape.name, func(t *testing.T) {
			t.Parallel()
			c, ctx := startMemberWithBudget(t, 16), patiently(t)
			value := noise(4, shape.valueBytes)
			fill(ctx, t, c.client(), "/read/", shape.keys, value)
			const seconds = 13
			rate := shape.reads * shape.keys * shape.valueBytes / seconds
			client := c.innocent(startRelay(t, c.endpoints[0], link{rate: rate}).address)
			atOnce(t, shape.reads, func(int) error { return readAll(ctx, client, "/read/", shape.keys, value) })
			client.requireUnharmed(t)
		})
	}
}

// While its pool is more than half full, a write reserves memory for its response before it is proposed.
func TestInnocentWriterGetsPreviousValuesBesideItsReads(t *testing.T) {
	t.Parallel()
	const reads, deletes = 45, 4
	c, ctx := startMemberWithBudget(t, 16), patiently(t)
	value := noise(5, largeBytes)
	fill(ctx, t, c.client(), "/read/", 1, value)
	fill(ctx, t, c.client(), "/old/", deletes, value)
	relay := startRelay(t, c.endpoints[0], link{rate: 3500 * kilobyte})
	client := c.innocent(relay.address)
	waitForReads := begin(t, reads, func(int) error { return readAll(ctx, client, "/read/", 1, value) })
	relay.waitForReturned(t, 2*megabyte)

	atOnce(t, deletes, func(index int) error {
		deleted, err := client.Delete(ctx, fmt.Sprintf("/old/%05d", index), clientv3.WithPrevKV())
		if err == nil && (len(deleted.PrevKvs) != 1 || string(deleted.PrevKvs[0].Value) != value) {
			return fmt.Errorf("a delete has not returned the previous value")
		}
		return err
	})
	waitForReads()
	client.requireUnharmed(t)
}

// Kelson reads a long list while it sends it, so a compaction could take its records away.
func TestInnocentListOutlastsACompaction(t *testing.T) {
	t.Parallel()
	const keys = 160
	c, ctx := startMember(t), patiently(t)
	direct, value := c.client(), noise(6, 100*kilobyte)
	fill(ctx, t, direct, "/list/", keys, value)
	relay := startRelay(t, c.endpoints[0], link{rate: 8 * megabyte})
	client := c.innocent(relay.address)
	waitForList := begin(t, 1, func(int) error { return readAll(ctx, client, "/list/", keys, value) })
	relay.waitForReturned(t, megabyte)

	relay.pause(longPause)
	deleted := must(direct.Delete(ctx, "/list/", clientv3.WithPrefix()))(t)
	must(direct.Compact(ctx, deleted.Header.Revision))(t)
	waitForList()
	client.requireUnharmed(t)
}
