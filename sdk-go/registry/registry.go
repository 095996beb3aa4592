// Package registry registers the instances of services, finds them, and balances calls over them.
//
// An instance stays registered for as long as its process runs: after an outage of any length, it is registered again.
// Callers keep the last known instances while the store is unreachable, and with [Registry.WithCacheDir] also across a
// restart. An instance that calls [Registration.Drain] before it stops causes no failed calls. If all instances of a
// service lose the store and expire, subscriptions and balancers keep them for five minutes, or for
// FOLKMOOT_KEEP_EXPIRED_SECONDS.
//
// A registered instance can be dead: after its machine fails, the record stays until its TTL expires. A [Balancer]
// therefore leaves out instances whose calls fail. The packages grpcresolver and httptransport use one for each call.
//
// An instance has the key services/<namespace>/<service>/<id>, and a value in the format of etcd's naming package.
package registry

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// Registry is the set of services in one namespace. It is safe for concurrent use.
type Registry struct {
	store  *store.Store
	layout layout
	// invalidNamespace is the error of every call, if New has received an invalid name.
	invalidNamespace error
	zone             string
	filters          []Filter
	portName         string
	cacheDir         *string
	cacheMaxAge      *time.Duration
}

// Default returns the registry of the client's environment, which has the namespace "default". It sends no request.
func Default(client *folkmoot.Client) Registry { return New(client, "default") }

// New returns the registry of a namespace, whose name must not be empty or contain a slash. It sends no request.
//
// The read-only namespaces "go-zero:", "kratos-grpc:" and "kratos-http:" contain the instances that those frameworks
// have registered. A key prefix may follow the colon, as in "kratos-grpc:/shop".
func New(client *folkmoot.Client, namespace string) Registry {
	layout, err := layoutOf(namespace)
	return Registry{store: store.Of(client), layout: layout, invalidNamespace: err}
}

// InZone returns a registry whose balancers prefer the instances in the caller's zone.
func (r Registry) InZone(zone string) Registry {
	r.zone = zone
	return r
}

// Matching returns a registry that finds only the instances that pass this filter and all earlier ones.
func (r Registry) Matching(filter Filter) Registry {
	filter.Tags = slices.Clone(filter.Tags)
	filter.Attrs = maps.Clone(filter.Attrs)
	r.filters = append(slices.Clone(r.filters), filter)
	return r
}

// AtPort returns a registry that finds only the instances with this named port (see [WithPort]), and uses it in place of
// their main port. An empty name selects the main port.
func (r Registry) AtPort(name string) Registry {
	r.portName = name
	return r
}

// Resolve returns the present instances of a service, of any health, sorted by id. The read is linearizable.
func (r Registry) Resolve(ctx context.Context, service string) ([]Instance, error) {
	if err := r.checkService(service); err != nil {
		return nil, err
	}
	return r.list(ctx, r.layout.serviceKeys(service))
}

// Services returns the sorted names of the services that have an instance.
func (r Registry) Services(ctx context.Context) ([]string, error) {
	if err := r.check(); err != nil {
		return nil, err
	}
	instances, err := r.list(ctx, r.layout.allKeys())
	if err != nil {
		return nil, err
	}

	names := []string{}
	for _, instance := range instances {
		names = append(names, instance.Service)
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

func (r Registry) list(ctx context.Context, keys store.Keys) ([]Instance, error) {
	records, _, err := r.store.List(ctx, keys, r.layout.selection())
	if err != nil {
		return nil, err
	}

	var instances []Instance
	for _, kv := range records {
		if instance := r.read(kv); instance != nil {
			instances = append(instances, *instance)
		}
	}
	return instances, nil
}

// read returns nil if the record is invalid, fails a filter, or lacks the selected port.
func (r Registry) read(kv *mvccpb.KeyValue) *Instance {
	instance := r.layout.read(kv)
	if instance == nil || slices.ContainsFunc(r.filters, func(f Filter) bool { return !f.accepts(instance) }) {
		return nil
	}

	if r.portName != "" {
		port, hasPort := instance.Ports[r.portName]
		if !hasPort {
			return nil
		}
		instance.Port = port
	}
	return instance
}

func (r Registry) check() error {
	if r.store == nil {
		return store.ErrNoClient
	}
	return r.invalidNamespace
}

func (r Registry) checkService(service string) error {
	return cmp.Or(r.check(), checkSegment("service", service))
}

func invalid(format string, args ...any) error {
	return store.Invalid(format, args...)
}
