package store

import (
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// slowRequest is the time after which a request is evidence of an outage, even if it succeeds (E-8).
	slowRequest = 500 * time.Millisecond
	// loggedAfter is the shortest outage that is logged.
	loggedAfter = time.Second
	// Failures that lie further apart than forgottenAfter do not add up: the client was idle between them.
	forgottenAfter = time.Minute
)

// lastOutage covers all clients of the process, because the work of a leader may use any of them.
var lastOutage atomic.Pointer[time.Time]

func recordOutage() { lastOutage.Store(new(time.Now())) }

// OutageSince reports whether the store has failed this process at or after a time (E-8).
func OutageSince(since time.Time) bool {
	last := lastOutage.Load()
	return last != nil && !last.Before(since)
}

// outageLog logs when no member serves the client, and when one serves it again (C-15).
type outageLog struct {
	logger *slog.Logger

	mu           sync.Mutex
	lastServed   time.Time
	lastFailed   time.Time
	failingSince map[*member]time.Time
	// loggedStart is zero unless an outage is logged.
	loggedStart  time.Time
	loggedCauses []causeKind
}

// causeKind groups the causes of an outage by their remedy. Their texts vary too much to log each of them.
type causeKind int

const (
	causeOther causeKind = iota
	causeCertificate
	causeHandshake
)

// kindOfCause reads the text, because gRPC does not keep the type of a connection's error.
func kindOfCause(cause error) causeKind {
	switch text := cause.Error(); {
	case strings.Contains(text, "x509: "):
		return causeCertificate
	case strings.Contains(text, "tls: "):
		return causeHandshake
	default:
		return causeOther
	}
}

func latest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }

func earliest(times ...time.Time) time.Time { return slices.MinFunc(times, time.Time.Compare) }

// failed records that one of the members has not served a request.
func (o *outageLog) failed(m *member, members []*member, sent time.Time, cause error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.loggedStart.IsZero() {
		if kind := kindOfCause(cause); !slices.Contains(o.loggedCauses, kind) {
			o.loggedCauses = append(o.loggedCauses, kind)
			o.logger.Warn("store still unavailable, the cause has changed", "error", cause)
		}
		return
	}

	if o.failingSince == nil || sent.Sub(o.lastFailed) > forgottenAfter {
		o.failingSince = map[*member]time.Time{}
	}
	o.lastFailed = time.Now()
	if o.failingSince[m].IsZero() {
		// One slow request among others that succeed is no outage.
		o.failingSince[m] = latest(sent, o.lastServed)
	}

	start := o.failingSince[m]
	for _, other := range members {
		if o.failingSince[other].IsZero() {
			return
		}
		start = latest(start, o.failingSince[other])
	}
	if time.Since(start) >= loggedAfter {
		o.loggedStart = start
		o.loggedCauses = []causeKind{kindOfCause(cause)}
		o.logger.Warn("store unavailable, retrying", "error", cause)
	}
}

// served records a response that only a member with a leader can give.
func (o *outageLog) served() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.lastServed = time.Now()
	o.failingSince = nil

	if !o.loggedStart.IsZero() {
		// A warning too, so that no filter shows the start of an outage without its end.
		o.logger.Warn("store available again", "duration", time.Since(o.loggedStart).Round(time.Millisecond))
		o.loggedStart = time.Time{}
	}
}

// IsServingSince reports whether the store has served the client after a time, and no outage was logged since.
func (s *Store) IsServingSince(since time.Time) bool {
	s.outages.mu.Lock()
	defer s.outages.mu.Unlock()
	return s.outages.loggedStart.IsZero() && s.outages.lastServed.After(since)
}

// RetryLog logs the failures of one loop. A cause other than an outage is a warning, once until the loop succeeds.
type RetryLog struct{ logged []Code }

// Failed logs that an attempt of the named recipe has failed. The fact begins the line.
func (r *RetryLog) Failed(logger *slog.Logger, name, fact string, err error) {
	if IsExplained(err) || slices.Contains(r.logged, CodeOf(err)) {
		logger.Debug(fact+", will retry", "name", name, "error", err)
		return
	}
	r.logged = append(r.logged, CodeOf(err))
	logger.Warn(fact+", will retry", "name", name, "error", err)
}

// Succeeded makes the next failure a warning again.
func (r *RetryLog) Succeeded() { r.logged = nil }
