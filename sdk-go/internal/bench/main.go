// Command bench does one workload of testing/bench/features/recipes.py, and prints its seconds.
//
//	bench LIBRARY WORKLOAD ENDPOINT SIZE SEED
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	name    = "shop"
	service = "services/default/" + name
	record  = `{"Addr": "10.1.0.1:80"}`
	samples = 9
	ticks   = 3

	pollPause = 50 * time.Millisecond
	// settlePause lets the last contenders open their watches.
	settlePause = 200 * time.Millisecond
)

var ctx = context.Background()

type workloads map[string]func() time.Duration

func main() {
	if len(os.Args) != 6 {
		log.Fatal("usage: bench LIBRARY WORKLOAD ENDPOINT SIZE SEED")
	}
	library := map[string]func(string, int) workloads{"folkmoot": withFolkmoot, "clientv3": withEtcd}[os.Args[1]]
	size := must(strconv.Atoi(os.Args[4]))
	fmt.Println(library(os.Args[3], size)[os.Args[2]]().Seconds())
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func expect(count, expected int) {
	if count != expected {
		log.Panicf("wrong count count=%d expected=%d", count, expected)
	}
}

func countKeys(kv clientv3.KV, prefix string) int {
	return int(must(kv.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())).Count)
}

func total(runs int, work func(number int)) time.Duration {
	began := time.Now()
	for number := range runs {
		work(number)
	}
	return time.Since(began)
}

func median(work func(number int)) time.Duration {
	var times []time.Duration
	for number := range samples {
		began := time.Now()
		work(number)
		times = append(times, time.Since(began))
	}
	return middle(times)
}

func middle(times []time.Duration) time.Duration {
	slices.Sort(times)
	return times[len(times)/2]
}

// handOver queues the waiters behind a holder, and measures from its release until their last.
func handOver(kv clientv3.KV, waiters int, enter func() (release func())) time.Duration {
	release := enter()
	var contenders sync.WaitGroup
	for range waiters {
		contenders.Go(func() { enter()() })
	}
	for countKeys(kv, name+"/") <= waiters {
		time.Sleep(pollPause)
	}
	time.Sleep(settlePause)

	began := time.Now()
	release()
	contenders.Wait()
	elapsed := time.Since(began)
	expect(countKeys(kv, name+"/"), 0)
	return elapsed
}
