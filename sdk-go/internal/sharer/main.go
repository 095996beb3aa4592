// Command sharer takes part in elections, jobs and groups, for testing/e2e/recipes/test_sharing.py.
//
//	sharer [-sets N] [-pause TIME] [-mode MODE] [-locks] ENDPOINTS NAME
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"math"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
)

const (
	ttlSeconds  = 5
	partitions  = 4
	stepsPerRun = 5
)

var (
	sets  = flag.Int("sets", 1, "number of elections, jobs and groups")
	pause = flag.Duration("pause", 100*time.Millisecond, "time between two steps of the work")
	mode  = flag.String("mode", "sound", "sound; a deliberate bug: deaf, unfenced; or a control: etcd-once, etcd-loop")
	locks = flag.Bool("locks", false, "also take turns at a lock")
)

// sharer holds both clients. Only the bug "unfenced" and the controls use etcd's.
type sharer struct {
	name   string
	client *folkmoot.Client
	etcd   *clientv3.Client
}

func main() {
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()

	endpoints := flag.Arg(0)
	client, err := folkmoot.Connect(ctx, folkmoot.WithEndpoints(endpoints))
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	etcd, err := clientv3.NewFromURLs(strings.Split(endpoints, ","))
	if err != nil {
		log.Fatal(err)
	}
	defer etcd.Close()

	s := sharer{name: flag.Arg(1), client: client, etcd: etcd}
	recipes := []func(context.Context, int) error{s.lead, s.runJob, s.ownPartitions}
	if *locks {
		recipes = append(recipes, s.takeLocks)
	}
	if strings.HasPrefix(*mode, "etcd-") {
		recipes = []func(context.Context, int) error{s.control}
	}

	var running sync.WaitGroup
	for set := range *sets {
		for _, recipe := range recipes {
			running.Go(func() {
				if err := recipe(ctx, set); ctx.Err() == nil {
					log.Fatalf("recipe has ended: %v", err)
				}
			})
		}
	}
	running.Wait()
}

func (s sharer) lead(ctx context.Context, set int) error {
	subject := fmt.Sprintf("%d/election", set)
	return s.client.Lead(ctx, "test/"+subject, func(ctx context.Context, leadership *folkmoot.Leadership) error {
		return s.work(ctx, leadership.Fence, subject, math.MaxInt)
	}, folkmoot.WithTTL(ttlSeconds*time.Second))
}

func (s sharer) runJob(ctx context.Context, set int) error {
	subject := fmt.Sprintf("%d/job", set)
	return s.client.Every(ctx, "test/"+subject, "200ms", func(ctx context.Context, tick *folkmoot.Tick) error {
		return s.work(ctx, tick.Fence, subject+"/runner", stepsPerRun)
	}, folkmoot.WithTTL(ttlSeconds*time.Second))
}

func (s sharer) ownPartitions(ctx context.Context, set int) error {
	subject := fmt.Sprintf("%d/group", set)
	return s.client.Shards(ctx, "test/"+subject, partitions, func(ctx context.Context, partition *folkmoot.Partition) error {
		return s.work(ctx, partition.Fence, fmt.Sprintf("%s/partitions/%d", subject, partition.Index), math.MaxInt)
	}, folkmoot.WithTTL(ttlSeconds*time.Second))
}

func (s sharer) takeLocks(ctx context.Context, set int) error {
	subject := fmt.Sprintf("%d/lock", set)
	for ctx.Err() == nil {
		// Each call makes a first attempt, which a missing role fails.
		_ = s.client.WithLock(ctx, "test/"+subject, func(ctx context.Context, guard *folkmoot.Guard) error {
			return s.work(ctx, guard.Fence, subject, stepsPerRun)
		}, folkmoot.WithTTL(ttlSeconds*time.Second))
		time.Sleep(*pause)
	}
	return nil
}

// work reports each step, and writes under the fence. With a bug, it takes one more step after a loss.
func (s sharer) work(ctx context.Context, fence *folkmoot.Fence, subject string, steps int) error {
	token := fence.Token().Revision
	put := clientv3.OpPut("test/work/"+subject, fmt.Sprint(token, " ", s.name))
	defer func() {
		if *mode == "sound" || fence.Check() == nil {
			return
		}
		report(subject, token, time.Now())
		if *mode == "unfenced" {
			_, _ = s.etcd.Do(context.Background(), put)
		} else {
			_, _ = fence.Txn(context.Background()).Then(put).Commit()
		}
	}()

	for range steps {
		// The time is read first, so a pause before the output cannot make a valid step look late.
		now := time.Now()
		if err := fence.Check(); err != nil {
			return err
		}
		report(subject, token, now)
		if _, err := fence.Txn(ctx).Then(put).Commit(); err != nil {
			return err
		}
		time.Sleep(*pause)
	}
	return nil
}

func report(subject string, token int64, now time.Time) {
	fmt.Println("step", subject, token, now.UnixMilli())
}

// control campaigns with etcd's recipe: in one session, or in a loop that opens a new one after each loss.
func (s sharer) control(ctx context.Context, set int) error {
	for ctx.Err() == nil {
		log.Print(s.leadWithEtcd(ctx, fmt.Sprintf("%d/election", set)))
		if *mode == "etcd-once" {
			<-ctx.Done()
		}
		time.Sleep(*pause)
	}
	return nil
}

func (s sharer) leadWithEtcd(ctx context.Context, subject string) error {
	session, err := concurrency.NewSession(s.etcd, concurrency.WithTTL(ttlSeconds))
	if err != nil {
		return err
	}
	defer session.Close()

	election := concurrency.NewElection(session, *mode+"/"+subject)
	if err := election.Campaign(ctx, s.name); err != nil {
		return err
	}
	if session.Ctx().Err() != nil {
		fmt.Println("won without a session")
	}
	for session.Ctx().Err() == nil && ctx.Err() == nil {
		report(subject, election.Rev(), time.Now())
		time.Sleep(*pause)
	}
	return concurrency.ErrSessionExpired
}
