package registry

import (
	"math/rand/v2"
	"slices"
	"time"
)

// pool is a fixed set of candidates, which is not empty. Each policy builds its index when it is first used, and then
// picks without a scan.
type pool struct {
	hosts    []*host
	rotation rotation
	// sums has, for each candidate, the sum of the weights up to and including its own.
	sums     []uint64
	byHash   map[uint64]*host
	ringBits uint32
}

func (p *pool) nextInTurn(last *tick) *host {
	if p.rotation == nil {
		p.rotation = newRotation(p.hosts, *last)
	}
	*last = p.rotation.advance()
	return p.hosts[last.candidate]
}

func (p *pool) weightedRandom(random *rand.Rand) *host {
	if p.sums == nil {
		var sum uint64
		for _, h := range p.hosts {
			sum += uint64(h.weight)
			p.sums = append(p.sums, sum)
		}
	}
	index, _ := slices.BinarySearch(p.sums, 1+random.Uint64N(p.sums[len(p.sums)-1]))
	return p.hosts[index]
}

// lessLoadedOfTwo needs at least two candidates.
func (p *pool) lessLoadedOfTwo(random *rand.Rand, now time.Time) *host {
	index := random.IntN(len(p.hosts))
	offset := 1 + random.IntN(len(p.hosts)-1)
	first := p.hosts[index]
	second := p.hosts[(index+offset)%len(p.hosts)]
	if second.load(now) < first.load(now) {
		return second
	}
	return first
}

// byKey needs a ring with all candidates.
func (p *pool) byKey(ring *hashRing, key string) *host {
	if p.byHash == nil {
		p.byHash = make(map[uint64]*host, len(p.hosts))
		for _, h := range p.hosts {
			p.byHash[h.idHash] = h
			p.ringBits |= 1 << ringOf(h.weight)
		}
	}
	return ring.find(key, p.ringBits, p.byHash)
}
