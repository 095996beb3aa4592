package servicetest

import (
	"context"
	"fmt"
	"math"
	"strings"
	"sync/atomic"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

func (f *fixture) dialEtcd(options ...grpc.DialOption) *clientv3.Client {
	etcd, err := clientv3.New(clientv3.Config{Endpoints: []string{f.store.Endpoint()}, DialOptions: options})
	f.ok(err)
	f.Cleanup(func() { etcd.Close() })
	return etcd
}

// letExpire writes the instance "a" and further records, and waits until their lease has run out.
func (f *fixture) letExpire(records map[string]string) {
	const ttlSeconds = 2
	etcd := f.dialEtcd()
	lease, err := etcd.Grant(f.ctx, ttlSeconds)
	f.ok(err)

	puts := []clientv3.Op{clientv3.OpPut(keyPrefix+"a", `{"Addr":"h:1"}`, clientv3.WithLease(lease.ID))}
	for key, value := range records {
		puts = append(puts, clientv3.OpPut(key, value, clientv3.WithLease(lease.ID)))
	}
	_, err = etcd.Txn(f.ctx).Then(puts...).Commit()
	f.ok(err)
	f.await("the expiry", func() bool { return f.record("a") == nil })
}

func TestR18_AServiceWithTooMuchHistoryEmptiesNoOther(t *testing.T) {
	t.Setenv("FOLKMOOT_MAX_VIEW_BYTES", fmt.Sprint(1<<20))
	f := newSerialFixture(t)
	records := map[string]string{}
	for id := range 5 {
		records[fmt.Sprintf("services/%s/busy/%d", namespace, id)] = `{"Addr":"h:2"}` + strings.Repeat(" ", 60<<10)
	}
	f.letExpire(records)

	subscription, err := f.services.SubscribeAll(f.ctx)
	f.ok(err)
	f.equal(len(f.next(subscription).Added), 1)
}

func TestR18_AnOverloadedHistoryIsRetriedButDoesNotStopDiscovery(t *testing.T) {
	f := newFixture(t)
	f.letExpire(nil)

	for _, test := range []struct{ failures, kept int }{{4, 1}, {math.MaxInt, 0}} {
		// The snapshot is one read, and a probe follows each failed attempt.
		var reads atomic.Int64
		intercept := func(ctx context.Context, method string, request, reply any,
			conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption,
		) error {
			if strings.HasSuffix(method, "/Range") {
				reads.Add(1)
			}
			if strings.HasSuffix(method, "/Changes") && int(reads.Load()) <= test.failures {
				return status.Error(codes.ResourceExhausted, "overloaded")
			}
			return invoke(ctx, method, request, reply, conn, options...)
		}
		etcd := f.dialEtcd(grpc.WithChainUnaryInterceptor(intercept))
		client, err := folkmoot.Connect(f.ctx, folkmoot.WithEtcdClient(etcd))
		f.ok(err)
		defer client.Close()

		reads.Store(0)
		subscription, err := registry.New(client, namespace).Subscribe(f.ctx, service)
		f.ok(err)
		f.equal(len(f.next(subscription).Added), test.kept)
	}
}
