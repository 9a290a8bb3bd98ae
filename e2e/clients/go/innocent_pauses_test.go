package goclient

import (
	"testing"
	"time"
)

// heavyReads of largeBytes are twice the pool for large responses in a budget of 64 MiB.
const heavyReads = 90

// Two clients hold a little memory each and stop reading, while the requests of a heavy reader wait for memory. One's whole
// process is stopped. The other only leaves its snapshot unread.
func TestInnocentLightClientsPauseBesideAHeavyReader(t *testing.T) {
	t.Parallel()
	const events = 40
	c, ctx := startMemberWithBudget(t, 64), patiently(t)
	direct, value := c.client(), noise(7, largeBytes)
	fillForSnapshots(ctx, t, direct)
	fill(ctx, t, direct, "/large/", 1, value)

	stoppedLink := startRelay(t, c.endpoints[0], snapshotLink)
	stopped, idle := c.innocent(stoppedLink.address), c.innocent(startRelay(t, c.endpoints[0], snapshotLink).address)
	stoppedChanges, idleChanges := must(watch(ctx, stopped, "/watched/"))(t), must(watch(ctx, idle, "/watched/"))(t)
	idleSnapshot := must(idle.SnapshotWithVersion(ctx))(t).Snapshot
	stoppedSnapshot := must(stopped.SnapshotWithVersion(ctx))(t).Snapshot
	stoppedLink.pause(longPause)
	resume := time.After(longPause)

	heavy := c.innocent(startRelay(t, c.endpoints[0], link{rate: 5 * megabyte}).address)
	waitForReads := begin(t, heavyReads, func(int) error { return readAll(ctx, heavy, "/large/", 1, value) })
	<-resume
	check(t, verifySnapshot(stoppedSnapshot))
	check(t, verifySnapshot(idleSnapshot))

	fill(ctx, t, direct, "/watched/", events, "value")
	check(t, receive(stoppedChanges, events))
	check(t, receive(idleChanges, events))
	stopped.requireUnharmed(t)
	idle.requireUnharmed(t)
	waitForReads()
	heavy.requireUnharmed(t)
}

// A client that holds most of the memory is stopped, while a lighter one needs more than is left.
func TestInnocentHeavyClientPausesBesideALighterOne(t *testing.T) {
	t.Parallel()
	const lighterReads = 16
	c, ctx := startMemberWithBudget(t, 64), patiently(t)
	direct, value := c.client(), noise(8, largeBytes)
	fill(ctx, t, direct, "/large/", 1, value)
	heavyLink := startRelay(t, c.endpoints[0], link{rate: 10 * megabyte})
	heavy := c.innocent(heavyLink.address)
	changes := must(watch(ctx, heavy, "/watched"))(t)
	waitForReads := begin(t, heavyReads, func(int) error { return readAll(ctx, heavy, "/large/", 1, value) })
	heavyLink.waitForReturned(t, 5*megabyte)

	heavyLink.pause(longPause)
	lighter := c.innocent(startRelay(t, c.endpoints[0], link{rate: 1500 * kilobyte}).address)
	atOnce(t, lighterReads, func(int) error { return readAll(ctx, lighter, "/large/", 1, value) })
	waitForReads()

	must(direct.Put(ctx, "/watched", "value"))(t)
	check(t, receive(changes, 1))
	heavy.requireUnharmed(t)
	lighter.requireUnharmed(t)
}

// More events arrive during the pause than a watch stream queues.
func TestInnocentWatcherPauses(t *testing.T) {
	t.Parallel()
	const events = 80
	c, ctx := startMember(t), patiently(t)
	relay := startRelay(t, c.endpoints[0], link{})
	client := c.innocent(relay.address)
	changes := must(watch(ctx, client, "/watched/"))(t)

	relay.pause(longPause)
	fill(ctx, t, c.client(), "/watched/", events, noise(9, 100*kilobyte))
	check(t, receive(changes, events))
	client.requireUnharmed(t)
}
