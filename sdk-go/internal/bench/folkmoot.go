package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/config"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

func withFolkmoot(endpoint string, size int) workloads {
	client := must(folkmoot.Connect(ctx, folkmoot.WithEndpoints(endpoint)))
	services := registry.Default(client)
	subscribe := func() *registry.Subscription {
		subscription := must(services.Subscribe(ctx, name))
		expect(len(must(subscription.Next(ctx)).Added), size)
		return subscription
	}
	newBalancer := func() *registry.Balancer { return must(services.Balancer(ctx, name, registry.RoundRobin)) }

	return workloads{
		"lock_queue": func() time.Duration {
			return handOver(client.KV(), size, func() func() {
				guard := must(must(client.NewSession(ctx)).Mutex(name).Lock(ctx))
				return func() { must(guard.Unlock(ctx)) }
			})
		},
		"election": func() time.Duration {
			return handOver(client.KV(), size, func() func() {
				leadership := must(must(client.NewSession(ctx)).Election(name).Campaign(ctx, ""))
				return func() { must(leadership.Resign(ctx)) }
			})
		},
		"register": func() time.Duration {
			elapsed := total(size, func(number int) {
				must(services.Register(ctx, name, fmt.Sprint("10.1.0.1:", number+1), registry.WithID(fmt.Sprint(number))))
			})
			expect(len(must(services.Resolve(ctx, name))), size)
			return elapsed
		},
		"subscribe": func() time.Duration { return median(func(int) { subscribe().Close() }) },
		"balancer": func() time.Duration {
			elapsed := median(func(int) {
				balancer := newBalancer()
				must(balancer.Pick(ctx)).Discard()
				balancer.Close()
			})
			expect(len(newBalancer().Instances()), size)
			return elapsed
		},
		"change": func() time.Duration {
			balancer := newBalancer()
			subscription := subscribe()
			return median(func(number int) {
				must(client.KV().Put(ctx, fmt.Sprint(service, "/new", number), record))
				expect(len(must(subscription.Next(ctx)).Added), 1)
				must(balancer.Pick(ctx)).Discard()
			})
		},
		"open_config": func() time.Duration {
			return median(func(int) { expect(len(*must(config.Watch[map[string]any](ctx, client, name)).Current()), size) })
		},
		"jobs": func() time.Duration { return runJobs(client, size) },
	}
}

func runJobs(client *folkmoot.Client, jobs int) time.Duration {
	var mutex sync.Mutex
	starts := map[int64]int{}
	delays := make(chan time.Duration, ticks)
	work := func(_ context.Context, tick *folkmoot.Tick) error {
		mutex.Lock()
		defer mutex.Unlock()
		starts[tick.Time.UnixMilli()]++
		if starts[tick.Time.UnixMilli()] == jobs {
			delays <- time.Since(tick.Time)
		}
		return nil
	}
	for number := range jobs {
		go func() {
			check(client.Every(ctx, fmt.Sprint("jobs/", number), "1s", work, folkmoot.WithMissedTicks(folkmoot.MissedAll)))
		}()
	}

	var times []time.Duration
	for range ticks {
		times = append(times, <-delays)
	}
	return middle(times)
}
