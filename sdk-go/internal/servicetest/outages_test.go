package servicetest

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

const controlTarget = "control"

// network holds back all data of its connections while it is cut. The store runs on, and ends their leases.
type network struct{ isCut atomic.Bool }

func (n *network) wait(ctx context.Context) {
	for n.isCut.Load() && ctx.Err() == nil {
		time.Sleep(10 * pollInterval)
	}
}

func (n *network) dial(ctx context.Context, addr string) (net.Conn, error) {
	n.wait(ctx)
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	open, cancel := context.WithCancel(context.Background())
	return &link{Conn: conn, network: n, open: open, cancel: cancel}, nil
}

type link struct {
	net.Conn
	network *network
	open    context.Context
	cancel  context.CancelFunc
}

func (l *link) Read(buffer []byte) (int, error) {
	count, err := l.Conn.Read(buffer)
	l.network.wait(l.open)
	if l.open.Err() != nil {
		return 0, net.ErrClosed
	}
	return count, err
}

func (l *link) Write(data []byte) (int, error) {
	l.network.wait(l.open)
	return l.Conn.Write(data)
}

func (l *link) Close() error {
	defer l.cancel()
	if l.network.isCut.Load() {
		// No orderly close crosses a partition. It would end a bound lease, and a reset does not (S-14).
		l.Conn.(*net.TCPConn).SetLinger(0)
	}
	return l.Conn.Close()
}

// registerWithNaming is the control: an endpoint of etcd's naming package, on a lease that etcd's client keeps alive.
func (f *fixture) registerWithNaming(way *network, index int, ttl time.Duration) {
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   []string{f.store.Endpoint()},
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(way.dial)},
		Logger:      zap.NewNop(),
	})
	f.ok(err)
	f.Cleanup(func() { client.Close() })

	lease, err := client.Grant(f.ctx, int64(ttl.Seconds()))
	f.ok(err)
	_, err = client.KeepAlive(f.ctx, lease.ID)
	f.ok(err)
	manager, err := endpoints.NewManager(client, controlTarget)
	f.ok(err)
	key := fmt.Sprint(controlTarget, "/", index)
	f.ok(manager.AddEndpoint(f.ctx, key, endpoints.Endpoint{Addr: "h:1"}, clientv3.WithLease(lease.ID)))
}

type outageKind string

const (
	storeStop  outageKind = "stop"
	storePause outageKind = "pause"
	partition  outageKind = "partition"
)

type outage struct {
	kind      outageKind
	length    time.Duration
	ttl       time.Duration
	instances int
}

func TestC14_ServicesAreRegisteredAfterEachOutage(t *testing.T) {
	t.Parallel()
	plan := outage{ttl: 4 * time.Second, instances: 3}
	lengths := []time.Duration{time.Second, 6 * time.Second}
	if isNightly {
		plan = outage{ttl: 15 * time.Second, instances: 10}
		lengths = []time.Duration{time.Second, 7 * time.Second, 14 * time.Second, 20 * time.Second, 5 * time.Minute}
	}

	// The cases mostly wait, so they run together whatever the number of cores.
	var cases sync.WaitGroup
	for _, kind := range []outageKind{storeStop, storePause, partition} {
		for _, length := range lengths {
			c := plan
			c.kind = kind
			c.length = length
			cases.Go(func() { t.Run(fmt.Sprint(kind, "-", length), c.run) })
		}
	}
	cases.Wait()
}

func (o outage) run(t *testing.T) {
	f := newSerialFixture(t)
	way := &network{}
	connect := func() registry.Registry { return registry.New(f.connect(folkmoot.WithDialer(way.dial)), namespace) }
	balancer, err := connect().Balancer(f.ctx, service, registry.RoundRobin)
	f.ok(err)

	var registrations []*registry.Registration
	for index := range o.instances {
		registration, err := connect().Register(f.ctx, service, fmt.Sprint("h:", index+1), registry.WithTTL(o.ttl))
		f.ok(err)
		registrations = append(registrations, registration)
		f.registerWithNaming(way, index, o.ttl)
	}
	created := f.creations()

	switch o.kind {
	case partition:
		way.isCut.Store(true)
		time.Sleep(o.length)
		way.isCut.Store(false)
	case storePause:
		f.store.Pause()
		time.Sleep(o.length)
		f.store.Resume()
	case storeStop:
		f.store.Stop()
		time.Sleep(o.length)
		f.store.Start()
	}
	ended := time.Now()

	// A record may be left from before the outage. A new health proves that the registration and the balancer work.
	for _, registration := range registrations {
		f.ok(registration.SetHealth(registry.Degraded, ""))
	}
	f.await("all instances", func() bool {
		isOld := func(instance registry.Instance) bool { return instance.Health != registry.Degraded }
		return len(slices.DeleteFunc(balancer.Instances(), isOld)) == o.instances
	})
	if o.kind != partition {
		// An outage of the store removes no live instance, not even for a moment.
		defer func() { f.equal(f.creations(), created) }()
	}
	if !isNightly {
		return
	}
	recovery := time.Since(ended).Round(time.Millisecond)

	// A restarted store renews all leases, so a lease without keepalives needs time to show.
	time.Sleep(2 * o.ttl)
	t.Logf("instances=%d registered=%d after=%v registered_with_naming=%d",
		o.instances, f.count(keyPrefix), recovery, f.count(controlTarget))
	f.equal(f.count(keyPrefix), o.instances)
}

// creations returns the revisions at which the records were created.
func (f *fixture) creations() []int64 {
	var revisions []int64
	for _, instance := range f.resolve() {
		revisions = append(revisions, f.record(instance.ID).GetCreateRevision())
	}
	return revisions
}

// fillStore makes the store refuse puts and new leases. awaitTTL returns once ttl has passed on the store's clock.
func (f *fixture) fillStore(ttl time.Duration) (awaitTTL, freeSpace func()) {
	etcd, err := clientv3.New(clientv3.Config{Endpoints: []string{f.store.Endpoint()}, Logger: zap.NewNop()})
	f.ok(err)
	f.Cleanup(func() { etcd.Close() })
	alarm := func(action pb.AlarmRequest_AlarmAction) {
		request := &pb.AlarmRequest{Action: action, MemberID: 1, Alarm: pb.AlarmType_NOSPACE}
		_, err := pb.NewMaintenanceClient(etcd.ActiveConnection()).Alarm(f.ctx, request)
		f.ok(err)
	}

	unrenewed, err := etcd.Grant(f.ctx, int64(ttl.Seconds())+1)
	f.ok(err)
	awaitTTL = func() {
		f.await("the end of the TTL", func() bool {
			remaining, err := etcd.TimeToLive(f.ctx, unrenewed.ID)
			return err == nil && remaining.TTL < 0
		})
	}

	alarm(pb.AlarmRequest_ACTIVATE)
	return awaitTTL, func() { alarm(pb.AlarmRequest_DEACTIVATE) }
}

func TestR2_ARecordKeepsItsOldLeaseWhileTheStoreIsFull(t *testing.T) {
	const ttl = 3 * time.Second
	f := newFixture(t)
	f.register("staying", "h:1", registry.WithTTL(ttl))
	leaving := f.register("leaving", "h:2", registry.WithTTL(ttl))
	before := f.record("staying")

	awaitTTL, freeSpace := f.fillStore(ttl)
	f.store.Stop()
	time.Sleep(ttl)
	f.store.Start()
	awaitTTL()
	f.equal(f.count(keyPrefix), 2)
	f.ok(leaving.Deregister(f.ctx))
	f.equal(f.count(keyPrefix), 1)

	freeSpace()
	f.await("a new lease", func() bool { return f.record("staying").GetLease() != before.Lease })
	f.equal(f.creations(), []int64{before.CreateRevision})
}
