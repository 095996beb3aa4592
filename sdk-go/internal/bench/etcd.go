// The peer: the same workloads with the recipes of etcd's own client.

package main

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
)

func withEtcd(endpoint string, size int) workloads {
	client := must(clientv3.NewFromURL(endpoint))
	// This opens the connection.
	countKeys(client, service)
	instances := must(endpoints.NewManager(client, service))

	return workloads{
		"lock_queue": func() time.Duration {
			return handOver(client, size, func() func() {
				mutex := concurrency.NewMutex(must(concurrency.NewSession(client)), name)
				check(mutex.Lock(ctx))
				return func() { check(mutex.Unlock(ctx)) }
			})
		},
		"election": func() time.Duration {
			return handOver(client, size, func() func() {
				election := concurrency.NewElection(must(concurrency.NewSession(client)), name)
				check(election.Campaign(ctx, ""))
				return func() { check(election.Resign(ctx)) }
			})
		},
		"register": func() time.Duration {
			elapsed := total(size, func(number int) {
				lease := must(concurrency.NewSession(client)).Lease()
				must(client.Put(ctx, fmt.Sprint("peer/", number), record, clientv3.WithLease(lease)))
			})
			expect(countKeys(client, "peer/"), size)
			return elapsed
		},
		"subscribe": func() time.Duration {
			return median(func(int) {
				watching, stop := context.WithCancel(ctx)
				defer stop()
				expect(len(<-must(instances.NewWatchChannel(watching))), size)
			})
		},
		"change": func() time.Duration {
			updates := must(instances.NewWatchChannel(ctx))
			<-updates
			return median(func(number int) {
				must(client.Put(ctx, fmt.Sprint(service, "/peer", number), record))
				expect(len(<-updates), 1)
			})
		},
	}
}
