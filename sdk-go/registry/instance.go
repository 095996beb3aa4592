package registry

import (
	"maps"
	"net"
	"reflect"
	"slices"
	"strconv"
)

const defaultWeight = 100

// Instance is one server of a service, with all its workers. Its JSON is part of the metadata of the stored record.
type Instance struct {
	// ID is unique within the service.
	ID        string `json:"id"`
	Service   string `json:"service"`
	Namespace string `json:"namespace"`
	// Host is a host name or an IP address.
	Host string `json:"addr"`
	// Port is 0 if the record of another client has none.
	Port uint16 `json:"port"`
	// Ports are further ports, by name.
	Ports map[string]uint16 `json:"ports"`
	// Weight is the relative share of calls. An instance with the weight 0 receives none.
	Weight  uint32            `json:"weight"`
	Health  Health            `json:"health"`
	Version string            `json:"version"`
	Zone    string            `json:"zone"`
	Attrs   map[string]string `json:"attrs"`
	Tags    []string          `json:"tags"`
	// Incarnation distinguishes this run of the instance from earlier ones.
	Incarnation string `json:"incarnation"`
	TTLSeconds  uint64 `json:"ttl"`
	// Node is the name of the agent that has registered the instance, if any.
	Node string `json:"node,omitempty"`
	// Checks are the checks of that agent. Only Health decides on calls.
	Checks []CheckStatus `json:"checks,omitempty"`
	// Reason explains a health other than Up, in one line of at most 120 bytes.
	Reason string `json:"reason,omitempty"`
	// SinceMs is the start of the health, in milliseconds since 1970 on the writer's clock; 0 if it is unknown.
	SinceMs int64 `json:"since_ms"`
}

// CheckStatus is the result of one health check that an agent runs.
type CheckStatus struct {
	ID     string `json:"id"`
	Name   string `json:"name"`
	Status Health `json:"status"`
}

// newInstance returns an instance with the defaults. Its labels are not nil, which JSON would write as null.
func newInstance(address string) *Instance {
	host, port := splitAddress(address)
	return &Instance{
		Host:   host,
		Port:   port,
		Weight: defaultWeight,
		Health: Up,
		Ports:  map[string]uint16{},
		Attrs:  map[string]string{},
		Tags:   []string{},
	}
}

// Addr returns host:port, or the host alone if there is no port.
func (i Instance) Addr() string {
	if i.Port == 0 {
		return i.Host
	}
	return net.JoinHostPort(i.Host, strconv.Itoa(int(i.Port)))
}

// clone returns a copy that the caller may change.
func (i Instance) clone() Instance {
	i.Ports = maps.Clone(i.Ports)
	i.Attrs = maps.Clone(i.Attrs)
	i.Tags = slices.Clone(i.Tags)
	i.Checks = slices.Clone(i.Checks)
	return i
}

func (i Instance) equalsApartFromReason(other Instance) bool {
	i.Reason = other.Reason
	return reflect.DeepEqual(i, other)
}

func (i *Instance) setReport(report report, sinceMs int64) {
	i.Health = report.health
	i.Reason = report.reason
	i.SinceMs = sinceMs
}

// isOrphaned reports whether a process has registered this record, and a later put has removed its lease.
func (i *Instance) isOrphaned(lease int64) bool {
	return lease == 0 && i.Incarnation != ""
}

// Filter selects the instances that meet all of its conditions. An empty field is no condition.
type Filter struct {
	Version string
	Zone    string
	// Tags and Attrs must be among those of the instance.
	Tags  []string
	Attrs map[string]string
}

func (f Filter) accepts(instance *Instance) bool {
	for _, tag := range f.Tags {
		if !slices.Contains(instance.Tags, tag) {
			return false
		}
	}
	for name, wanted := range f.Attrs {
		if value, exists := instance.Attrs[name]; !exists || value != wanted {
			return false
		}
	}
	return (f.Version == "" || f.Version == instance.Version) && (f.Zone == "" || f.Zone == instance.Zone)
}
