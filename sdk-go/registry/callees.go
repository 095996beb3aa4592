package registry

import (
	"maps"
	"slices"
	"sync"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	// calleesMax leaves room for a process that works in several environments, or has several clients.
	calleesMax = 4 * callsMax
	// unknownCluster is the cluster id of a client that has started from its cache.
	unknownCluster = 0
)

// serviceName is a service in a registry namespace.
type serviceName struct{ namespace, name string }

// callee is a service that a client has followed.
type callee struct {
	serviceName
	clusterID uint64
	// keyPrefix begins with the prefix of the environment.
	keyPrefix string
}

// calleeTable has the services that this process calls, which its registrations add to their records.
//
// A subscription or a balancer counts for the registrations of its own client. While the process has registered only one
// service, those of its other clients count too.
type calleeTable struct {
	mutex sync.Mutex
	// followers has the client that has last followed each callee, and those that are still open.
	followers  map[callee][]*store.Store
	registered map[serviceName]int
	// changed is closed and replaced for each new callee.
	changed chan struct{}
}

var callees = calleeTable{
	followers:  map[callee][]*store.Store{},
	registered: map[serviceName]int{},
	changed:    make(chan struct{}),
}

// note records that a client has begun to follow a service.
func (t *calleeTable) note(client *store.Store, service serviceName) {
	called := callee{service, client.ClusterID(), client.Namespace()}
	t.mutex.Lock()
	defer t.mutex.Unlock()

	clients, isKnown := t.followers[called]
	if slices.ContainsFunc(clients, client.IsSameClient) || (!isKnown && len(t.followers) >= calleesMax) {
		return
	}
	isClosed := func(other *store.Store) bool { return other.Context().Err() != nil }
	t.followers[called] = append(slices.DeleteFunc(clients, isClosed), client)
	close(t.changed)
	t.changed = make(chan struct{})
}

// register counts a registration of this process until end is called.
func (t *calleeTable) register(service serviceName) (end func()) {
	count := func(step int) {
		t.mutex.Lock()
		defer t.mutex.Unlock()
		t.registered[service] += step
		maps.DeleteFunc(t.registered, func(_ serviceName, registrations int) bool { return registrations == 0 })
	}
	count(1)
	return func() { count(-1) }
}

// of returns the names for the record of a client's registration, and a channel that is closed when there may be more.
func (t *calleeTable) of(client *store.Store, caller serviceName) (names []string, changed <-chan struct{}) {
	clusters := []uint64{client.ClusterID(), unknownCluster}
	t.mutex.Lock()
	defer t.mutex.Unlock()

	for called, clients := range t.followers {
		isOwn := len(t.registered) == 1 || slices.ContainsFunc(clients, client.IsSameClient)
		isInSight := slices.Contains(clusters, called.clusterID) && called.keyPrefix == client.Namespace()
		switch {
		case !isOwn || !isInSight || called.serviceName == caller:
		case called.namespace == caller.namespace:
			names = append(names, called.name)
		default:
			names = append(names, called.namespace+"/"+called.name)
		}
	}
	return names, t.changed
}

// union returns the names of both lists, sorted and without repeats.
func union(one, other []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(one, other))))
}
