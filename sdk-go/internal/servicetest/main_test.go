// Package servicetest tests the packages registry, grpcresolver and httptransport with a real store and real servers.
package servicetest

import (
	"context"
	"errors"
	"flag"
	"log/slog"
	"os"
	"reflect"
	"testing"
	"time"

	"go.uber.org/goleak"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/folkmoottest"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

const (
	namespace = "prod"
	service   = "greeter"
	keyPrefix = "services/prod/greeter/"

	patience     = time.Minute
	pollInterval = 10 * time.Millisecond
)

var isNightly = os.Getenv("FOLKMOOT_NIGHTLY") == "1"

func TestMain(m *testing.M) {
	if os.Getenv(childVariable) != "" {
		runChild()
		return
	}
	// The tests mostly wait, so more of them can run than there are cores.
	flag.Set("test.parallel", "8")
	goleak.VerifyTestMain(m)
}

// fixture is a store with one client.
type fixture struct {
	*testing.T
	ctx      context.Context
	store    *folkmoottest.Store
	client   *folkmoot.Client
	services registry.Registry
}

func newFixture(t *testing.T) *fixture {
	t.Parallel()
	return newSerialFixture(t)
}

func newSerialFixture(t *testing.T) *fixture {
	f := &fixture{T: t, ctx: t.Context(), store: folkmoottest.New(t)}
	f.client = f.connect()
	f.services = registry.New(f.client, namespace)
	return f
}

func (f *fixture) connect(options ...folkmoot.Option) *folkmoot.Client {
	options = append(options, folkmoot.WithEndpoints(f.store.Endpoint()), folkmoot.WithLogger(slog.New(slog.DiscardHandler)))
	client, err := folkmoot.Connect(f.ctx, options...)
	f.ok(err)
	f.Cleanup(func() { client.Close() })
	return client
}

func (f *fixture) register(id, addr string, options ...registry.Option) *registry.Registration {
	f.Helper()
	registration, err := f.services.Register(f.ctx, service, addr, append(options, registry.WithID(id))...)
	f.ok(err)
	return registration
}

func (f *fixture) resolve() []registry.Instance {
	f.Helper()
	instances, err := f.services.Resolve(f.ctx, service)
	f.ok(err)
	return instances
}

func (f *fixture) ok(err error) {
	f.Helper()
	f.failsWith(err, nil)
}

func (f *fixture) failsWith(err, want error) {
	f.Helper()
	if !errors.Is(err, want) {
		f.Fatalf("got the error %v, want %v", err, want)
	}
}

func (f *fixture) equal(got, want any) {
	f.Helper()
	if !reflect.DeepEqual(got, want) {
		f.Fatalf("got %+v, want %+v", got, want)
	}
}

func (f *fixture) await(what string, hasHappened func() bool) {
	f.Helper()
	for begun := time.Now(); !hasHappened(); time.Sleep(pollInterval) {
		if time.Since(begun) > patience {
			f.Fatal("timed out while waiting for", what)
		}
	}
}
