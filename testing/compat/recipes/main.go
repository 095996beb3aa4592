// Runs the recipes of etcd's client for Go, for the tests in testing/e2e/recipes.
//
// usage: recipes ENDPOINTS NAME
//
// Each line of the standard input is a call. When it returns, the program prints the call's name and its result.
package main

import (
	"bufio"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	recipe "go.etcd.io/etcd/client/v3/experimental/recipes"
)

const keys = 8

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// increment is the load of testing/e2e/recipes/stm_writers.rs, with the default isolation: serializable snapshot.
func increment(client *clientv3.Client, name string, writers, each, width int) string {
	var attempts atomic.Int64
	var group sync.WaitGroup
	slowest := make([]float64, writers)
	start := time.Now()
	for writer := range writers {
		group.Go(func() {
			random := rand.New(rand.NewPCG(uint64(writer), 0))
			for range each {
				first, began := random.IntN(keys), time.Now()
				must(concurrency.NewSTM(client, func(tx concurrency.STM) error {
					attempts.Add(1)
					for offset := range width {
						key := fmt.Sprintf("%s/%d", name, (first+offset)%keys)
						tx.Put(key, strconv.Itoa(must(strconv.Atoi("0"+tx.Get(key)))+1))
					}
					return nil
				}))
				slowest[writer] = max(slowest[writer], time.Since(began).Seconds())
			}
		})
	}
	group.Wait()
	return fmt.Sprintf("seconds=%f attempts=%d slowest=%f", time.Since(start).Seconds(), attempts.Load(), slices.Max(slowest))
}

func main() {
	client := must(clientv3.New(clientv3.Config{Endpoints: strings.Split(os.Args[1], ",")}))
	session := must(concurrency.NewSession(client))
	name := os.Args[2]
	lock := recipe.NewRWMutex(session, name)
	barrier := recipe.NewBarrier(client, name)
	double := recipe.NewDoubleBarrier(session, name, 2)
	queue := recipe.NewQueue(client, name+"/items")
	calls := map[string]func() error{
		"read": lock.RLock, "write": lock.Lock, "unlock": lock.Unlock,
		"hold": barrier.Hold, "release": barrier.Release, "wait": barrier.Wait,
		"enter": double.Enter, "leave": double.Leave,
	}
	fmt.Println("ready")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		call, argument, _ := strings.Cut(lines.Text(), " ")
		result := "ok"
		switch call {
		case "enqueue":
			check(queue.Enqueue(argument))
		case "dequeue":
			result = must(queue.Dequeue())
		case "stm":
			var writers, each, width int
			must(fmt.Sscan(argument, &writers, &each, &width))
			result = increment(client, name, writers, each, width)
		default:
			if err := calls[call](); err != nil {
				result = err.Error()
			}
		}
		fmt.Println(call, result)
	}
}
