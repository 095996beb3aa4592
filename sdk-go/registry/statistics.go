package registry

import (
	"math"
	"slices"
	"time"
)

// The estimate of an instance's load (LB-3).
const (
	// Each failure since the last success multiplies the load by this factor.
	failureFactor = 10
	// A latency decays to about a third in this idle time. Otherwise one slow call would be an instance's last.
	latencyFadesIn = 3 * time.Second
	// An instance counts as fast before its first response, so that it receives a call.
	latencyMin = time.Microsecond
	// The greatest weight of the smoothed latency against a new measurement.
	oldLatencyWeightMax = 0.8
)

// The ejection of failing instances (LB-7).
const (
	failuresMax  = 5
	ejectionStep = 30 * time.Second
	ejectionMax  = 5 * time.Minute

	// The rates of success are compared in each window, if enough instances have had enough calls.
	window         = 10 * time.Second
	windowCallsMin = 100
	windowHostsMin = 5
	// An outlier's rate is more than this many standard deviations below the mean.
	outlierDeviations = 1.9
	// An outlier is ejected only while fewer than one in this many instances are.
	instancesPerEjection = 10
)

// host is one run of an instance, with the statistics of this client's calls.
type host struct {
	// instance is replaced and never changed, so a Pick reads it without a lock.
	instance *Instance
	addr     string
	idHash   uint64
	// Copies from instance. A scan after each change would otherwise follow a second pointer for each host.
	health Health
	weight uint32

	openCalls      int
	latencySeconds float64
	lastCall       time.Time
	failuresInRow  int
	lastFailure    error
	// An ejection resets failuresInRow, but not hasLastCallFailed.
	hasLastCallFailed bool

	ejection        time.Duration
	ejectedUntil    time.Time
	windowCalls     int
	windowSuccesses int
}

// exclusion describes an ejection for the log.
type exclusion struct {
	instance    *Instance
	duration    time.Duration
	reason      string
	lastFailure error
}

func (h *host) isEjected(now time.Time) bool { return now.Before(h.ejectedUntil) }

// isFailing ignores an old failure, as that of an instance in another zone that has had no calls since.
func (h *host) isFailing(now time.Time) bool {
	return h.hasLastCallFailed && now.Sub(h.lastCall) < ejectionStep
}

func (h *host) successRate() float64 { return float64(h.windowSuccesses) / float64(h.windowCalls) }

// freshness returns the weight of the last latency, which decays from 1 to 0. It is 0 before the first call.
func (h *host) freshness(now time.Time) float64 {
	return math.Exp(-now.Sub(h.lastCall).Seconds() / latencyFadesIn.Seconds())
}

// load estimates the cost of one more call.
func (h *host) load(now time.Time) float64 {
	latency := max(h.latencySeconds*h.freshness(now), latencyMin.Seconds())
	// An instance that fails immediately has no open calls, and would look like the least loaded one.
	penalty := math.Pow(failureFactor, float64(min(h.failuresInRow, failuresMax)))
	return float64(h.openCalls+1) * latency * penalty / float64(h.weight)
}

// record counts the result of a call.
func (p *picker) record(h *host, succeeded bool, latency time.Duration, now time.Time) {
	if succeeded {
		oldWeight := min(h.freshness(now), oldLatencyWeightMax)
		h.latencySeconds = h.latencySeconds*oldWeight + latency.Seconds()*(1-oldWeight)
		h.windowSuccesses++
		h.failuresInRow = 0
	} else {
		// A quick failure does not prove that the instance is fast, but a timeout proves that it is slow.
		h.latencySeconds = max(h.latencySeconds, latency.Seconds())
		// Calls that were still open at an ejection don't count towards the next one.
		if !h.isEjected(now) {
			h.failuresInRow++
		}
	}
	h.hasLastCallFailed = !succeeded
	h.windowCalls++
	h.lastCall = now

	if h.failuresInRow >= failuresMax {
		p.ejectIfOthersWork(h, now)
	}
	if !now.Before(p.windowEnd) {
		p.ejectOutliers(now)
		p.startWindow(now)
	}
}

// ejectIfOthersWork ejects a failing instance if another one can take its calls. If all fail, the cause is probably a
// shared one, such as their database or an overload, so all ejections end.
func (p *picker) ejectIfOthersWork(h *host, now time.Time) {
	remaining := notEjected(append(p.usable(), p.withHealth(Degraded)...), now)
	if slices.ContainsFunc(remaining, func(other *host) bool { return !other.isFailing(now) }) {
		p.eject(h, "five failures in a row", now)
		return
	}

	p.version++
	for _, other := range p.hosts {
		other.ejectedUntil = time.Time{}
		// Otherwise the first instance to recover would get the others ejected by their next failure.
		other.failuresInRow = 0
	}
}

// eject takes an instance out of the balancing, for longer each time.
func (p *picker) eject(h *host, reason string, now time.Time) {
	p.version++
	h.failuresInRow = 0
	h.ejection = min(h.ejection+ejectionStep, ejectionMax)
	h.ejectedUntil = now.Add(h.ejection)
	p.exclusions = append(p.exclusions, exclusion{h.instance, h.ejection, reason, h.lastFailure})
}

func (p *picker) ejectOutliers(now time.Time) {
	busy := where(p.hosts, func(h *host) bool { return h.windowCalls >= windowCallsMin })
	if len(busy) < windowHostsMin {
		return
	}

	sum := 0.0
	for _, h := range busy {
		sum += h.successRate()
	}
	mean := sum / float64(len(busy))
	squares := 0.0
	for _, h := range busy {
		distance := h.successRate() - mean
		squares += distance * distance
	}

	rateMin := mean - outlierDeviations*math.Sqrt(squares/float64(len(busy)))
	ejected := len(p.hosts) - len(notEjected(p.hosts, now))
	ejectedMax := max(1, len(p.hosts)/instancesPerEjection)
	for _, h := range notEjected(busy, now) {
		if h.successRate() < rateMin && ejected < ejectedMax {
			ejected++
			p.eject(h, "far fewer successes than the other instances", now)
		}
	}
}

func (p *picker) startWindow(now time.Time) {
	p.windowEnd = now.Add(window)
	for _, h := range p.hosts {
		h.windowCalls = 0
		h.windowSuccesses = 0
	}
}
