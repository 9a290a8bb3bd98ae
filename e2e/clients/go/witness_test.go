package goclient

import (
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// A client that takes its endpoints from the member list drops a member that has become a witness, and keeps working.
func TestAutoSyncNeverUsesAWitness(t *testing.T) {
	inParallel(t)
	c, ctx := startCluster(t), within(t)
	const witness = members - 1
	c.kill(witness)
	isAdvertised := func(flag string) bool { return strings.HasPrefix(flag, "--advertise-client-urls=") }
	c.flags[witness] = append(slices.DeleteFunc(c.flags[witness], isAdvertised), "--witness")
	c.start(witness)
	if err := c.waitUntilReady(); err != nil {
		t.Fatal(err)
	}

	config := c.config(c.endpoints[0])
	config.AutoSyncInterval = 50 * time.Millisecond
	client := must(clientv3.New(config))(t)
	defer client.Close()
	witnessID := must(c.client(witness).Status(ctx, c.endpoints[witness]))(t).Header.MemberId
	for len(client.Endpoints()) != members-1 && ctx.Err() == nil {
		time.Sleep(config.AutoSyncInterval)
	}
	for range 50 {
		if must(client.Put(ctx, "key", "value"))(t).Header.MemberId == witnessID {
			t.Fatalf("the client has used the witness; its endpoints are %v", client.Endpoints())
		}
	}
}
