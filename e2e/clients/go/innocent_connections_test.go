package goclient

import (
	"fmt"
	"testing"
	"time"
)

// Of 1,024 descriptors, Kelson leaves about 800 to clients, and etcd about 870.
func TestInnocentManyConnections(t *testing.T) {
	const connections = 750
	c := startBusyMember(t, setup{openFiles: 1024, environment: []string{"ETCD_WORKER_THREADS=2"}})
	ctx := patiently(t)
	var clients []*innocent
	for range connections {
		clients = append(clients, c.innocent(c.endpoints[0]))
	}
	atOnce(t, connections, func(index int) error {
		_, err := clients[index].Put(ctx, fmt.Sprintf("/connected/%d", index), "value")
		return err
	})
	requireKeys(ctx, t, clients[0], "/connected/", connections)
	atOnce(t, connections, func(index int) error { return clients[index].harm() })
}

// A handshake may take 10 s. The connection must then also outlast that limit.
func TestInnocentSlowTLSHandshake(t *testing.T) {
	t.Parallel()
	c, ctx := startClusterWith(t, setup{size: 1, hasTLS: true}), patiently(t)
	relay := startRelay(t, c.endpoints[0], link{})
	relay.pause(4 * time.Second)
	client := c.innocent(relay.address)
	must(client.Put(ctx, "/key", "value"))(t)

	time.Sleep(longPause)
	check(t, readAll(ctx, client, "/key", 1, "value"))
	client.requireUnharmed(t)
	if got := relay.connections.Load(); got != 1 {
		t.Errorf("the client has connected %d times, want once", got)
	}
}

// Kelson listens before it can serve. It must hold such a connection, because etcd's client does not repeat a refused put.
func TestInnocentWriterWaitsForAStartingMember(t *testing.T) {
	t.Parallel()
	c, ctx := startMember(t), patiently(t)
	c.kill(0)
	waitForPut := begin(t, 1, func(int) error {
		client, err := c.connectAs(c.endpoints[0], "")
		if err == nil {
			_, err = client.Put(ctx, "/key", "value")
		}
		return err
	})
	c.start(0)
	waitForPut()
	check(t, readAll(ctx, c.client(), "/key", 1, "value"))
}
