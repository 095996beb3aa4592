package servicetest

import (
	"context"
	"errors"
	"testing"
	"time"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/config"
	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

func TestC23_AVariableReplacesTheDrainTime(t *testing.T) {
	t.Setenv("FOLKMOOT_DRAIN_SECONDS", "0")
	f := newSerialFixture(t)
	registration := f.register("a", "h:1")

	f.ok(registration.Drain(f.ctx, time.Hour))
	f.await("the drain", func() bool { return f.resolve()[0].Health == registry.Draining })
}

func TestC24_APassiveProcessReadsAndWritesNothing(t *testing.T) {
	f := newSerialFixture(t)
	f.register("shared", "h:1")
	revision := func() int64 {
		response, err := store.Of(f.client).Get(f.ctx, "any")
		f.ok(err)
		return response.Header.Revision
	}
	_, err := f.client.KV().Put(f.ctx, "config/shop/items/size", "1")
	f.ok(err)
	before := revision()

	t.Setenv("FOLKMOOT_PASSIVE", "1")
	laptop := f.connect()
	services := registry.New(laptop, namespace)
	reader, err := config.Watch[struct{ Size int }](f.ctx, laptop, "shop")
	f.ok(err)
	defer reader.Close()
	f.equal(reader.Current().Size, 1)
	registration, err := services.Register(f.ctx, service, "h:2")
	f.ok(err)
	instances, err := services.Resolve(f.ctx, service)
	f.ok(err)
	f.equal(len(instances), 1)

	// A call that is not passive writes its key within this time.
	briefly, cancel := context.WithTimeout(f.ctx, 200*time.Millisecond)
	defer cancel()
	hasRun := errors.New("the work has run")
	ends := make(chan error)
	go func() {
		ends <- laptop.Lead(briefly, "leader", func(context.Context, *folkmoot.Leadership) error { return hasRun })
	}()
	go func() {
		ends <- laptop.Every(briefly, "job", "1s", func(context.Context, *folkmoot.Tick) error { return hasRun })
	}()
	go func() {
		ends <- laptop.Shards(briefly, "shards", 1, func(context.Context, *folkmoot.Partition) error { return hasRun })
	}()
	for range 3 {
		f.failsWith(<-ends, folkmoot.ErrDeadlineExceeded)
	}

	f.ok(registration.Drain(f.ctx, time.Hour))
	f.ok(registration.Deregister(f.ctx))
	f.equal(revision(), before)
}
