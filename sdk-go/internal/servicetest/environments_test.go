package servicetest

import (
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

// in returns the fixture with a client on the same connections in another environment.
func (f *fixture) in(environment string) *fixture {
	other := *f
	var err error
	other.client, err = f.client.InEnvironment(environment)
	f.ok(err)
	other.services = registry.Default(other.client)
	return &other
}

func TestC22_ACallReachesOnlyTheInstancesOfItsEnvironment(t *testing.T) {
	forEachProtocol(t, func(f *fixture, p protocol) {
		for _, environment := range []string{"prod", "", "prod-2"} {
			own := f.in(environment)
			// The instance must arrive through the watch, whose stream all environments share.
			call := p.dial(own, registry.RoundRobin)
			_, err := call(f.ctx)
			f.equal(err != nil && strings.Contains(err.Error(), "no instance available"), true)
			f.equal(strings.Contains(err.Error(), `environment="`+environment+`"`), environment != "")

			own.start(p, "a", respond("in "+environment))
			f.await("a response", func() bool {
				text, _ := call(f.ctx)
				return text == "in "+environment
			})
			f.equal(len(own.resolve()), 1)
		}
	})
}

func TestC22_EachEnvironmentHasItsOwnLocksOnSharedConnections(t *testing.T) {
	f := newFixture(t)
	// A series of locks leaves spare leases, whose sessions know their environment.
	for range 3 {
		var guards []*folkmoot.Guard
		for _, environment := range []string{"", "prod", "staging"} {
			guard, err := f.in(environment).client.TryLock(f.ctx, "import")
			f.ok(err)
			guards = append(guards, guard)
		}
		for _, guard := range guards {
			_, err := guard.Unlock(f.ctx)
			f.ok(err)
		}
	}
}

func TestC22_TheEnvironmentComesFromTheOptionOrTheVariableAndPrecedesTheKeyPrefix(t *testing.T) {
	f := newSerialFixture(t)
	t.Setenv("FOLKMOOT_ENVIRONMENT", "prod")
	etcd, err := clientv3.New(clientv3.Config{Endpoints: []string{f.store.Endpoint()}})
	f.ok(err)
	defer etcd.Close()
	throughEtcd, err := folkmoot.Connect(f.ctx, folkmoot.WithEtcdClient(etcd))
	f.ok(err)
	defer throughEtcd.Close()
	team := f.connect(folkmoot.WithNamespace("team/"))
	teamInStaging, err := team.InEnvironment("staging")
	f.ok(err)

	for stored, client := range map[string]*folkmoot.Client{
		".folkmoot/environments/prod/k":         throughEtcd,
		".folkmoot/environments/prod/team/k":    team,
		".folkmoot/environments/staging/team/k": teamInStaging,
		".folkmoot/environments/test/k":         f.connect(folkmoot.WithEnvironment("test")),
		"k":                                     f.connect(folkmoot.WithEnvironment("")),
	} {
		_, err := client.KV().Put(f.ctx, "k", stored)
		f.ok(err)
		response, err := etcd.Get(f.ctx, stored)
		f.ok(err)
		f.equal(string(response.Kvs[0].Value), stored)
	}
	f.equal([]string{f.client.Environment(), team.Environment(), teamInStaging.Environment()}, []string{"", "prod", "staging"})
}

func TestC22_AnInvalidEnvironmentIsRefusedWithTheRule(t *testing.T) {
	f := newSerialFixture(t)
	for _, name := range []string{"Prod", "a/b", "..", "-a", "prod ", "prod\n", "pröd", "\xff", strings.Repeat("a", 64)} {
		t.Setenv("FOLKMOOT_ENVIRONMENT", name)
		endpoints := folkmoot.WithEndpoints(f.store.Endpoint())
		_, ofVariable := folkmoot.Connect(f.ctx, endpoints)
		_, ofOption := folkmoot.Connect(f.ctx, endpoints, folkmoot.WithEnvironment(name))
		_, ofCall := f.client.InEnvironment(name)

		for _, err := range []error{ofVariable, ofOption, ofCall} {
			f.failsWith(err, folkmoot.ErrInvalidArgument)
			f.equal(strings.Contains(err.Error(), "lowercase letters"), true)
			f.equal(strings.Contains(err.Error(), "FOLKMOOT_ENVIRONMENT"), err == ofVariable)
		}
	}
	f.equal(f.in(strings.Repeat("a", 63)).in("pr-12.eu_1").client.Environment(), "pr-12.eu_1")
}
