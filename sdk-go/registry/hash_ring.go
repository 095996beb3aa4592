package registry

import (
	"crypto/sha256"
	"encoding/binary"
	"math/bits"
	"slices"
)

const (
	ringPoints = 32
	ringProbes = 16
	// A ring has at least bucketsMin buckets. It doubles them when they have more than bucketPoints on average.
	bucketsMin   = 16
	bucketPoints = 4
	positionBits = 32
	weightBits   = 32
)

// hashRing finds the instance of a key, in a time that doesn't depend on the number of instances (LB-4).
//
// Each instance has ringPoints positions on a ring, and each key has ringProbes. An instance's cost for a key is the
// shortest clockwise distance from a probe to one of its points, divided by its weight, and the lowest cost wins. All
// SDKs compute the same costs; hash_ring.rs in the Rust SDK has the reasons.
type hashRing struct {
	// rings are indexed by the binary logarithm of the weights. In one ring, a single heavy instance would make every
	// search a long walk.
	rings [weightBits]ring
}

type ring struct {
	// buckets are equal parts of the ring, each in no order. Their number is a power of two.
	buckets [][]point
	count   int
}

type point struct {
	position uint32
	weight   uint32
	idHash   uint64
}

// cost is the fraction distance/weight. Of two equal costs, that of the lower hash wins.
type cost struct {
	distance uint64
	weight   uint64
	idHash   uint64
}

// infiniteCost is higher than any real one.
var infiniteCost = cost{distance: 1}

func (p point) costFor(probe uint32) cost {
	return cost{uint64(p.position - probe), uint64(p.weight), p.idHash}
}

func (c cost) isBelow(other cost) bool {
	own := c.distance * other.weight
	others := other.distance * c.weight
	return own < others || (own == others && c.idHash < other.idHash)
}

// hashOf returns the hash of an instance's id, or of a key.
func hashOf(text string) uint64 {
	digest := sha256.Sum256([]byte(text))
	return binary.BigEndian.Uint64(digest[:])
}

// position returns the upper half of an output of SplitMix64.
func position(seed, index uint64) uint32 {
	state := seed + (index+1)*0x9e3779b97f4a7c15
	state = (state ^ state>>30) * 0xbf58476d1ce4e5b9
	state = (state ^ state>>27) * 0x94d049bb133111eb
	return uint32((state ^ state>>31) >> positionBits)
}

// ringOf returns the index of the ring for a weight, which must not be 0.
func ringOf(weight uint32) int { return bits.Len32(weight) - 1 }

func (h *hashRing) insert(idHash uint64, weight uint32) {
	if weight == 0 {
		return
	}
	r := &h.rings[ringOf(weight)]
	r.count += ringPoints
	if r.count > len(r.buckets)*bucketPoints {
		r.resize(max(bucketsMin, 2*len(r.buckets)))
	}
	for index := range uint64(ringPoints) {
		r.add(point{position(idHash, index), weight, idHash})
	}
}

// remove undoes an insert with the same arguments.
func (h *hashRing) remove(idHash uint64, weight uint32) {
	if weight == 0 {
		return
	}
	r := &h.rings[ringOf(weight)]
	for index := range uint64(ringPoints) {
		p := point{position(idHash, index), weight, idHash}
		bucket := &r.buckets[p.position>>r.shift()]
		if at := slices.Index(*bucket, p); at >= 0 {
			*bucket = slices.Delete(*bucket, at, at+1)
		}
	}
	r.count -= ringPoints
	if len(r.buckets) > bucketsMin && r.count < len(r.buckets)/2 {
		r.resize(len(r.buckets) / 2)
	}
}

// find returns the candidate with the lowest cost. ringBits has one bit for the ring of each candidate.
func (h *hashRing) find(key string, ringBits uint32, candidates map[uint64]*host) *host {
	seed := hashOf(key)
	best := infiniteCost
	for ringBits != 0 {
		index := ringOf(ringBits)
		ringBits &^= 1 << index
		weightMax := uint64(2)<<index - 1
		for probe := range uint64(ringProbes) {
			best = h.rings[index].search(position(seed, ringPoints+probe), weightMax, best, candidates)
		}
	}
	return candidates[best.idHash]
}

// shift returns how many bits of a position lie within a bucket.
func (r *ring) shift() int { return positionBits - bits.TrailingZeros(uint(len(r.buckets))) }

func (r *ring) add(p point) {
	bucket := &r.buckets[p.position>>r.shift()]
	*bucket = append(*bucket, p)
}

func (r *ring) resize(buckets int) {
	old := r.buckets
	r.buckets = make([][]point, buckets)
	for _, bucket := range old {
		for _, p := range bucket {
			r.add(p)
		}
	}
}

// search walks clockwise from a probe, until no point of at most weightMax can cost less than best.
func (r *ring) search(probe uint32, weightMax uint64, best cost, candidates map[uint64]*host) cost {
	shift := r.shift()
	first := int(probe >> shift)
	for bucket := first; bucket < first+len(r.buckets); bucket++ {
		distanceMin := max(uint64(bucket)<<shift, uint64(probe)) - uint64(probe)
		if distanceMin*best.weight > best.distance*weightMax {
			break
		}
		for _, p := range r.buckets[bucket&(len(r.buckets)-1)] {
			if c := p.costFor(probe); c.isBelow(best) && candidates[p.idHash] != nil {
				best = c
			}
		}
	}
	return best
}
