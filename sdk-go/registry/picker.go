package registry

import (
	"crypto/sha256"
	"encoding/binary"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// Policy is the rule by which a balancer picks among the usable instances.
type Policy int

const (
	// RoundRobin picks each instance in turn, in proportion to the weights.
	RoundRobin Policy = iota
	// WeightedRandom picks at random, in proportion to the weights.
	WeightedRandom
	// P2C picks the less loaded of two random instances.
	P2C
	// RingHash picks the same instance for a key in every client and language.
	RingHash
)

const (
	// The usable instances that a preference for the client's zone needs: in all, and in that zone.
	zoneInstancesMin = 6
	zoneOwnMin       = 2
	// The client's zone receives all calls if it has at least this part of the instances of an average zone.
	zoneShareMin = 0.5
)

// picker picks an instance for each call. It performs no I/O, and is not safe for concurrent use.
type picker struct {
	policy Policy
	zone   string
	random *rand.Rand

	// hosts are sorted by id, so that a round does not depend on the order of the registrations.
	hosts     []*host
	windowEnd time.Time
	// exclusions wait for the balancer, which logs them outside of its lock.
	exclusions []exclusion
}

func (p *picker) find(id string) (index int, exists bool) {
	return slices.BinarySearchFunc(p.hosts, id, func(h *host, id string) int {
		return strings.Compare(h.instance.ID, id)
	})
}

// put adds or updates an instance. It keeps its statistics, unless it has restarted.
func (p *picker) put(instance Instance) {
	at, exists := p.find(instance.ID)
	switch {
	case !exists:
		p.hosts = slices.Insert(p.hosts, at, &host{})
	case p.hosts[at].instance.Incarnation != instance.Incarnation:
		p.hosts[at] = &host{}
	}
	p.hosts[at].instance = &instance
	p.hosts[at].addr = instance.Addr()
}

func (p *picker) remove(id string) {
	if at, exists := p.find(id); exists {
		p.hosts = slices.Delete(p.hosts, at, at+1)
	}
}

// pick counts a call as started. It returns nil if no instance is usable. rank may be nil.
func (p *picker) pick(key string, rank func(addr string) int, now time.Time) *host {
	candidates := p.usable()
	if len(candidates) == 0 {
		return nil
	}
	if len(notEjected(candidates, now)) == 0 {
		candidates = append(candidates, notEjected(p.withHealth(Degraded), now)...)
	}
	if rank != nil {
		candidates = lowest(candidates, func(h *host) int { return rank(h.addr) })
	}
	if admitted := notEjected(candidates, now); len(admitted) > 0 {
		candidates = admitted
	}
	candidates = p.inZone(candidates)

	chosen := p.choose(candidates, key, now)
	chosen.openCalls++
	return chosen
}

// usable returns the instances that may receive calls by their health and weight (LB-8).
func (p *picker) usable() []*host {
	healthy := p.withHealth(Up)
	if len(healthy) == 0 {
		healthy = p.withHealth(Degraded)
	}

	// A healthy minority would be overloaded. The other states are deliberate, and do not count as failures.
	if possible := p.withHealth(Up, Degraded, Down); len(healthy)*2 < len(possible) {
		return possible
	}
	return healthy
}

func (p *picker) withHealth(wanted ...Health) []*host {
	return where(p.hosts, func(h *host) bool {
		return h.instance.Weight > 0 && slices.Contains(wanted, h.instance.Health)
	})
}

func notEjected(hosts []*host, now time.Time) []*host {
	return where(hosts, func(h *host) bool { return !h.isEjected(now) })
}

// inZone narrows the candidates to the client's zone, as far as that zone can handle its calls (LB-5).
func (p *picker) inZone(candidates []*host) []*host {
	if p.zone == "" || len(candidates) < zoneInstancesMin {
		return candidates
	}
	sizes := map[string]int{}
	for _, h := range candidates {
		sizes[h.instance.Zone]++
	}
	if sizes[p.zone] < zoneOwnMin {
		return candidates
	}

	averageSize := float64(len(candidates)) / float64(len(sizes))
	share := float64(sizes[p.zone]) / averageSize
	staysInZone := share >= zoneShareMin || p.random.Float64() < share
	return where(candidates, func(h *host) bool { return (h.instance.Zone == p.zone) == staysInZone })
}

func (p *picker) choose(candidates []*host, key string, now time.Time) *host {
	if len(candidates) == 1 {
		return candidates[0]
	}
	switch p.policy {
	case WeightedRandom:
		// The least of exponentially distributed numbers is each one in proportion to its rate.
		return lowest(candidates, func(h *host) float64 { return p.random.ExpFloat64() / float64(h.instance.Weight) })[0]
	case P2C:
		first := p.random.IntN(len(candidates))
		offset := 1 + p.random.IntN(len(candidates)-1)
		pair := []*host{candidates[first], candidates[(first+offset)%len(candidates)]}
		return lowest(pair, func(h *host) float64 { return h.load(now) })[0]
	case RingHash:
		return lowest(candidates, func(h *host) float64 { return -hashScore(key, h.instance) })[0]
	default:
		return nextInTurn(candidates)
	}
}

// nextInTurn is the smooth weighted round robin: each candidate gains its weight, and the highest loses the total.
func nextInTurn(candidates []*host) *host {
	var total int64
	for _, h := range candidates {
		h.credit += int64(h.instance.Weight)
		total += int64(h.instance.Weight)
	}
	chosen := lowest(candidates, func(h *host) int64 { return -h.credit })[0]
	chosen.credit -= total
	return chosen
}

// hashScore is the score of rendezvous hashing, where the highest wins. All SDKs compute the same one (LB-4).
func hashScore(key string, instance *Instance) float64 {
	const mantissaBits = 53
	digest := sha256.Sum256([]byte(key + "\x00" + instance.ID))
	mantissa := binary.BigEndian.Uint64(digest[:]) >> (64 - mantissaBits)
	unit := float64(mantissa) / (1 << mantissaBits)
	return -float64(instance.Weight) / math.Log(unit)
}

func where(hosts []*host, accepts func(*host) bool) []*host {
	return slices.DeleteFunc(slices.Clone(hosts), func(h *host) bool { return !accepts(h) })
}

// lowest returns the hosts with the lowest cost, in their order. It evaluates each cost once.
func lowest[T int | int64 | float64](hosts []*host, costOf func(*host) T) []*host {
	var best []*host
	var bestCost T
	for _, h := range hosts {
		switch cost := costOf(h); {
		case best == nil || cost < bestCost:
			best = append(best[:0], h)
			bestCost = cost
		case cost == bestCost:
			best = append(best, h)
		}
	}
	return best
}
