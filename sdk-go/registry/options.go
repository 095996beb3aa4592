package registry

import (
	"maps"
	"time"
)

// OnConflict is the action if another instance is registered under the same id. A registration with the same id and the
// same address is no conflict: it joins that instance as another worker.
type OnConflict int

const (
	// Fail returns [folkmoot.ErrAlreadyRegistered].
	Fail OnConflict = iota
	// Takeover replaces the other instance.
	Takeover
	// Suffix avoids conflicts by always adding -HOST-PORT to the id.
	Suffix
)

// Option is an option of [Registry.Register].
type Option func(*settings)

type settings struct {
	instance   *Instance
	ttl        time.Duration
	onConflict OnConflict
	checker    *checker
}

func (s *settings) apply(options []Option) error {
	for _, option := range options {
		if option == nil {
			return invalid("option of a registration must not be nil")
		}
		option(s)
	}

	switch {
	case s.ttl <= 0:
		return invalid("TTL of a registration must be positive ttl=%v", s.ttl)
	case s.onConflict < Fail || s.onConflict > Suffix:
		return invalid("unknown action for a conflict, use Fail, Takeover or Suffix action=%d", s.onConflict)
	case s.checker != nil && s.checker.check == nil:
		return invalid("health check must not be nil")
	}
	return nil
}

// WithID sets the id within the service. The default is [folkmoot.Client.InstanceID], followed by the port if that was
// generated.
func WithID(id string) Option {
	return func(s *settings) { s.instance.ID = id }
}

// WithOnConflict sets the action if the id is taken. The default is [Fail].
func WithOnConflict(action OnConflict) Option {
	return func(s *settings) { s.onConflict = action }
}

// WithTTL sets how long the instance stays registered without contact to the store. The default is 15 s.
func WithTTL(ttl time.Duration) Option {
	return func(s *settings) { s.ttl = ttl }
}

// WithHealth sets the initial health. The default is [Up].
func WithHealth(health Health) Option {
	return func(s *settings) { s.instance.Health = health }
}

// WithCheck runs a health check every 5 s. A check that panics or takes more than 3 s counts as [Down].
//
// The instance starts as [Up] only if a first check passes. Then three failures or two successes in a row change the
// health, unless the instance is [Draining] or in [Maintenance].
func WithCheck(check Check) Option {
	return func(s *settings) { s.checker = &checker{check: check} }
}

// WithWeight sets the relative share of calls. The default is 100, and 0 means none.
func WithWeight(weight uint32) Option {
	return func(s *settings) { s.instance.Weight = weight }
}

// WithZone sets the zone in which the instance runs.
func WithZone(zone string) Option {
	return func(s *settings) { s.instance.Zone = zone }
}

// WithVersion sets the version of the program.
func WithVersion(version string) Option {
	return func(s *settings) { s.instance.Version = version }
}

// WithTags adds labels without a value, such as "canary".
func WithTags(tags ...string) Option {
	return func(s *settings) { s.instance.Tags = append(s.instance.Tags, tags...) }
}

// WithAttrs adds attributes.
func WithAttrs(attrs map[string]string) Option {
	return func(s *settings) { maps.Copy(s.instance.Attrs, attrs) }
}

// WithPort adds a further port, with a name such as "metrics".
func WithPort(name string, port uint16) Option {
	return func(s *settings) { s.instance.Ports[name] = port }
}
