package goclient

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// snapshotBytes is more than the buffers between a member and a client on snapshotLink hold, so a snapshot that is not
// read stays in flight.
const snapshotBytes = 12 * megabyte

// snapshotLink keeps the client's HTTP/2 windows small, because gRPC sizes them by the rate that it measures.
var snapshotLink = link{rate: 8 * megabyte, isPerConnection: true}

func fillForSnapshots(ctx context.Context, t *testing.T, client *clientv3.Client) {
	t.Helper()
	const valueBytes = 100 * kilobyte
	fill(ctx, t, client, "/data/", snapshotBytes/valueBytes, noise(10, valueBytes))
}

// verifySnapshot reads a snapshot, and returns an error unless it has the data and ends with its digest.
func verifySnapshot(snapshot io.Reader) error {
	file, err := io.ReadAll(snapshot)
	if err != nil {
		return fmt.Errorf("the snapshot broke off: %w", err)
	}
	if len(file) < snapshotBytes {
		return fmt.Errorf("the snapshot has %d bytes, want at least %d", len(file), snapshotBytes)
	}
	content, digest := file[:len(file)-sha256.Size], file[len(file)-sha256.Size:]
	if want := sha256.Sum256(content); !bytes.Equal(digest, want[:]) {
		return errors.New("the snapshot does not match its digest")
	}
	return nil
}

// Kelson sends four snapshots at a time. Here four readers pause for longer than the request timeout, and a fifth asks.
func TestInnocentFifthSnapshot(t *testing.T) {
	t.Parallel()
	c, ctx := startMember(t), patiently(t)
	fillForSnapshots(ctx, t, c.client())
	relay := startRelay(t, c.endpoints[0], snapshotLink)
	paused := make([]io.Reader, 4)
	atOnce(t, len(paused), func(index int) error {
		client, err := c.connectAs(relay.address, "")
		if err != nil {
			return err
		}
		response, err := client.SnapshotWithVersion(ctx)
		if err == nil {
			paused[index] = response.Snapshot
		}
		return err
	})
	waitForPaused := begin(t, len(paused), func(index int) error {
		time.Sleep(longPause)
		return verifySnapshot(paused[index])
	})

	fifth := c.innocent(relay.address)
	check(t, verifySnapshot(must(fifth.SnapshotWithVersion(ctx))(t).Snapshot))
	fifth.requireUnharmed(t)
	waitForPaused()
}

// Kelson cuts off a snapshot that is not read. This one is read slowly, as by an upload to a distant store.
func TestInnocentSlowSnapshotReader(t *testing.T) {
	t.Parallel()
	const bytesPerSecond, seconds = 100 * kilobyte, 33
	c, ctx := startMember(t), patiently(t)
	fillForSnapshots(ctx, t, c.client())
	client := c.innocent(startRelay(t, c.endpoints[0], snapshotLink).address)
	snapshot := must(client.SnapshotWithVersion(ctx))(t).Snapshot

	var start bytes.Buffer
	for range seconds {
		must(io.CopyN(&start, snapshot, bytesPerSecond))(t)
		time.Sleep(time.Second)
	}
	check(t, verifySnapshot(io.MultiReader(&start, snapshot)))
	client.requireUnharmed(t)
}
