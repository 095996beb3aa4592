package registry

import (
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"
	"time"
)

// scanForKey is the definition of RingHash: the costs of all points for all probes.
func scanForKey(candidates []*host, key string) (chosen *host) {
	best := infiniteCost
	seed := hashOf(key)
	for _, h := range candidates {
		for index := range uint64(ringPoints) {
			p := point{position(h.idHash, index), h.instance.Weight, h.idHash}
			for probe := range uint64(ringProbes) {
				if c := p.costFor(position(seed, ringPoints+probe)); c.isBelow(best) {
					best = c
					chosen = h
				}
			}
		}
	}
	return chosen
}

func TestLB4_KeptCandidatesPickWhatAScanPicks(t *testing.T) {
	for seed := range uint64(20) {
		dice := rand.New(rand.NewPCG(seed, 0))
		weightMax := []uint32{2, 4, 1000, math.MaxUint32}[seed%4]
		p := pickerOf(RingHash)
		ranked := &candidates{rank: func(addr string) int { return len(addr) }}
		now := testStart
		for step := range 150 {
			id := fmt.Sprint(dice.IntN(30))
			switch at, exists := p.find(id); dice.IntN(7) {
			case 0:
				p.remove(id)
			case 1:
				for count := 0; exists && count < failuresMax; count++ {
					p.record(p.hosts[at], false, 0, now)
				}
			case 2:
				now = now.Add(20 * time.Second)
			default:
				health := []Health{Up, Up, Degraded, Down, Draining}[dice.IntN(5)]
				p.put(Instance{ID: id, Host: id, Weight: dice.Uint32N(weightMax), Health: health, Incarnation: fmt.Sprint(dice.IntN(2))})
			}

			key := fmt.Sprint(step)
			if p.pick(key, nil, now) != scanForKey(p.admitted(nil, now), key) ||
				p.pickAmong(ranked, key, now) != scanForKey(p.admitted(ranked.rank, now), key) {
				t.Fatalf("seed %d, step %d", seed, step)
			}
		}
	}
}

func TestLB1_SharesFollowTheWeightsHoweverOftenTheInstancesChange(t *testing.T) {
	const rounds = 10
	for seed := range uint64(100) {
		dice := rand.New(rand.NewPCG(seed, 0))
		var weights []uint32
		var total uint32
		for range 1 + dice.IntN(7) {
			weights = append(weights, 1+dice.Uint32N(11))
			total += weights[len(weights)-1]
		}

		p := pickerOf(RoundRobin, weights...)
		var ids strings.Builder
		for range rounds * total {
			if dice.Uint64N(2) < seed%3 {
				p.put(*p.hosts[0].instance)
			}
			ids.WriteString(picks(p, 1, testStart))
		}
		for _, h := range p.hosts {
			expect(t, strings.Count(ids.String(), h.instance.ID), int(rounds*h.instance.Weight))
		}
	}
}

var policyNames = []string{"RoundRobin", "WeightedRandom", "P2C", "RingHash"}

// forEachPicker runs a benchmark with each policy, for a usual number of instances and for more.
func forEachPicker(b *testing.B, run func(*testing.B, *picker)) {
	for policy, name := range policyNames {
		for _, count := range []int{100, 1000, 10_000} {
			b.Run(fmt.Sprintf("%s/%d", name, count), func(b *testing.B) {
				p := pickerOf(Policy(policy))
				for range count {
					p.put(Instance{ID: fmt.Sprint(p.random.Uint64()), Weight: defaultWeight, Health: Up})
				}
				run(b, p)
			})
		}
	}
}

func BenchmarkPick(b *testing.B) {
	forEachPicker(b, func(b *testing.B, p *picker) {
		keys := make([]string, 1<<14)
		for index := range keys {
			keys[index] = fmt.Sprint("user-", p.random.Uint32())
		}
		for call := 0; b.Loop(); call++ {
			p.record(p.pick(keys[call%len(keys)], nil, testStart), true, time.Millisecond, testStart)
		}
	})
}

// BenchmarkChange replaces one instance, and picks once.
func BenchmarkChange(b *testing.B) {
	forEachPicker(b, func(b *testing.B, p *picker) {
		for b.Loop() {
			p.remove(p.hosts[p.random.IntN(len(p.hosts))].instance.ID)
			p.put(Instance{ID: fmt.Sprint(p.random.Uint64()), Weight: defaultWeight, Health: Up})
			p.pick("user", nil, testStart)
		}
	})
}
