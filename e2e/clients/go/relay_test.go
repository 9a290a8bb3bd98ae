package goclient

import (
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

const (
	// relayChunkBytes is the most that a relay passes in one step.
	relayChunkBytes = 32 * 1024
	// relayBufferBytes fixes a relay's receive buffers. The kernel would grow them to megabytes, and so hide a slow link
	// from the sender.
	relayBufferBytes = 256 * 1024
	// relayCatchUp is the most lost time that a relay makes up for, after it was idle or woke late.
	relayCatchUp = 50 * time.Millisecond
)

// link describes the network that a relay stands for.
type link struct {
	// rate is in bytes per second and direction. Zero is no limit.
	rate int
	// isPerConnection gives each connection the whole rate. Otherwise they share it.
	isPerConnection bool
}

// relay passes loopback connections on, at a limited rate, and can pause them.
type relay struct {
	address string
	link    link
	// connections counts those that were accepted.
	connections atomic.Int64
	// open counts those that were passed on and have not ended.
	open atomic.Int64
	// returned counts the bytes that were passed back to those who connected.
	returned atomic.Int64
	// resumeAt is the end of the pause; nil if there never was one.
	resumeAt atomic.Pointer[time.Time]
}

// startRelay starts a relay for one test and ends it with it.
func startRelay(t *testing.T, target string, link link) *relay {
	t.Helper()
	return startBalancer(t, link, target)
}

// startBalancer starts a relay that passes each new connection to the next target. The last target gets all further ones.
func startBalancer(t *testing.T, link link, targets ...string) *relay {
	t.Helper()
	listener := must(net.Listen("tcp", "127.0.0.1:0"))(t)
	t.Cleanup(func() { _ = listener.Close() })
	r := &relay{address: listener.Addr().String(), link: link}
	go func() {
		forth, back := new(pacer), new(pacer)
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			far, err := net.Dial("tcp", targets[min(int(r.connections.Add(1)), len(targets))-1])
			if err != nil {
				_ = near.Close()
				continue
			}
			if link.isPerConnection {
				forth, back = new(pacer), new(pacer)
			}
			r.open.Add(1)
			go func(forth *pacer) {
				r.pass(near, far, forth, new(atomic.Int64))
				r.open.Add(-1)
			}(forth)
			go r.pass(far, near, back, &r.returned)
		}
	}()
	return r
}

// pause passes nothing for a while, as if the client's process were stopped. It returns at once.
func (r *relay) pause(duration time.Duration) {
	resumeAt := time.Now().Add(duration)
	r.resumeAt.Store(&resumeAt)
}

// waitForReturned returns once the relay has passed back that many bytes in all.
func (r *relay) waitForReturned(t *testing.T, bytes int64) {
	t.Helper()
	deadline := time.Now().Add(patience)
	for r.returned.Load() < bytes {
		if time.Now().After(deadline) {
			t.Fatalf("the member has sent %d bytes, want %d", r.returned.Load(), bytes)
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// pass copies one direction of a connection, and closes both when it ends.
func (r *relay) pass(from, to net.Conn, pacer *pacer, passed *atomic.Int64) {
	defer from.Close()
	defer to.Close()
	_ = from.(*net.TCPConn).SetReadBuffer(relayBufferBytes)
	chunk := make([]byte, relayChunkBytes)
	for {
		length, err := from.Read(chunk)
		if err != nil {
			return
		}
		if resumeAt := r.resumeAt.Load(); resumeAt != nil {
			time.Sleep(time.Until(*resumeAt))
		}
		if r.link.rate > 0 {
			time.Sleep(time.Until(pacer.book(length, r.link.rate)))
		}
		passed.Add(int64(length))
		if _, err := to.Write(chunk[:length]); err != nil {
			return
		}
	}
}

// pacer hands out the time of one direction of a link.
type pacer struct {
	mutex     sync.Mutex
	busyUntil time.Time
}

// book returns the time at which the link will have carried that many more bytes.
func (p *pacer) book(bytes, rate int) time.Time {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	if earliest := time.Now().Add(-relayCatchUp); p.busyUntil.Before(earliest) {
		p.busyUntil = earliest
	}
	p.busyUntil = p.busyUntil.Add(time.Duration(bytes) * time.Second / time.Duration(rate))
	return p.busyUntil
}
