package servicetest

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

// cachedServices returns the registry of a new client, which gives up on the store quickly.
func (f *fixture) cachedServices(dir string) registry.Registry {
	client := f.connect(folkmoot.WithLazyConnect(), folkmoot.WithRequestTimeout(2*time.Second))
	return registry.New(client, namespace).WithCacheDir(dir)
}

func TestR26_ACallerStartsFromItsCacheAndThenFollowsTheStore(t *testing.T) {
	forEachProtocol(t, func(f *fixture, p protocol) {
		dir := f.TempDir()
		old := f.start(p, "old", respond("old"))
		_, err := f.services.WithCacheDir(dir).Balancer(f.ctx, service, registry.RoundRobin)
		f.ok(err)
		// The client is closed before the directory is removed.
		f.Cleanup(func() { f.client.Close() })

		f.store.Pause()
		connected := f.services
		f.services = f.cachedServices(dir)
		call := p.dial(f, registry.RoundRobin)
		text, err := call(f.ctx)
		f.ok(err)
		f.equal(text, "old")

		f.store.Resume()
		f.services = connected
		f.start(p, "new", respond("new"))
		f.ok(old.Deregister(f.ctx))
		f.awaitShares(call, map[string]int{"new": 20})
	})
}

func TestR26_ADamagedCacheIsNamedAndThenReplaced(t *testing.T) {
	f := newFixture(t)
	dir := f.TempDir()
	f.register("one", "h:1")
	subscription, err := f.services.WithCacheDir(dir).Subscribe(f.ctx, service)
	f.ok(err)
	subscription.Close()
	files, _ := filepath.Glob(filepath.Join(dir, "*", "instances@*"))
	f.equal(len(files), 1)
	f.ok(os.WriteFile(files[0], []byte("{"), 0o600))

	f.store.Stop()
	services := f.cachedServices(dir)
	ctx, cancel := context.WithTimeout(f.ctx, 100*time.Millisecond)
	defer cancel()
	_, err = services.Subscribe(ctx, service)
	f.equal(err != nil && strings.Contains(err.Error(), "damaged") && strings.Contains(err.Error(), filepath.Base(files[0])), true)

	balancer, err := services.Balancer(ctx, service, registry.RoundRobin)
	f.ok(err)
	_, err = balancer.Pick(f.ctx)
	f.failsWith(err, folkmoot.ErrUnavailable)

	f.store.Start()
	f.await("the instance", func() bool { return len(balancer.Instances()) == 1 })
	f.await("a new file", func() bool {
		text, _ := os.ReadFile(files[0])
		return strings.Contains(string(text), keyPrefix+"one")
	})
}
