// Package grpcresolver lets gRPC call the instances of a service by its name, as in "folkmoot:///greeter".
// With "folkmoot:///greeter?port=grpc", it calls a named port instead, and skips the instances that don't have it.
//
// The resolver selects its own load balancer, which follows the rules of [registry.Balancer] on health, weights,
// drains, zones and failures. Open calls to a draining instance continue. A connection can be created while the store
// is unreachable, and keeps the last known instances during an outage. With [registry.Registry.WithCacheDir], a new
// connection can make calls then too.
//
// With TLS, the certificate of an instance must cover the name of the service, or the name in grpc.WithAuthority.
package grpcresolver

import (
	"context"
	"encoding/json"
	"errors"
	"net/url"
	"sync"

	"google.golang.org/grpc/attributes"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/serviceconfig"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

// Scheme is the scheme of the targets that the resolver handles.
const Scheme = "folkmoot"

// Option is an option of [New].
type Option func(*builder)

// WithPolicy sets the policy of the balancer. The default is [registry.RoundRobin].
// For [registry.RingHash], give each call a key with [registry.ContextWithHashKey].
func WithPolicy(policy registry.Policy) Option {
	return func(b *builder) { b.policy = policy }
}

// WithServiceConfig sets gRPC's service config, such as timeouts and retries, as JSON without a load balancer.
// Use it in place of grpc.WithDefaultServiceConfig, which gRPC ignores if a resolver provides a config.
func WithServiceConfig(config string) Option {
	return func(b *builder) { b.serviceConfig = config }
}

// New returns a resolver for grpc.WithResolvers. An invalid option or target is the error of each call.
func New(services registry.Registry, options ...Option) resolver.Builder {
	b := &builder{services: services, serviceConfig: "{}"}
	for _, option := range options {
		if option == nil {
			b.hasNilOption = true
		} else {
			option(b)
		}
	}
	return b
}

type builder struct {
	services      registry.Registry
	policy        registry.Policy
	serviceConfig string
	hasNilOption  bool
}

func (*builder) Scheme() string { return Scheme }

func (b *builder) Build(target resolver.Target, conn resolver.ClientConn, options resolver.BuildOptions) (resolver.Resolver, error) {
	switch {
	case conn == nil:
		return nil, store.Invalid("connection of a resolver must not be nil, pass the builder to grpc.WithResolvers")
	case b.hasNilOption:
		return nil, store.Invalid("option of a resolver must not be nil")
	case target.URL.Host != "":
		return nil, store.Invalid("target has a host, write it as %s:///SERVICE", Scheme)
	case options.DisableServiceConfig:
		return nil, store.Invalid("resolver cannot select its load balancer, remove grpc.WithDisableServiceConfig")
	}
	services, err := b.selectPort(target.URL.RawQuery)
	if err != nil {
		return nil, err
	}
	config, err := b.parseServiceConfig(conn)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithCancel(context.Background())
	r := &serviceResolver{services: services, policy: b.policy, service: target.Endpoint(), conn: conn, config: config, cancel: cancel}
	r.running.Go(func() { r.run(ctx) })
	return r, nil
}

// selectPort applies a target's query to the registry.
func (b *builder) selectPort(rawQuery string) (registry.Registry, error) {
	if rawQuery == "" {
		return b.services, nil
	}

	query, err := url.ParseQuery(rawQuery)
	names := query["port"]
	if err != nil || len(query) != 1 || len(names) != 1 || names[0] == "" {
		return registry.Registry{}, store.Invalid("target has an invalid query, write it as %s:///SERVICE?port=NAME", Scheme)
	}
	return b.services.AtPort(names[0]), nil
}

// parseServiceConfig adds the load balancer to the caller's config.
func (b *builder) parseServiceConfig(conn resolver.ClientConn) (*serviceconfig.ParseResult, error) {
	var fields map[string]json.RawMessage
	if err := json.Unmarshal([]byte(b.serviceConfig), &fields); err != nil || fields == nil {
		return nil, store.Invalid("service config must be a JSON object")
	}
	if fields["loadBalancingConfig"] != nil || fields["loadBalancingPolicy"] != nil {
		return nil, store.Invalid("service config selects a load balancer, use WithPolicy instead")
	}

	fields["loadBalancingConfig"] = json.RawMessage(`[{"` + balancerName + `":{}}]`)
	text, err := json.Marshal(fields)
	if err != nil {
		return nil, err
	}
	config := conn.ParseServiceConfig(string(text))
	return config, config.Err
}

// serviceResolver follows one service for one connection.
type serviceResolver struct {
	services registry.Registry
	policy   registry.Policy
	service  string
	conn     resolver.ClientConn
	config   *serviceconfig.ParseResult
	cancel   context.CancelFunc
	running  sync.WaitGroup
}

func (r *serviceResolver) run(ctx context.Context) {
	var backoff store.Backoff
	for {
		instances, err := r.services.Balancer(ctx, r.service, r.policy)
		if err == nil {
			r.follow(ctx, instances)
			instances.Close()
			return
		}

		r.conn.ReportError(err)
		isFinal := errors.Is(err, store.InvalidArgument) || errors.Is(err, store.Closed)
		if isFinal || backoff.Wait(ctx) != nil {
			return
		}
	}
}

type incarnationKey struct{}

func (r *serviceResolver) follow(ctx context.Context, instances *registry.Balancer) {
	shared := attributes.New(sourceKey{}, source{instances: instances, policy: r.policy})
	for {
		usable, changed := instances.Usable()
		state := resolver.State{ServiceConfig: r.config, Attributes: shared}
		isListed := map[string]bool{}
		for _, instance := range usable {
			address := resolver.Address{Addr: instance.Addr()}
			// A new process at the same address gets a new connection, and not the backoff of the old one.
			address.Attributes = attributes.New(incarnationKey{}, instance.Incarnation)
			if !isListed[address.Addr] {
				isListed[address.Addr] = true
				state.Endpoints = append(state.Endpoints, resolver.Endpoint{Addresses: []resolver.Address{address}})
			}
		}
		// An error only requests another resolution, which the next change brings.
		_ = r.conn.UpdateState(state)

		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// ResolveNow does nothing, because the store sends each change.
func (*serviceResolver) ResolveNow(resolver.ResolveNowOptions) {}

func (r *serviceResolver) Close() {
	r.cancel()
	r.running.Wait()
}
