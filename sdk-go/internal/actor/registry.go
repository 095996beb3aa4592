package main

import (
	"context"
	"errors"

	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

func init() {
	operations["registry.register"] = registerInstance
	operations["registry.resolve"] = func(ctx context.Context, c *call) (any, error) {
		instances, err := c.registry().Resolve(ctx, c.text("service"))
		return showInstances(instances), err
	}
	operations["registry.services"] = func(ctx context.Context, c *call) (any, error) {
		names, err := c.registry().Services(ctx)
		return object{"names": names}, err
	}
	operations["registry.subscribe"] = func(ctx context.Context, c *call) (any, error) {
		return c.saveSubscription(c.registry().Subscribe(ctx, c.text("service")))
	}
	operations["registry.subscribe_all"] = func(ctx context.Context, c *call) (any, error) {
		return c.saveSubscription(c.registry().SubscribeAll(ctx))
	}
	operations["registry.balancer"] = openBalancer
	operations["registration.health"] = setInstanceHealth
	operations["registration.drain"] = drainInstance
	operations["registration.deregister"] = closeHandle
	operations["balancer.instances"] = balancerInstances
	operations["balancer.pick"] = pickInstance
}

func (c *call) registry() registry.Registry {
	filter := c.nested("filter")
	services := registry.New(c.client, c.text("namespace"))
	if c.flag("cache") {
		services = services.WithCacheDir(c.folder)
	}
	if c.has("cache_max_age") {
		services = services.WithCacheMaxAge(c.duration("cache_max_age"))
	}
	return services.InZone(c.text("zone")).Matching(registry.Filter{
		Version: filter.text("version"),
		Zone:    filter.text("zone"),
		Tags:    filter.texts("tags"),
		Attrs:   filter.labels("attrs"),
	})
}

type registrationHandle struct {
	*registry.Registration
	*feed
}

func (h registrationHandle) close(ctx context.Context) error {
	h.cancel()
	return h.Deregister(ctx)
}

func registerInstance(ctx context.Context, c *call) (any, error) {
	actions := map[string]registry.OnConflict{"takeover": registry.Takeover, "suffix": registry.Suffix}
	options := []registry.Option{
		registry.WithID(c.text("id")),
		registry.WithZone(c.text("zone")),
		registry.WithTags(c.texts("tags")...),
		registry.WithOnConflict(actions[c.text("on_conflict")]),
	}
	if c.has("weight") {
		options = append(options, registry.WithWeight(uint32(c.number("weight"))))
	}
	if c.has("ttl") {
		options = append(options, registry.WithTTL(c.duration("ttl")))
	}

	registration, err := c.registry().Register(ctx, c.text("service"), c.text("addr"), options...)
	if err != nil {
		return nil, err
	}
	c.save(registrationHandle{registration, newFeed(registration.Events, showRegistrationEvent)})
	return object{"id": registration.ID()}, nil
}

func showRegistrationEvent(event registry.RegistrationEvent) any {
	if event.Kind == registry.Conflict {
		return object{"event": "conflict"}
	}
	return object{"event": "reregistered", "epoch": event.Epoch}
}

func setInstanceHealth(_ context.Context, c *call) (any, error) {
	registration, err := handle[registrationHandle](c)
	if err != nil {
		return nil, err
	}
	return object{}, registration.SetHealth(registry.Health(c.text("health")), "")
}

func drainInstance(ctx context.Context, c *call) (any, error) {
	registration, err := handle[registrationHandle](c)
	if err != nil {
		return nil, err
	}
	return object{}, registration.Drain(ctx, c.duration("grace"))
}

type subscriptionHandle struct{ *registry.Subscription }

func (c *call) saveSubscription(subscription *registry.Subscription, err error) (any, error) {
	if err == nil {
		c.save(subscriptionHandle{subscription})
	}
	return object{}, err
}

func (h subscriptionHandle) close(context.Context) error {
	h.Close()
	return nil
}

func (h subscriptionHandle) next(ctx context.Context) (any, error) {
	event, err := h.Next(ctx)
	switch event.Kind {
	case registry.Snapshot:
		return object{"event": "snapshot", "instances": showInstances(event.Added), "revision": event.Revision}, nil
	case registry.Delta:
		return object{
			"event":    "delta",
			"added":    showInstances(event.Added),
			"updated":  showInstances(event.Updated),
			"removed":  showInstances(event.Removed),
			"revision": event.Revision,
			"resync":   event.Resync,
		}, nil
	case registry.Stale:
		return object{"event": "stale"}, nil
	case registry.Fresh:
		return object{"event": "fresh"}, nil
	default:
		return nil, err
	}
}

func openBalancer(ctx context.Context, c *call) (any, error) {
	policies := map[string]registry.Policy{
		"weighted_random": registry.WeightedRandom,
		"p2c":             registry.P2C,
		"ring_hash":       registry.RingHash,
	}
	balancer, err := c.registry().Balancer(ctx, c.text("service"), policies[c.text("policy")])
	if err == nil {
		c.save(balancer)
	}
	return object{}, err
}

func balancerInstances(_ context.Context, c *call) (any, error) {
	balancer, err := handle[*registry.Balancer](c)
	if err != nil {
		return nil, err
	}
	return showInstances(balancer.Instances()), nil
}

func pickInstance(ctx context.Context, c *call) (any, error) {
	balancer, err := handle[*registry.Balancer](c)
	if err != nil {
		return nil, err
	}
	pick, err := balancer.Pick(registry.ContextWithHashKey(ctx, c.text("key")))
	if err != nil {
		return nil, err
	}

	id := pick.Instance().ID
	var failure error
	if id == c.text("failing") {
		failure = errors.New("call failed")
	}
	pick.Done(failure)
	return object{"id": id}, nil
}

func showInstances(instances []registry.Instance) []object {
	shown := []object{}
	for _, i := range instances {
		shown = append(shown, object{"id": i.ID, "addr": i.Addr(), "health": i.Health, "weight": i.Weight, "zone": i.Zone})
	}
	return shown
}
