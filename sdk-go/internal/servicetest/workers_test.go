package servicetest

import (
	"errors"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

// inParallel runs an action count times at once.
func (f *fixture) inParallel(count int, action func(index int) error) {
	f.Helper()
	errs := make([]error, count)
	var running sync.WaitGroup
	for index := range count {
		running.Go(func() { errs[index] = action(index) })
	}
	running.Wait()
	f.ok(errors.Join(errs...))
}

func TestR19_CallersSeeNoChangeWhileAllWorkersAreReplaced(t *testing.T) {
	const count = 8
	f := newFixture(t)
	subscription := f.subscribe()
	workers := make([]*registry.Registration, count)
	start := func(index int) (err error) {
		workers[index], err = f.services.Register(f.ctx, service, "h:1")
		return err
	}

	f.inParallel(count, start)
	f.inParallel(count, func(index int) error {
		old := workers[index]
		return errors.Join(start(index), old.Drain(f.ctx, pollInterval), old.Fail(f.ctx, "crashed"))
	})
	// On a busy machine, a worker may run out of time to leave. It then goes with its lease.
	f.await("the end of the old workers", func() bool {
		return strings.Count(string(f.record(workers[0].ID()).GetValue()), "@") == count
	})
	f.inParallel(count, func(index int) error { return workers[index].Deregister(f.ctx) })

	f.await("the end of the instance", func() bool { return f.count(keyPrefix) == 0 })
	f.register("next", "h:2")
	f.equal(len(f.next(subscription).Added), 1)
	f.equal(len(f.next(subscription).Removed), 1)
	f.equal(f.next(subscription).Added[0].ID, "next")
}

func TestR19_AKilledWorkerIsRemovedBeforeItIsReaped(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux shows zombies")
	}
	f := newFixture(t)
	f.register("a", "h:1", registry.WithHealth(registry.Starting))
	// Its lease outlasts the test.
	child := f.startChild("a", "FOLKMOOT_BIND_LEASES=none")
	f.Cleanup(func() { child.Wait() })
	f.awaitReason("")

	f.ok(child.Process.Kill())
	f.awaitReason("not ready yet")
}

func TestR19_TheRecordOutlivesItsHolderWhileTheStoreIsFull(t *testing.T) {
	const ttl = 6 * time.Second
	f := newFixture(t)
	f.register("a", "h:1", registry.WithTTL(ttl/2))
	holder := f.register("a", "h:1", registry.WithTTL(ttl))
	before := f.record("a")

	awaitTTL, freeSpace := f.fillStore(ttl)
	f.ok(holder.Deregister(f.ctx))
	awaitTTL()
	f.equal(f.count(keyPrefix), 1)

	freeSpace()
	f.await("the takeover", func() bool { return f.record("a").GetLease() != before.Lease })
	f.equal(f.creations(), []int64{before.CreateRevision})
}

func TestR19_AnEditLastsUntilAWorkerDeclaresOtherLabels(t *testing.T) {
	f := newFixture(t)
	f.register("a", "h:1")
	f.edit("a", `"weight":100`, `"weight":7`)

	f.register("a", "h:1")
	f.equal(f.resolve()[0].Weight, uint32(7))

	f.register("a", "h:1", registry.WithWeight(50))
	f.equal(f.resolve()[0].Weight, uint32(50))
}

func TestR1_R20_IDsAndDrainsDoNotDependOnTheStartOrder(t *testing.T) {
	f := newFixture(t)
	name := f.client.InstanceID()
	drained := f.register("", "h:1")
	serving := f.register("", "h:2")
	f.edit(drained.ID(), `"UP"`, `"DRAINING"`)
	f.await("the note", func() bool { return f.count(".folkmoot/recipes/"+keyPrefix) == 1 })

	f.ok(errors.Join(drained.Deregister(f.ctx), serving.Deregister(f.ctx)))
	f.equal(f.register("", "h:2").ID(), name+"-2")
	f.equal(f.register("", "h:1").ID(), name+"-1")

	f.equal(f.resolve()[0].Health, registry.Draining)
	f.equal(f.resolve()[1].Health, registry.Up)
}

func TestR1_AGeneratedIDCanBeTakenOver(t *testing.T) {
	f := newFixture(t)
	old := f.register("", "old:1")

	_, err := f.services.Register(f.ctx, service, "new:1")
	f.failsWith(err, folkmoot.ErrAlreadyRegistered)
	f.equal(f.register("", "new:1", registry.WithOnConflict(registry.Takeover)).ID(), old.ID())
}
