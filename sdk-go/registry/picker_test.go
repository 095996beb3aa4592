package registry

import (
	"encoding/json"
	"math"
	"math/rand/v2"
	"os"
	"reflect"
	"strings"
	"testing"
	"time"
)

var testStart = time.Unix(1_000_000, 0)

func expect[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("got %+v, want %+v", got, want)
	}
}

// pickerOf returns a picker with the instances a, b, c and so on.
func pickerOf(policy Policy, weights ...uint32) *picker {
	p := &picker{policy: policy, random: rand.New(rand.NewPCG(1, 2))}
	for index, weight := range weights {
		p.put(Instance{ID: string(rune('a' + index)), Weight: weight, Health: Up})
	}
	return p
}

// picks returns the ids of the next picks.
func picks(p *picker, count int, now time.Time) string {
	var ids strings.Builder
	for range count {
		if h := p.pick("", nil, now); h != nil {
			h.openCalls--
			ids.WriteString(h.instance.ID)
		}
	}
	return ids.String()
}

func expectShare(t *testing.T, p *picker, id string, now time.Time, want float64) {
	t.Helper()
	const count = 2000
	const tolerance = 0.03
	if got := float64(strings.Count(picks(p, count, now), id)) / count; math.Abs(got-want) > tolerance {
		t.Fatalf("share of %s is %v, want %v", id, got, want)
	}
}

func TestLB1_RoundRobinSpreadsPicksEvenlyByWeight(t *testing.T) {
	expect(t, picks(pickerOf(RoundRobin, 5, 1, 1, 0), 14, testStart), "aaabaacaaabaac")
}

func TestLB2_RandomPicksFollowTheWeights(t *testing.T) {
	expectShare(t, pickerOf(WeightedRandom, 600, 300, 100), "b", testStart, 0.3)
}

func TestLB3_TheLessLoadedInstanceIsPicked(t *testing.T) {
	burdens := map[string]func(*picker, *host){
		"open call":    func(_ *picker, h *host) { h.openCalls++ },
		"latency":      func(p *picker, h *host) { p.record(h, true, time.Second, testStart) },
		"fast failure": func(p *picker, h *host) { p.record(h, false, 0, testStart) },
	}
	for name, burden := range burdens {
		t.Run(name, func(t *testing.T) {
			p := pickerOf(P2C, 1, 1)
			expectShare(t, p, "a", testStart, 0.5)
			burden(p, p.hosts[0])
			expectShare(t, p, "a", testStart, 0)
		})
	}
}

func TestLB4_AKeyFindsTheSameInstanceAsInRust(t *testing.T) {
	var vectors []struct {
		Key       string
		Instances []Instance
		Chosen    string
	}
	data, err := os.ReadFile("../testdata/hashing.json")
	expect(t, err, nil)
	expect(t, json.Unmarshal(data, &vectors), nil)
	expect(t, len(vectors) > 0, true)

	for _, vector := range vectors {
		p := pickerOf(RingHash)
		for _, instance := range vector.Instances {
			instance.Health = Up
			p.put(instance)
		}
		chosen := ""
		if h := p.pick(vector.Key, nil, testStart); h != nil {
			chosen = h.instance.ID
		}
		expect(t, chosen, vector.Chosen)
	}
}

func TestLB5_TheOwnZoneIsPreferredIfItHasEnoughInstances(t *testing.T) {
	sharesOfFirst := map[string]float64{"xxyyyy": 0.5, "xxyyy": 0.2, "xyyyyy": 1.0 / 6, "xxyyyyyyyy": 0.2}
	for zones, share := range sharesOfFirst {
		p := pickerOf(RoundRobin)
		p.zone = "x"
		for index, zone := range zones {
			p.put(Instance{ID: string(rune('a' + index)), Weight: 1, Health: Up, Zone: string(zone)})
		}
		expectShare(t, p, "a", testStart, share)
	}
}

func TestLB7_FiveFailuresEjectAnInstanceForLongerEachTime(t *testing.T) {
	p := pickerOf(RoundRobin, 1, 1)
	now := testStart
	for round := 1; round <= 12; round++ {
		for range 5 {
			expect(t, p.hosts[0].isEjected(now), false)
			p.record(p.hosts[0], false, 0, now)
		}

		now = now.Add(min(time.Duration(round)*30*time.Second, 5*time.Minute))
		expect(t, picks(p, 2, now.Add(-time.Second)), "bb")
	}

	p.eject(p.hosts[0], "test", now)
	p.put(Instance{ID: "a", Weight: 1, Health: Up, Incarnation: "restarted"})
	expect(t, picks(p, 2, now), "ab")
}

func TestLB7_EveryFailingInstanceIsAvoidedWhileAnotherWorks(t *testing.T) {
	for seed := range uint64(100) {
		dice := rand.New(rand.NewPCG(seed, 0))
		p := &picker{policy: Policy(dice.IntN(int(RingHash) + 1)), zone: "own", random: dice}
		hanging := 1 + dice.IntN(6)
		for index := range hanging {
			p.put(Instance{ID: string(rune('a' + index)), Host: "hangs", Weight: 1, Health: Up, Zone: "own"})
		}
		// The working instances may all be degraded, or in another zone.
		health := []Health{Up, Degraded}[dice.IntN(2)]
		zone := []string{"own", "other"}[dice.IntN(2)]
		for index := range 1 + dice.IntN(6) {
			p.put(Instance{ID: string(rune('A' + index)), Host: "works", Weight: 1, Health: health, Zone: zone})
		}

		calls := map[string]int{}
		for call := range 200 {
			h := p.pick(string(rune(call)), nil, testStart)
			h.openCalls--
			calls[h.instance.Host]++
			p.record(h, h.instance.Host == "works", 0, testStart)
		}
		if calls["hangs"] > hanging*failuresMax {
			t.Errorf("seed %d: %v", seed, calls)
		}
	}
}

func TestLB7_AnInstanceWithFarFewerSuccessesIsEjected(t *testing.T) {
	p := pickerOf(RoundRobin, 1, 1, 1, 1, 1, 1)
	for call := range 2 * windowCallsMin {
		for index, h := range p.hosts {
			p.record(h, index > 0 || call%2 == 0, 0, testStart)
		}
	}
	expect(t, picks(p, 6, testStart), "abcdef")

	later := testStart.Add(window)
	p.record(p.hosts[1], true, 0, later)
	expect(t, picks(p, 5, later), "bcdef")
}

func TestLB8_HealthIsIgnoredIfFewerThanHalfAreUsable(t *testing.T) {
	for want, states := range map[string][]Health{
		"abab": {Up, Up, Degraded, Down},
		"bbbb": {Down, Degraded, Draining, Starting},
		"abca": {Up, Degraded, Down, Maintenance},
		"":     {Draining, Starting, Maintenance, Draining},
	} {
		p := pickerOf(RoundRobin, 1, 1, 1, 1)
		for index, health := range states {
			changed := *p.hosts[index].instance
			changed.Health = health
			p.put(changed)
		}
		expect(t, picks(p, 4, testStart), want)
	}
}
