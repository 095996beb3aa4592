package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/time/rate"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
)

const (
	// The load writes this many revisions before the first fault, and again after the last one. etcd requires a rate
	// instead, which a busy machine would miss.
	calmRevisions = 50
	// Shortest time of the load after the faults. gRPC waits a second before it connects to a restarted member again.
	recoveryTime = time.Second
	// Limit against hangs, for each step.
	stepTimeout    = time.Minute
	attemptTimeout = 2 * time.Second
	retryPause     = 50 * time.Millisecond

	// The keys of etcd's own runs.
	keyCount  = 10
	keyPrefix = "key"
	lastKey   = "tombstone"
)

// load is etcd's traffic, and one watch of all keys on each member.
//
// It combines etcd's loops as traffic.SimulateTraffic does, which can run only inside a test.
type load struct {
	endpoints []string
	// probe reads only the status, so that the history lacks none of its requests.
	probe *clientv3.Client

	clients *client.ClientSet
	loops   sync.WaitGroup
	stop    chan struct{}

	watchers     *client.ClientSet
	lastRevision chan int64
	watchesEnded chan error
}

// startLoad starts all clients, and waits until their writes succeed.
func startLoad(logger *zap.Logger, w workload, endpoints []string) (*load, error) {
	ctx := context.Background()
	probe, err := clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
	if err != nil {
		return nil, err
	}
	ids := identity.NewIDProvider()
	baseTime := time.Now()
	l := &load{
		endpoints:    endpoints,
		probe:        probe,
		clients:      client.NewSet(ids, baseTime),
		stop:         make(chan struct{}),
		watchers:     client.NewSet(ids, baseTime),
		lastRevision: make(chan int64, 1),
		watchesEnded: make(chan error, 1),
	}
	if err := traffic.CheckEmptyDatabaseAtStart(ctx, logger, endpoints, l.clients); err != nil {
		return nil, err
	}

	go func() {
		l.watchesEnded <- client.CollectClusterWatchEvents(ctx, client.CollectClusterWatchEventsParam{
			Lg:              logger,
			Endpoints:       endpoints,
			MaxRevisionChan: l.lastRevision,
			ClientSet:       l.watchers,
		})
	}()
	if err := l.startLoops(ctx, logger, w); err != nil {
		return nil, err
	}
	return l, l.awaitWrites()
}

func (l *load) startLoops(ctx context.Context, logger *zap.Logger, w workload) error {
	limiter := rate.NewLimiter(rate.Limit(w.rate.MaximalQPS), w.rate.BurstableQPS)
	keys := traffic.NewKeyStore(keyCount, keyPrefix)
	objects := traffic.NewKubernetesStorage()

	requests := traffic.RunTrafficLoopParam{
		QPSLimiter:                         limiter,
		IDs:                                l.clients.IdentityProvider(),
		LeaseIDStorage:                     identity.NewLeaseIDStorage(),
		NonUniqueRequestConcurrencyLimiter: traffic.NewConcurrencyLimiter(w.rate.MaxNonUniqueRequestConcurrency),
		KeyStore:                           keys,
		Storage:                            objects,
		Finish:                             l.stop,
	}
	watches := traffic.RunWatchLoopParam{
		Config:     traffic.WatchDefault,
		QPSLimiter: limiter,
		KeyStore:   keys,
		Storage:    objects,
		Finish:     l.stop,
		Logger:     logger,
	}
	compaction := &traffic.CompactionDefault
	compactions := traffic.RunCompactLoopParam{Period: compaction.Period, Finish: l.stop}

	return errors.Join(
		traffic.SimulateKeyValueTraffic(ctx, &l.loops, w.rate, l.endpoints, l.clients, w.traffic, requests),
		traffic.SimulateWatchTraffic(ctx, &l.loops, &watches.Config, l.endpoints, l.clients, w.traffic, watches),
		traffic.SimulateCompactionTraffic(ctx, &l.loops, compaction, l.endpoints, l.clients, w.traffic, compactions),
	)
}

// finish lets the load run on the healed cluster, ends it, and returns the histories of the clients. With an error,
// it returns the histories that are complete.
func (l *load) finish() ([]report.ClientReport, error) {
	time.Sleep(recoveryTime)
	writesErr := l.awaitWrites()
	close(l.stop)
	l.loops.Wait()

	lastWriteErr := l.writeLastKey()
	reports := l.clients.Reports()
	if err := errors.Join(writesErr, lastWriteErr); err != nil {
		return reports, err
	}

	l.lastRevision <- report.OperationsMaxRevision(reports)
	select {
	case err := <-l.watchesEnded:
		return slices.Concat(reports, l.watchers.Reports()), errors.Join(err, l.compareHashes())
	case <-time.After(stepTimeout):
		return reports, errors.New("a watch of all keys did not receive the last write")
	}
}

// awaitWrites waits until the store has advanced by calmRevisions.
func (l *load) awaitWrites() error {
	var goal int64
	return retry("the load makes no progress", func(ctx context.Context) error {
		status, err := l.probe.Status(ctx, l.endpoints[0])
		if err != nil {
			return err
		}
		revision := status.Header.Revision
		if goal == 0 {
			goal = revision + calmRevisions
		}
		if revision < goal {
			return fmt.Errorf("revision=%d goal=%d", revision, goal)
		}
		return nil
	})
}

// writeLastKey ends the history with a successful write. etcd's checks need it to bound the failed requests in time.
func (l *load) writeLastKey() error {
	writer, err := l.clients.NewClient(l.endpoints)
	if err != nil {
		return err
	}
	return retry("the last write failed", func(ctx context.Context) error {
		value := fmt.Sprint(l.clients.IdentityProvider().NewRequestID())
		_, err := writer.Put(ctx, lastKey, value)
		return err
	})
}

// member gives etcd's comparison of hashes the only property of a process that it uses.
type member struct {
	e2e.EtcdProcess
	endpoint string
}

func (m member) EndpointsGRPC() []string {
	return []string{m.endpoint}
}

// compareHashes checks that all members report the same HashKV.
func (l *load) compareHashes() error {
	var cluster e2e.EtcdProcessCluster
	for _, endpoint := range l.endpoints {
		cluster.Procs = append(cluster.Procs, member{endpoint: endpoint})
	}
	// A request that has timed out may still be applied between two calls. A real difference stays.
	return retry("hashes differ", func(ctx context.Context) error {
		return client.CheckEndOfTestHashKV(ctx, &cluster)
	})
}

// retry repeats an attempt until it succeeds, for at most stepTimeout.
func retry(problem string, attempt func(context.Context) error) error {
	deadline := time.Now().Add(stepTimeout)
	for {
		ctx, cancel := context.WithTimeout(context.Background(), attemptTimeout)
		err := attempt(ctx)
		cancel()
		if err == nil {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("%s: %w", problem, err)
		}
		time.Sleep(retryPause)
	}
}
