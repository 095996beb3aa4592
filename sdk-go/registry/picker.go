package registry

import (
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
	// version counts the changes of hosts and of their ejections.
	version  uint64
	unranked candidates
	// ring has all hosts if the policy needs that.
	ring hashRing
	// The last turn of the round robin in each pool. Ranked picks have their own, so that retries skip nobody's turn.
	lastTurns       [2]tick
	lastRankedTurns [2]tick
	// exclusions wait for the balancer, which logs them outside of its lock.
	exclusions []exclusion
}

// candidates are the instances among which the policy picks. They are kept until an instance changes, or an ejection
// begins or ends, so a pick scans nothing.
type candidates struct {
	// rank may be nil. It must not change its answers.
	rank    func(addr string) int
	version uint64
	// validUntil is the end of the next ejection, or zero.
	validUntil time.Time
	// pools has the preferred instances, and those of the other zones if the client's zone is too small.
	pools [2]pool
	// preferredShare is the part of the calls that goes to the first pool.
	preferredShare float64
}

func (p *picker) find(id string) (index int, exists bool) {
	return slices.BinarySearchFunc(p.hosts, id, func(h *host, id string) int {
		return strings.Compare(h.instance.ID, id)
	})
}

// put adds or updates an instance. It keeps its statistics, unless it has restarted.
func (p *picker) put(instance Instance) {
	p.version++
	at, exists := p.find(instance.ID)
	var oldWeight uint32
	if exists {
		oldWeight = p.hosts[at].weight
	}

	switch {
	case !exists:
		p.hosts = slices.Insert(p.hosts, at, &host{idHash: hashOf(instance.ID)})
	case p.hosts[at].instance.Incarnation != instance.Incarnation:
		p.hosts[at] = &host{idHash: p.hosts[at].idHash}
	}
	p.hosts[at].instance = &instance
	p.hosts[at].addr = instance.Addr()
	p.hosts[at].health = instance.Health
	p.hosts[at].weight = instance.Weight
	p.reweigh(p.hosts[at], oldWeight, instance.Weight)
}

func (p *picker) remove(id string) {
	if at, exists := p.find(id); exists {
		p.version++
		p.reweigh(p.hosts[at], p.hosts[at].weight, 0)
		p.hosts = slices.Delete(p.hosts, at, at+1)
	}
}

func (p *picker) reweigh(h *host, from, to uint32) {
	if p.policy == RingHash && from != to {
		p.ring.remove(h.idHash, from)
		p.ring.insert(h.idHash, to)
	}
}

// pick counts a call as started. It returns nil if no instance is usable. rank may be nil, and otherwise costs a scan.
func (p *picker) pick(key string, rank func(addr string) int, now time.Time) *host {
	if rank != nil {
		return p.pickAmong(&candidates{rank: rank}, key, now)
	}
	return p.pickAmong(&p.unranked, key, now)
}

// pickAmong is like pick, and first updates the candidates if they are outdated.
func (p *picker) pickAmong(c *candidates, key string, now time.Time) *host {
	if c.version != p.version || (!c.validUntil.IsZero() && !now.Before(c.validUntil)) {
		*c = candidates{rank: c.rank, version: p.version, validUntil: p.nextReturn(now)}
		c.pools, c.preferredShare = p.byZone(p.admitted(c.rank, now))
	}
	if len(c.pools[0].hosts) == 0 {
		return nil
	}

	// If the client's zone is too small, the excess calls spill over to the other zones.
	side := 0
	if c.preferredShare < 1 && p.random.Float64() >= c.preferredShare {
		side = 1
	}
	lastTurns := &p.lastTurns
	if c.rank != nil {
		lastTurns = &p.lastRankedTurns
	}

	chosen := p.choose(&c.pools[side], &lastTurns[side], key, now)
	chosen.openCalls++
	return chosen
}

// admitted scans the instances for those that may receive a call, in any zone.
func (p *picker) admitted(rank func(addr string) int, now time.Time) []*host {
	hosts := p.usable()
	if len(hosts) == 0 {
		return nil
	}
	if !slices.ContainsFunc(hosts, func(h *host) bool { return !h.isEjected(now) }) {
		hosts = append(hosts, notEjected(p.withHealth(Degraded), now)...)
	}
	if rank != nil {
		hosts = lowest(hosts, func(h *host) int { return rank(h.addr) })
	}
	if remaining := notEjected(hosts, now); len(remaining) > 0 {
		return remaining
	}
	return hosts
}

// nextReturn returns the end of the next ejection, or zero.
func (p *picker) nextReturn(now time.Time) (first time.Time) {
	for _, h := range p.hosts {
		if h.isEjected(now) && (first.IsZero() || h.ejectedUntil.Before(first)) {
			first = h.ejectedUntil
		}
	}
	return first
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
		return h.weight > 0 && slices.Contains(wanted, h.health)
	})
}

func notEjected(hosts []*host, now time.Time) []*host {
	return where(hosts, func(h *host) bool { return !h.isEjected(now) })
}

// byZone splits hosts into the client's zone and the others, and returns the share of calls that this zone can handle
// (LB-5). Without a preference, the first pool has all.
func (p *picker) byZone(hosts []*host) (pools [2]pool, share float64) {
	pools[0].hosts = hosts
	if p.zone == "" || len(hosts) < zoneInstancesMin {
		return pools, 1
	}
	sizes := map[string]int{}
	for _, h := range hosts {
		sizes[h.instance.Zone]++
	}
	if sizes[p.zone] < zoneOwnMin {
		return pools, 1
	}

	pools[0].hosts = where(hosts, func(h *host) bool { return h.instance.Zone == p.zone })
	pools[1].hosts = where(hosts, func(h *host) bool { return h.instance.Zone != p.zone })
	averageSize := float64(len(hosts)) / float64(len(sizes))
	if share = float64(sizes[p.zone]) / averageSize; share < zoneShareMin {
		return pools, share
	}
	return pools, 1
}

func (p *picker) choose(among *pool, lastTurn *tick, key string, now time.Time) *host {
	if len(among.hosts) == 1 {
		return among.hosts[0]
	}
	switch p.policy {
	case WeightedRandom:
		return among.weightedRandom(p.random)
	case P2C:
		return among.lessLoadedOfTwo(p.random, now)
	case RingHash:
		return among.byKey(&p.ring, key)
	default:
		return among.nextInTurn(lastTurn)
	}
}

func where(hosts []*host, accepts func(*host) bool) []*host {
	return slices.DeleteFunc(slices.Clone(hosts), func(h *host) bool { return !accepts(h) })
}

// lowest returns the hosts with the lowest cost, in their order. It evaluates each cost once.
func lowest(hosts []*host, costOf func(*host) int) []*host {
	var best []*host
	var bestCost int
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
