// Package goclient runs programs as users write them, with etcd's own Go client, against members of
// the server binary that KELSON_BIN names. Any binary with etcd's flags will do, etcd included.
//
// Each test named TestInnocent... takes a place where Kelson refuses, closes or invalidates something to protect itself,
// and requires that the nearest well-behaved client is spared. All of them must pass against etcd too.
package goclient

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	members = 3
	// patience bounds everything that should take well under a second on an idle machine.
	patience = 60 * time.Second
	// startAttempts is how often a cluster is started anew because somebody took one of its ports.
	startAttempts = 5
)

// setup is how a cluster differs from the default.
type setup struct {
	// size is the number of members; three if it is zero.
	size  int
	flags []string
	// environment takes the settings that only Kelson has, because etcd ignores an unknown variable.
	environment []string
	// peerRate limits each connection between members, in bytes per second.
	peerRate int
	// openFiles is each member's limit on file descriptors.
	openFiles int
	// hasTLS serves clients with a self-signed certificate.
	hasTLS bool
}

// cluster is running members.
type cluster struct {
	t         *testing.T
	setup     setup
	directory string
	endpoints []string
	flags     [][]string
	processes []*process
}

// process is a member that was started.
type process struct {
	*os.Process
	ended chan struct{}
}

// parallelTests has a place for each test that inParallel lets run. More would disturb each other's timing on two cores.
var parallelTests = make(chan struct{}, 4)

// inParallel lets a test that mostly waits run beside others of its kind, but not beside one that keeps the machine busy.
func inParallel(t *testing.T) {
	t.Parallel()
	parallelTests <- struct{}{}
	cores.RLock()
	t.Cleanup(func() {
		cores.RUnlock()
		<-parallelTests
	})
}

// startCluster starts three members for one test and ends them with it.
func startCluster(t *testing.T) *cluster {
	t.Helper()
	return startClusterWith(t, setup{})
}

// startMember starts a cluster of one.
func startMember(t *testing.T, flags ...string) *cluster {
	t.Helper()
	return startClusterWith(t, setup{size: 1, flags: flags})
}

func startClusterWith(t *testing.T, setup setup) *cluster {
	t.Helper()
	if os.Getenv("KELSON_BIN") == "" {
		t.Fatal("KELSON_BIN must name the server binary")
	}
	setup.size = cmp.Or(setup.size, members)
	for attempt := 1; ; attempt++ {
		c := &cluster{t: t, setup: setup, directory: t.TempDir(), processes: make([]*process, setup.size)}
		c.assignPorts()
		for index := range setup.size {
			c.start(index)
		}
		if err := c.waitUntilReady(); err == nil {
			t.Cleanup(func() {
				if t.Failed() {
					t.Log(c.logTails())
				}
				c.stop()
			})
			return c
		} else if attempt == startAttempts {
			c.stop()
			t.Fatalf("no cluster after %d attempts: %v\n%s", attempt, err, c.logTails())
		}
		c.stop()
	}
}

func (c *cluster) assignPorts() {
	c.endpoints = listeners(c.t, c.setup.size)
	peers := listeners(c.t, c.setup.size)
	var advertised, initial []string
	for index, peer := range peers {
		if c.setup.peerRate > 0 {
			peer = startRelay(c.t, peer, link{rate: c.setup.peerRate, isPerConnection: true}).address
		}
		advertised = append(advertised, "http://"+peer)
		initial = append(initial, fmt.Sprintf("m%d=http://%s", index, peer))
	}
	for index := range c.setup.size {
		name := fmt.Sprintf("m%d", index)
		clientURL := "http://" + c.endpoints[index]
		var flags []string
		if c.setup.hasTLS {
			clientURL = "https://" + c.endpoints[index]
			flags = append(flags, "--auto-tls")
		}
		flags = append(flags,
			"--name="+name,
			"--data-dir="+filepath.Join(c.directory, name),
			"--listen-client-urls="+clientURL,
			"--advertise-client-urls="+clientURL,
			"--listen-peer-urls=http://"+peers[index],
			"--initial-advertise-peer-urls="+advertised[index],
			"--initial-cluster="+strings.Join(initial, ","),
		)
		c.flags = append(c.flags, append(flags, c.setup.flags...))
	}
}

// firstPort is where listeners begins. Below the ports that systems give to clients: a connection of anybody could take
// one of those while its member is down. In the range of compare.sh and of the tests in Rust, which run before and after.
var firstPort = 10_000 + os.Getpid()*997%20_000

// portsTried counts the ports that listeners has looked at, for all tests.
var portsTried atomic.Int64

// listeners returns loopback addresses that were free a moment ago, none of them twice.
func listeners(t *testing.T, count int) []string {
	t.Helper()
	var addresses []string
	for len(addresses) < count {
		port := firstPort + int(portsTried.Add(1))
		listener, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
		if errors.Is(err, syscall.EADDRINUSE) {
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		defer listener.Close()
		addresses = append(addresses, listener.Addr().String())
	}
	return addresses
}

// start runs a member that does not run.
func (c *cluster) start(index int) {
	c.t.Helper()
	log, err := os.OpenFile(c.logPath(index), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		c.t.Fatal(err)
	}
	defer log.Close()
	words := append([]string{os.Getenv("KELSON_BIN")}, c.flags[index]...)
	if c.setup.openFiles > 0 {
		words = append([]string{"sh", "-c", fmt.Sprintf(`ulimit -n %d && exec "$@"`, c.setup.openFiles), "sh"}, words...)
	}
	command := exec.Command(words[0], words[1:]...)
	command.Env = append(os.Environ(), c.setup.environment...)
	command.Stdout, command.Stderr = log, log
	if err := command.Start(); err != nil {
		c.t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		_ = command.Wait()
		close(ended)
	}()
	c.processes[index] = &process{command.Process, ended}
}

// kill ends a member as kill -9 does.
func (c *cluster) kill(index int) {
	if process := c.processes[index]; process != nil {
		_ = process.Kill()
		<-process.ended
		c.processes[index] = nil
	}
}

// hasLostAMember tells whether a member has ended by itself, as one does whose port is taken.
func (c *cluster) hasLostAMember() bool {
	for _, process := range c.processes {
		if process == nil {
			continue
		}
		select {
		case <-process.ended:
			return true
		default:
		}
	}
	return false
}

func (c *cluster) stop() {
	for index := range c.setup.size {
		c.kill(index)
	}
}

func (c *cluster) logPath(index int) string {
	return filepath.Join(c.directory, fmt.Sprintf("m%d.log", index))
}

func (c *cluster) logTails() string {
	var tails strings.Builder
	for index := range c.setup.size {
		text, _ := os.ReadFile(c.logPath(index))
		lines := strings.Split(strings.TrimSpace(string(text)), "\n")
		fmt.Fprintf(&tails, "m%d:\n%s\n", index, strings.Join(lines[max(0, len(lines)-5):], "\n"))
	}
	return tails.String()
}

// waitUntilReady returns once every member has answered a linearizable read.
func (c *cluster) waitUntilReady() error {
	for index := range c.setup.size {
		client := c.client(index)
		deadline := time.Now().Add(patience)
		for {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			_, err := client.Get(ctx, "ready?")
			cancel()
			if err == nil {
				break
			}
			if time.Now().After(deadline) || c.hasLostAMember() {
				return fmt.Errorf("member %d is not ready: %w", index, err)
			}
		}
		_ = client.Close()
	}
	return nil
}

// client connects to the members named, or to all of them.
func (c *cluster) client(indexes ...int) *clientv3.Client {
	c.t.Helper()
	endpoints := c.endpoints
	if len(indexes) > 0 {
		endpoints = nil
		for _, index := range indexes {
			endpoints = append(endpoints, c.endpoints[index])
		}
	}
	client, err := clientv3.New(c.config(endpoints...))
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = client.Close() })
	return client
}

// config describes a client of the members, or of relays in front of them.
func (c *cluster) config(endpoints ...string) clientv3.Config {
	config := clientv3.Config{Endpoints: endpoints, DialTimeout: patience}
	if c.setup.hasTLS {
		config.TLS = &tls.Config{InsecureSkipVerify: true}
	}
	return config
}

// leader returns the index of the member that leads.
func (c *cluster) leader(ctx context.Context) int {
	c.t.Helper()
	client := c.client()
	for {
		for index, endpoint := range c.endpoints {
			if status := must(client.Status(ctx, endpoint))(c.t); status.Leader == status.Header.MemberId {
				return index
			}
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// within returns a context for one test.
func within(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)
	return ctx
}

// must returns the value of a call that must succeed.
func must[T any](value T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return value
	}
}

// untilDone repeats a call that may meet a member without a leader.
func untilDone(ctx context.Context, t *testing.T, call func(context.Context) error) {
	t.Helper()
	for {
		attempt, cancel := context.WithTimeout(ctx, 3*time.Second)
		err := call(attempt)
		cancel()
		if err == nil {
			return
		}
		if ctx.Err() != nil {
			t.Fatal(errors.Join(ctx.Err(), err))
		}
	}
}
