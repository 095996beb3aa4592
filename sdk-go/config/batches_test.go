package config

import (
	"errors"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

var oneAtATime = WithRollingRestart(RollingRestart{Percent: 1, Limit: time.Hour})

func TestCF22_TheFirstFailureStopsAReleaseUntilItsRetry(t *testing.T) {
	w := newWorld(t)
	outcomes := make(chan error, 1)
	w.run("config set shop size 1")
	first := w.watch("a", oneAtATime, manualChecks(outcomes))
	w.run("config set shop size 2")
	w.awaitReport("a", phaseChecking, 1)

	// The only slot is taken, so a new reader begins with the previous release.
	second := w.watch("b", oneAtATime, WithOnChange(refuseBadSize))
	w.awaitReport("b", phaseWaiting, 1)
	outcomes <- errors.New("disk is full")
	contains(t, *w.awaitReport("b", phaseStopped, 1).Rejection, "disk is full")
	w.expectStart(second, Fallback, 1)

	first.Retry()
	w.awaitSize(first, 2)
	outcomes <- nil
	w.awaitReport("a", phaseSettled, 2)
	equal(t, second.Current().Size, 1)
	w.run("config retry shop")
	w.awaitSize(second, 2)

	outcomes <- nil
	w.run("config set shop size 3 --wait --min-readers 2")
}

func TestCF22_GoAndTheCommandLineShareTheirBatches(t *testing.T) {
	w := newWorld(t)
	outcomes := make(chan error, 1)
	// Both compute the version from the JSON of the paths.
	w.run("config set shop", "a<b.yaml", "{}")
	w.run("config set shop size 1")
	w.watch("go", oneAtATime, manualChecks(outcomes))
	w.run("config set shop size 2")
	w.awaitReport("go", phaseChecking, 2)

	w.startRustReader()
	w.awaitReport("rust", phaseWaiting, 2)

	outcomes <- errors.New("disk is full")
	contains(t, *w.awaitReport("rust", phaseStopped, 2).Rejection, "disk is full")
	outcomes <- nil
	w.run("config set shop size 3 --wait --min-readers 2")
}

func TestCF26_TheStateKeyRecordsThatAHealthCheckHasBegun(t *testing.T) {
	w := newWorld(t)
	outcomes := make(chan error, 1)
	w.run("config set shop size 1")
	reader := w.watch("a", oneAtATime, manualChecks(outcomes))

	w.run("config set shop size 2")
	w.awaitSize(reader, 2)
	contains(t, w.run("get config/shop/head.state"), `"needs_check":true`)

	outcomes <- nil
	w.eventually("a stable release", func() bool { return w.run("get config/shop/head.state") == "" })
}

func TestCF26_ADeploymentKeepsWhatTheFleetRunsAndTheFleetClearsAFailure(t *testing.T) {
	w := newWorld(t)
	outcomes := make(chan error, 1)
	w.run("config set shop size 1")
	w.watch("a")
	flaky := w.watch("b", manualChecks(outcomes))
	w.run("config set shop size 1 --wait")

	w.run("config set shop size 2")
	w.awaitReport("a", phaseSettled, 2)
	outcomes <- errors.New("a hiccup")
	w.eventually("the failure", func() bool { return strings.Contains(w.run("get config/shop/head.state"), "hiccup") })
	flaky.Close()

	w.expectStart(w.watch("b"), Live, 2)
	w.eventually("a stable release", func() bool { return w.run("get config/shop/head.state") == "" })
}

func TestCF4_AStartThatFailsWithTheStableReleaseTriesTheOneBefore(t *testing.T) {
	w := newWorld(t)
	w.watch("sidecar")
	w.run("config set shop size 1 --wait")
	w.run("config set shop size 2 --wait")

	outcomes := make(chan error, 1)
	outcomes <- errors.New("no such pool")
	equal(t, w.watch("a", manualChecks(outcomes)).Current().Size, 1)
	contains(t, w.logged(), "the previous stable release")
}

func TestCF26_AForgedStateKeyDoesNotBringBackAnOlderRelease(t *testing.T) {
	w := newWorld(t)
	w.run("config set shop size 1")
	w.watch("a")
	w.run("config set shop size 2 --wait")

	w.run("put config/shop/head.state", `{"failure":{"reader":"eve"}}`)
	w.expectStart(w.watch("b"), Live, 2)
}

func TestCF26_AFailedPlainPutStopsTheCommandLineToo(t *testing.T) {
	w := newWorld(t)
	outcomes := make(chan error, 1)
	cache := t.TempDir()
	w.run("config set shop size 1")
	w.watch("go", oneAtATime, WithCacheDir(cache), manualChecks(outcomes))

	outcomes <- errors.New("disk is full")
	w.run("put config/shop/items/size 2")
	w.eventually("the failure", func() bool { return w.run("get config/shop/head.state") != "" })

	w.startRustReader("--cache-dir", cache)
	contains(t, *w.awaitReport("rust", phaseStopped, 1).Rejection, "disk is full")
}

// reportAt returns the report of a reader whose slot takes at most a second.
func reportAt(revision, reader int, step phase) *mvccpb.KeyValue {
	id := strconv.Itoa(reader)
	entry := report{identity: identity{id, map[string]string{}}, Phase: step, Version: "v", Restart: &batchTerms{1, 1000}}
	entry.Revision = int64(revision - 1)
	return &mvccpb.KeyValue{Key: []byte(id), Value: encode(entry), Lease: 1, ModRevision: int64(revision)}
}

func TestCF22_ReadersThatLagInAnyWayKeepToTheirShareAndAllGetASlot(t *testing.T) {
	type simulated struct {
		queue    *batchQueue
		phase    phase
		position int
		seen     int
		isDone   bool
	}
	const steps = 3000

	for seed := range uint64(50) {
		random := rand.New(rand.NewPCG(seed, 0))
		readers := make([]simulated, 1+random.IntN(9))
		percent := 1 + random.IntN(allPercent)
		var log []*mvccpb.KeyValue
		enter := func(index int, step phase) {
			log = append(log, reportAt(len(log)+1, index, step))
			readers[index].phase = step
			readers[index].position = len(log)
		}
		for index := range readers {
			readers[index].queue = newBatchQueue()
			enter(index, phaseSettled)
		}

		var checking, done int
		for range steps {
			index := random.IntN(len(readers))
			switch r := &readers[index]; {
			case r.isDone:
			case r.seen < len(log) && random.IntN(4) > 0:
				r.queue.put(log[r.seen])
				r.seen++
			case r.phase == phaseSettled:
				enter(index, phaseWaiting)
			case r.phase == phaseChecking:
				enter(index, phaseSettled)
				r.isDone = true
				checking--
				done++
			case r.seen < r.position:
			case r.queue.hasSlot(int64(r.position), percent, time.Unix(1, 0)):
				enter(index, phaseChecking)
				checking++
			}
			if checking > 1 && checking*allPercent > len(readers)*percent {
				t.Fatalf("batch is too large seed=%d", seed)
			}
		}
		equal(t, done, len(readers))
	}
}

func TestCF22_AVanishedReaderKeepsItsSlotUntilItsLimit(t *testing.T) {
	start := time.Unix(1, 0)
	queue := newBatchQueue()
	queue.put(reportAt(1, 0, phaseChecking))
	queue.put(reportAt(2, 1, phaseWaiting))
	queue.remove("0")

	equal(t, queue.hasSlot(2, 1, start), false)
	equal(t, queue.hasSlot(2, 1, start.Add(time.Second-1)), false)
	deadline := queue.nextDeadline(start)
	equal(t, deadline.Sub(start).Round(time.Second), time.Second)
	equal(t, queue.hasSlot(2, 1, deadline), true)
}
