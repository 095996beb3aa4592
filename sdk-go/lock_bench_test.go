package folkmoot

import (
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/folkmoot/folkmoot/sdk-go/folkmoottest"
)

// These benchmarks compare locks with those of etcd's concurrency package. Each iteration runs all contestants in a
// random order, so that noise hits them alike. The results are medians. FOLKMOOT_BENCH_ENDPOINT selects a running store.

// queueingTime lets a waiter join the queue and open its watch.
const queueingTime = 10 * time.Millisecond

// benchLock acquires a lock, and returns its release.
type benchLock func() (unlock func())

// benchLocks returns one lock of each contestant, on new connections.
func benchLocks(b *testing.B, endpoint string) map[string]benchLock {
	ctx := b.Context()
	must := func(err error) {
		if err != nil {
			panic(err)
		}
	}
	client, err := Connect(ctx, WithEndpoints(endpoint))
	must(err)
	b.Cleanup(func() { _ = client.Close() })
	session, err := client.NewSession(ctx)
	must(err)

	etcd, err := clientv3.NewFromURL(endpoint)
	must(err)
	b.Cleanup(func() { _ = etcd.Close() })
	etcdSession, err := concurrency.NewSession(etcd)
	must(err)

	unlockOf := func(guard *Guard, err error) func() {
		must(err)
		return func() {
			_, err := guard.Unlock(ctx)
			must(err)
		}
	}
	return map[string]benchLock{
		"Mutex":       func() func() { return unlockOf(session.Mutex("bench/a").Lock(ctx)) },
		"Client.Lock": func() func() { return unlockOf(client.Lock(ctx, "bench/b")) },
		"concurrency": func() func() {
			mutex := concurrency.NewMutex(etcdSession, "bench/c")
			must(mutex.Lock(ctx))
			return func() { must(mutex.Unlock(ctx)) }
		},
	}
}

func compareLocks(b *testing.B, measure func(first, second benchLock) time.Duration) {
	endpoint := os.Getenv("FOLKMOOT_BENCH_ENDPOINT")
	if endpoint == "" {
		endpoint = folkmoottest.New(b).Endpoint()
	}
	first := benchLocks(b, endpoint)
	second := benchLocks(b, endpoint)

	names := slices.Sorted(maps.Keys(first))
	dice := rand.New(rand.NewPCG(1, 0))
	samples := map[string][]time.Duration{}
	for b.Loop() {
		for _, index := range dice.Perm(len(names)) {
			name := names[index]
			samples[name] = append(samples[name], measure(first[name], second[name]))
		}
	}

	b.ReportMetric(0, "ns/op")
	for name, times := range samples {
		slices.Sort(times)
		b.ReportMetric(float64(times[len(times)/2].Microseconds()), "µs/"+name)
	}
}

// BenchmarkFreeLock measures a lock and its release.
func BenchmarkFreeLock(b *testing.B) {
	compareLocks(b, func(lock, _ benchLock) time.Duration {
		started := time.Now()
		unlock := lock()
		unlock()
		return time.Since(started)
	})
}

// BenchmarkHandOver measures from the start of a release until a waiter on another connection holds the lock.
func BenchmarkHandOver(b *testing.B) {
	compareLocks(b, func(holder, waiter benchLock) time.Duration {
		unlock := holder()
		var acquired time.Time
		var waiting sync.WaitGroup
		waiting.Go(func() {
			unlock := waiter()
			acquired = time.Now()
			unlock()
		})
		time.Sleep(queueingTime)

		released := time.Now()
		unlock()
		waiting.Wait()
		return acquired.Sub(released)
	})
}
