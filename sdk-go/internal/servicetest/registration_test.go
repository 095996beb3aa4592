package servicetest

import (
	"context"
	"io"
	"log"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

// record returns the key of an instance, or nil.
func (f *fixture) record(id string) *mvccpb.KeyValue {
	response, err := f.client.KV().Get(f.ctx, keyPrefix+id)
	f.ok(err)
	if len(response.Kvs) == 0 {
		return nil
	}
	return response.Kvs[0]
}

// edit replaces a text in a record as an operator does, which removes the lease. It waits for the repair.
func (f *fixture) edit(id, old, replacement string) {
	_, err := f.client.KV().Put(f.ctx, keyPrefix+id, strings.Replace(string(f.record(id).Value), old, replacement, 1))
	f.ok(err)
	f.await("the lease", func() bool { return f.record(id).GetLease() != 0 })
}

func (f *fixture) awaitReason(reason string) {
	f.Helper()
	f.await(reason, func() bool { return f.resolve()[0].Reason == reason })
}

func (f *fixture) subscribe() *registry.Subscription {
	subscription, err := f.services.Subscribe(f.ctx, service)
	f.ok(err)
	f.equal(f.next(subscription).Kind, registry.Snapshot)
	return subscription
}

// next skips the events about the connection.
func (f *fixture) next(subscription *registry.Subscription) registry.Event {
	ctx, cancel := context.WithTimeout(f.ctx, patience)
	defer cancel()
	for {
		event, err := subscription.Next(ctx)
		f.ok(err)
		if event.Kind != registry.Stale && event.Kind != registry.Fresh {
			return event
		}
	}
}

func TestR4_R9_AnOperatorsEditSurvivesChecksAndANewLease(t *testing.T) {
	f := newFixture(t)
	f.register("a", "h:1", registry.WithCheck(func(context.Context) (registry.Health, string) {
		return registry.Down, "no database"
	}))
	f.equal(f.resolve()[0].Reason, "no database")

	f.edit("a", `"weight":100,"health":"DOWN"`, `"weight":7,"health":"DRAINING"`)
	drained := f.resolve()
	f.equal(drained[0].Reason, "drained by an operator")
	f.equal(drained[0].Weight, uint32(7))

	// The end of a lease deletes the record, and must not count as a second deletion.
	_, err := f.client.KV().Delete(f.ctx, keyPrefix+"a")
	f.ok(err)
	f.await("the repair", func() bool { return f.record("a") != nil })
	f.store.LoseSessionOf(keyPrefix + "a")
	f.await("a new lease", func() bool { return f.record("a") != nil })
	f.equal(f.resolve(), drained)

	f.edit("a", "DRAINING", "UP")
	f.equal(f.resolve()[0].Reason, "no database")
}

func TestR16_ANewReasonIsWrittenOnceAMinuteAndIsNoEvent(t *testing.T) {
	f := newFixture(t)
	registration := f.register("a", "h:1", registry.WithHealth(registry.Down))
	subscription := f.subscribe()

	f.ok(registration.SetHealth(registry.Down, "first\nline"))
	f.awaitReason("first line")
	f.ok(registration.SetHealth(registry.Down, "second"))
	// This registration takes several writes, so an early write of the reason would precede its end.
	f.register("b", "h:2")
	f.equal(f.resolve()[0].Reason, "first line")
	f.equal(len(f.next(subscription).Added), 1)

	if isNightly {
		time.Sleep(time.Minute)
		f.awaitReason("second")
	}
}

func TestR17_TheLastRecordIsDownExactlyAfterACrash(t *testing.T) {
	f := newFixture(t)
	subscription := f.subscribe()
	lastHealth := func() registry.Health {
		for {
			if event := f.next(subscription); len(event.Removed) > 0 {
				return event.Removed[0].Health
			}
		}
	}

	f.ok(f.register("a", "h:1").Fail(f.ctx, "crashed"))
	f.equal(lastHealth(), registry.Down)

	f.ok(f.register("a", "h:1", registry.WithHealth(registry.Down)).Deregister(f.ctx))
	f.equal(lastHealth(), registry.Draining)

	paused := f.register("a", "h:1")
	f.edit("a", `"UP"`, `"MAINTENANCE"`)
	f.ok(paused.Fail(f.ctx, "crashed"))
	f.equal(lastHealth(), registry.Maintenance)

	other := f.connect(folkmoot.WithBindLeases(folkmoot.BindNone))
	_, err := registry.New(other, namespace).Register(f.ctx, service, "h:1", registry.WithTTL(time.Hour))
	f.ok(err)
	f.ok(other.Close())
	f.equal(lastHealth(), registry.Up)
}

func TestR11_AnInstanceThatStartsWithoutTheStoreSucceedsItsPredecessor(t *testing.T) {
	f := newFixture(t)
	_, err := f.client.KV().Put(f.ctx, keyPrefix+"a", `{"Addr":"old:1"}`)
	f.ok(err)
	services := registry.New(f.connect(folkmoot.WithLazyConnect(), folkmoot.WithRequestTimeout(time.Second)), namespace)

	f.store.Stop()
	_, err = services.Register(f.ctx, service, "new:1", registry.WithID("a"))
	f.ok(err)
	suffixed, err := services.Register(f.ctx, service, "new:2", registry.WithID("a"), registry.WithOnConflict(registry.Suffix))
	f.ok(err)
	f.store.Start()
	f.await("the suffixed instance", func() bool { return f.count(keyPrefix+suffixed.ID()) == 1 })
	f.equal(f.resolve()[0].Host, "old")

	_, err = f.client.KV().Delete(f.ctx, keyPrefix+"a")
	f.ok(err)
	f.await("the successor", func() bool { return f.record("a") != nil })
}

// count returns the number of keys below a prefix, or -1 during an outage.
func (f *fixture) count(prefix string) int {
	response, err := f.client.KV().Get(f.ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil {
		return -1
	}
	return int(response.Count)
}

func TestACancelledRegistrationLeavesNoRecord(t *testing.T) {
	f := newFixture(t)
	for delay := time.Microsecond; delay < time.Second; delay += delay / 4 {
		ctx, cancel := context.WithTimeout(f.ctx, delay)
		registration, err := f.services.Register(ctx, service, "h:1", registry.WithTTL(time.Hour))
		cancel()
		if err == nil {
			f.ok(registration.Deregister(f.ctx))
		}
	}
	f.await("the removal", func() bool { return f.count(keyPrefix) == 0 })
}

func TestC8_BadInputIsAnInvalidArgument(t *testing.T) {
	f := newFixture(t)
	for _, option := range []registry.Option{
		nil,
		registry.WithCheck(nil),
		registry.WithID("a/b"),
		registry.WithID("a\n"),
		registry.WithID(strings.Repeat("x", 256)),
		registry.WithTTL(-1),
		registry.WithTTL(25 * time.Hour),
		registry.WithHealth("fine"),
		registry.WithOnConflict(9),
		registry.WithPort("p", 0),
		registry.WithZone("\xff"),
		registry.WithTags(make([]string, 257)...),
		registry.WithVersion(strings.Repeat("x", 63<<10)),
	} {
		_, err := f.services.Register(f.ctx, service, "h:1", option)
		f.failsWith(err, folkmoot.ErrInvalidArgument)
	}

	for _, services := range []registry.Registry{{}, registry.New(nil, "n"), registry.New(f.client, "kratos:")} {
		_, err := services.Register(f.ctx, service, "h:1")
		f.failsWith(err, folkmoot.ErrInvalidArgument)
		_, err = services.Balancer(f.ctx, service, registry.P2C)
		f.failsWith(err, folkmoot.ErrInvalidArgument)
	}
}

func TestC8_ANilContextIsAnInvalidArgument(t *testing.T) {
	f := newFixture(t)
	registration := f.register("a", "h:1")
	balancer, err := f.services.Balancer(f.ctx, service, registry.P2C)
	f.ok(err)

	var missing context.Context
	errorOf := func(_ any, err error) error { return err }
	for _, err := range []error{
		errorOf(f.services.Register(missing, service, "h:1")),
		errorOf(f.services.Resolve(missing, service)),
		errorOf(f.services.Subscribe(missing, service)),
		errorOf(f.subscribe().Next(missing)),
		errorOf(balancer.Pick(missing)),
		registration.Drain(missing, time.Second),
		registration.Deregister(missing),
	} {
		f.failsWith(err, folkmoot.ErrInvalidArgument)
	}
}

// childVariable makes the test program register an instance with this id, until its input ends.
const childVariable = "SERVICETEST_INSTANCE"

func runChild() {
	ctx := context.Background()
	client, err := folkmoot.Connect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	id := registry.WithID(os.Getenv(childVariable))
	if _, err := registry.New(client, namespace).Register(ctx, service, "h:1", id, registry.WithTTL(time.Hour)); err != nil {
		log.Fatal(err)
	}
	io.Copy(io.Discard, os.Stdin)
}

func (f *fixture) startChild(id string, variables ...string) *exec.Cmd {
	child := exec.CommandContext(f.ctx, os.Args[0])
	child.Env = append(variables, childVariable+"="+id, "FOLKMOOT_ENDPOINTS="+f.store.Endpoint())
	child.Stderr = os.Stderr
	_, err := child.StdinPipe()
	f.ok(err)
	f.ok(child.Start())
	return child
}

func (f *fixture) registerAndKill(id string, variables ...string) {
	child := f.startChild(id, variables...)
	f.await("the registration", func() bool { return f.record(id) != nil })
	f.ok(child.Process.Kill())
	child.Wait()
}

func TestS13_S14_OnlyAKilledInstanceWithABoundLeaseLeavesBeforeItsTTL(t *testing.T) {
	f := newFixture(t)
	f.register("alive", "h:1", registry.WithTTL(time.Hour))
	alive := f.record("alive").ModRevision
	f.store.Restart()

	f.registerAndKill("unbound", "FOLKMOOT_BIND_LEASES=none")
	f.registerAndKill("bound")
	f.await("the removal", func() bool { return f.record("bound") == nil })
	f.equal(f.record("unbound") != nil, true)
	f.equal(f.record("alive").GetModRevision(), alive)
}

func TestR18_TheLastInstanceGoesAtOnceIfItIsKilled(t *testing.T) {
	f := newFixture(t)
	subscription := f.subscribe()

	f.registerAndKill("a")
	f.await("the removal", func() bool { return f.record("a") == nil })
	f.register("b", "h:2")

	f.equal(len(f.next(subscription).Added), 1)
	removal := f.next(subscription)
	f.equal(len(removal.Removed), 1)
	f.equal(len(removal.Added), 0)
}

func TestR18_AnExpiredInstanceGoesAfterItsTime(t *testing.T) {
	const ttlSeconds = 2
	t.Setenv("FOLKMOOT_KEEP_EXPIRED_SECONDS", "1")
	f := newSerialFixture(t)
	subscription := f.subscribe()
	etcd, err := clientv3.NewFromURL(f.store.Endpoint())
	f.ok(err)
	defer etcd.Close()

	start := time.Now()
	lease, err := etcd.Grant(f.ctx, ttlSeconds)
	f.ok(err)
	_, err = etcd.Put(f.ctx, "services/"+namespace+"/"+service+"/a", `{"Addr":"h:1"}`, clientv3.WithLease(lease.ID))
	f.ok(err)

	f.equal(len(f.next(subscription).Added), 1)
	f.equal(len(f.next(subscription).Removed), 1)
	f.equal(time.Since(start).Round(100*time.Millisecond) >= (ttlSeconds+1)*time.Second, true)
}
