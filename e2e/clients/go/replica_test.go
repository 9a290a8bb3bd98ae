package goclient

import (
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"sync"
	"testing"

	"go.etcd.io/etcd/client/v3/concurrency"
)

// startWithReplica starts three voters and a replica, whose index it returns.
func startWithReplica(t *testing.T) (*cluster, int) {
	t.Helper()
	c := startClusterWith(t, setup{flags: []string{"--strict-reconfig-check=false"}})
	addresses := listeners(t, 2)
	clientURL, peerURL := "http://"+addresses[0], "http://"+addresses[1]
	added := must(c.client().MemberAddAsLearner(within(t), []string{peerURL}))(t)
	initial := "replica=" + peerURL
	for _, member := range added.Members {
		if !member.IsLearner {
			initial += fmt.Sprintf(",%s=%s", member.Name, member.PeerURLs[0])
		}
	}
	c.flags = append(c.flags, []string{
		"--replica",
		"--name=replica",
		"--data-dir=" + filepath.Join(c.directory, "replica"),
		"--listen-client-urls=" + clientURL,
		"--advertise-client-urls=" + clientURL,
		"--listen-peer-urls=" + peerURL,
		"--initial-advertise-peer-urls=" + peerURL,
		"--initial-cluster=" + initial,
	})
	c.endpoints, c.processes = append(c.endpoints, addresses[0]), append(c.processes, nil)
	c.setup.size++
	c.start(members)
	if err := c.waitUntilReady(); err != nil {
		t.Fatal(err)
	}
	return c, members
}

func TestLocksExcludeEachOtherAcrossAReplicaAndAVoter(t *testing.T) {
	inParallel(t)
	c, replica := startWithReplica(t)
	ctx := within(t)
	sessions := []*concurrency.Session{session(t, c.client(replica), 60), session(t, c.client(0), 60)}
	for index, holder := range sessions {
		name := fmt.Sprint("held-", index)
		if err := concurrency.NewMutex(holder, name).Lock(ctx); err != nil {
			t.Fatal(err)
		}
		if err := concurrency.NewMutex(sessions[1-index], name).TryLock(ctx); !errors.Is(err, concurrency.ErrLocked) {
			t.Fatalf("try lock of a held mutex: %v", err)
		}
	}

	// Two holders at a time, or one stale read, would lose an increment.
	const rounds = 25
	must(c.client(0).Put(ctx, "counter", "0"))(t)
	increment := func(session *concurrency.Session) error {
		mutex := concurrency.NewMutex(session, "mutex")
		if err := mutex.Lock(ctx); err != nil {
			return err
		}
		read, err := session.Client().Get(ctx, "counter")
		if err != nil {
			return err
		}
		count, parseErr := strconv.Atoi(string(read.Kvs[0].Value))
		_, err = session.Client().Put(ctx, "counter", strconv.Itoa(count+1))
		return errors.Join(parseErr, err, mutex.Unlock(ctx))
	}
	var workers sync.WaitGroup
	for _, session := range sessions {
		workers.Go(func() {
			for range rounds {
				if err := increment(session); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	workers.Wait()
	if count := string(must(c.client(replica).Get(ctx, "counter"))(t).Kvs[0].Value); count != strconv.Itoa(2*rounds) {
		t.Errorf("the counter is %s after %d increments", count, 2*rounds)
	}
}
