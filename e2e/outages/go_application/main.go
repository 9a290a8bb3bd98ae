// Command application uses a cluster as a service on etcd's Go client does, and reports what it experienced.
//
// It writes, reads, takes a lock, watches and keeps leases alive. It prints "ready" once all of that runs. When its standard input ends,
// it prints one report as JSON. application.py runs it under faults. It compiles with the clients of etcd 3.5 to 3.7.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

const (
	// deadline is that of every request. With the intervals, it bounds the requests in flight.
	deadline     = 5 * time.Second
	requestEvery = 100 * time.Millisecond
	lockEvery    = time.Second
	// Each lease and each watcher has a stream of its own, so that some are on every member.
	leases, watchers = 9, 6
	leaseSeconds     = 10
	// settleTime is how long the watchers get for the last events, and the audit for its read.
	settleTime = 20 * time.Second
)

// request is one call. Its start is in seconds since the Unix epoch.
type request struct {
	Start   float64 `json:"start"`
	Seconds float64 `json:"seconds"`
	Error   string  `json:"error"`
}

type report struct {
	Requests []request `json:"requests"`
	// SilenceSeconds is the longest time for which any watcher lacked the event of an acknowledged write.
	SilenceSeconds float64 `json:"silence_seconds"`
	// LeaderSilenceSeconds is the same for the watchers that require a leader.
	LeaderSilenceSeconds float64 `json:"leader_silence_seconds"`
	// WrongEvents counts the events that a watcher missed or got twice.
	WrongEvents    int `json:"wrong_events"`
	LostLeases     int `json:"lost_leases"`
	RepeatedWrites int `json:"repeated_writes"`
	// LockGapSeconds is the longest time in which no client got the contended lock, and LockOverlaps counts its double holders.
	LockGapSeconds float64 `json:"lock_gap_seconds"`
	LockOverlaps   int     `json:"lock_overlaps"`
}

type application struct {
	client *clientv3.Client
	prefix string
	// mutex guards the fields below it.
	mutex  sync.Mutex
	report report
	// acknowledged holds the time of each successful put, and seen the time of each watcher's event. Both are by key.
	acknowledged map[string]time.Time
	seen         [watchers]map[string]time.Time
}

func main() {
	endpoints := flag.String("endpoints", "", "the members' client URLs, separated by commas")
	prefix := flag.String("prefix", "application", "the prefix of all keys")
	caFile := flag.String("ca-file", "", "the CA of the members' certificate")
	password := flag.String("password", "", "the password of the user root")
	isContended := flag.Bool("contended-lock", false, "let further clients queue for a lock")
	flag.Parse()

	config := clientv3.Config{Endpoints: strings.Split(*endpoints, ","), DialTimeout: settleTime, Logger: zap.NewNop()}
	if *caFile != "" {
		config.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
		config.TLS.RootCAs.AppendCertsFromPEM(must(os.ReadFile(*caFile)))
	}
	if *password != "" {
		config.Username, config.Password = "root", *password
	}
	a := &application{client: must(clientv3.New(config)), prefix: *prefix, acknowledged: map[string]time.Time{}}
	var lock *contendedLock
	if *isContended {
		lock = contend(config, *prefix)
	}
	a.run()
	a.audit()
	a.mutex.Lock()
	defer a.mutex.Unlock()
	if lock != nil {
		a.report.LockGapSeconds, a.report.LockOverlaps = lock.endGap().Seconds(), int(lock.overlaps.Load())
	}
	fmt.Println(string(must(json.Marshal(a.report))))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// run does the application's work until standard input ends.
func (a *application) run() {
	revision := must(a.client.Put(context.Background(), a.prefix, "")).Header.Revision
	for number := range watchers {
		a.seen[number] = map[string]time.Time{}
		go a.watch(number, revision+1)
	}
	for range leases {
		a.holdLease()
	}
	// Its TTL outlasts every fault, so a lock fails only if one of its calls does.
	session := must(concurrency.NewSession(a.client, concurrency.WithTTL(600)))
	var (
		isStopped atomic.Bool
		calls     sync.WaitGroup
	)
	repeat := func(interval time.Duration, call func(ctx context.Context, number int) error) {
		for number := 0; !isStopped.Load(); number++ {
			calls.Go(func() { a.measure(number, call) })
			time.Sleep(interval)
		}
	}
	calls.Go(func() { repeat(requestEvery, a.put) })
	calls.Go(func() { repeat(requestEvery, a.get) })
	calls.Go(func() {
		repeat(lockEvery, func(ctx context.Context, number int) error {
			lock := concurrency.NewMutex(session, fmt.Sprint(a.prefix, "/locks/", number))
			if err := lock.Lock(ctx); err != nil {
				return err
			}
			return lock.Unlock(ctx)
		})
	})
	fmt.Println("ready")
	must(io.Copy(io.Discard, os.Stdin))
	isStopped.Store(true)
	calls.Wait()
}

func (a *application) measure(number int, call func(ctx context.Context, number int) error) {
	ctx, cancel := context.WithTimeout(context.Background(), deadline)
	defer cancel()
	start := time.Now()
	err := call(ctx, number)
	done := request{Start: float64(start.UnixMicro()) / 1e6, Seconds: time.Since(start).Seconds()}
	if err != nil {
		done.Error = err.Error()
	}
	a.mutex.Lock()
	defer a.mutex.Unlock()
	a.report.Requests = append(a.report.Requests, done)
}

// put writes a key of its own, so a version above 1 shows a write that happened twice.
func (a *application) put(ctx context.Context, number int) error {
	key := fmt.Sprint(a.prefix, "/keys/", number)
	if _, err := a.client.Put(ctx, key, "value"); err != nil {
		return err
	}
	a.mutex.Lock()
	defer a.mutex.Unlock()
	a.acknowledged[key] = time.Now()
	return nil
}

func (a *application) get(ctx context.Context, _ int) error {
	_, err := a.client.Get(ctx, a.prefix)
	return err
}

// watch follows the keys from a revision on. Every other watcher requires a leader, as those of kube-apiserver do, and starts again when
// it has none. The rest must never end.
func (a *application) watch(number int, revision int64) {
	ctx := context.Background()
	if requiresLeader(number) {
		ctx = clientv3.WithRequireLeader(ctx)
	}
	for {
		watcher := clientv3.NewWatcher(a.client)
		for response := range watcher.Watch(ctx, a.prefix+"/keys/", clientv3.WithPrefix(), clientv3.WithRev(revision)) {
			a.mutex.Lock()
			for _, event := range response.Events {
				if event.Kv.ModRevision < revision {
					a.report.WrongEvents++
				}
				revision = event.Kv.ModRevision + 1
				a.seen[number][string(event.Kv.Key)] = time.Now()
			}
			a.mutex.Unlock()
		}
		_ = watcher.Close()
		if !requiresLeader(number) {
			return
		}
		time.Sleep(requestEvery)
	}
}

// holdLease grants a lease, and counts it as lost when the client gives it up.
func (a *application) holdLease() {
	lessor := clientv3.NewLease(a.client)
	granted := must(lessor.Grant(context.Background(), leaseSeconds))
	renewals := must(lessor.KeepAlive(context.Background(), granted.ID))
	<-renewals
	go func() {
		for range renewals {
		}
		a.mutex.Lock()
		defer a.mutex.Unlock()
		a.report.LostLeases++
	}()
}

// audit looks for writes that happened twice, and for events that came late or never. The cluster must be healthy.
func (a *application) audit() {
	ctx, cancel := context.WithTimeout(context.Background(), settleTime)
	defer cancel()
	for _, pair := range must(a.client.Get(ctx, a.prefix+"/keys/", clientv3.WithPrefix())).Kvs {
		if pair.Version > 1 {
			a.report.RepeatedWrites++
		}
	}
	missing, silence, leaderSilence := a.lateness()
	for ; missing > 0 && ctx.Err() == nil; missing, silence, leaderSilence = a.lateness() {
		time.Sleep(requestEvery)
	}
	a.mutex.Lock()
	defer a.mutex.Unlock()
	a.report.WrongEvents += missing
	a.report.SilenceSeconds = silence.Seconds()
	a.report.LeaderSilenceSeconds = leaderSilence.Seconds()
}

// lateness returns the number of events that the watchers still lack, and the longest delay of any other: among all watchers, and
// among those that require a leader.
func (a *application) lateness() (missing int, longest, longestWithLeader time.Duration) {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	for number, seen := range a.seen {
		for key, acknowledged := range a.acknowledged {
			if at, ok := seen[key]; ok {
				longest = max(longest, at.Sub(acknowledged))
				if requiresLeader(number) {
					longestWithLeader = max(longestWithLeader, at.Sub(acknowledged))
				}
			} else {
				missing++
			}
		}
	}
	return missing, longest, longestWithLeader
}

func requiresLeader(watcher int) bool {
	return watcher%2 == 0
}
