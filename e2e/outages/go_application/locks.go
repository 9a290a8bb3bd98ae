package main

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	// contenders is the number of clients that queue for the lock. Each wait is a new watch stream, so some reach every member.
	contenders = 4
	holdTime   = 200 * time.Millisecond
	// unlockDeadline is short, because the queue stands still while a sick member has the holder's delete.
	unlockDeadline = 2 * time.Second
)

// contendedLock is a lock that several clients take in turn, for as long as the program runs.
type contendedLock struct {
	holders atomic.Int32
	// overlaps counts the times that a client got the lock while another held it.
	overlaps atomic.Int32
	// mutex guards the fields below it.
	mutex   sync.Mutex
	taken   time.Time
	longest time.Duration
}

// contend starts the clients of a lock.
func contend(config clientv3.Config, prefix string) *contendedLock {
	lock := &contendedLock{taken: time.Now()}
	for range contenders {
		// Its TTL outlasts every fault, so only its own client can take a waiter out of the queue.
		session := must(concurrency.NewSession(must(clientv3.New(config)), concurrency.WithTTL(600)))
		go lock.takeInTurn(concurrency.NewMutex(session, fmt.Sprint(prefix, "/contended")))
	}
	return lock
}

// takeInTurn waits as most programs do: without a deadline, and without requiring a leader.
func (l *contendedLock) takeInTurn(mutex *concurrency.Mutex) {
	for {
		if mutex.Lock(context.Background()) != nil {
			time.Sleep(requestEvery)
			continue
		}
		if l.holders.Add(1) > 1 {
			l.overlaps.Add(1)
		}
		l.endGap()
		time.Sleep(holdTime)
		l.holders.Add(-1)
		for isHeld := true; isHeld; {
			ctx, cancel := context.WithTimeout(context.Background(), unlockDeadline)
			isHeld = mutex.Unlock(ctx) != nil
			cancel()
		}
	}
}

// endGap ends a period in which no client got the lock, and returns the longest such period.
func (l *contendedLock) endGap() time.Duration {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.longest, l.taken = max(l.longest, time.Since(l.taken)), time.Now()
	return l.longest
}
