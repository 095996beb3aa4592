package store

import (
	"cmp"
	"context"
	"math/rand/v2"
	"time"
)

const (
	backoffFirst = 50 * time.Millisecond
	backoffMax   = 5 * time.Second
)

const (
	// A pause grows by this part of the time for which the store has refused the attempts, so that work resumes soon
	// after a short refusal.
	refusalDivisor    = 8
	refusalPauseFirst = 200 * time.Millisecond
	refusalPauseMax   = time.Minute
	// An attempt that lasts longer than refusedWithin was accepted, so the next refusal starts with short pauses again.
	refusedWithin = 10 * time.Second
)

// Backoff yields random pauses whose limit doubles from First to Max. The zero value goes from 50 ms to 5 s (C-3).
type Backoff struct {
	First time.Duration
	Max   time.Duration
	limit time.Duration
	// refusedSince and retryAt describe a series of attempts that the store has refused.
	refusedSince time.Time
	retryAt      time.Time
}

// BackoffWithin returns a backoff that leaves many attempts within the TTL of a lease.
func BackoffWithin(ttl time.Duration) Backoff {
	const attemptsMin = 10
	return Backoff{Max: min(max(ttl/attemptsMin, backoffFirst), backoffMax)}
}

// Next returns the next pause.
func (b *Backoff) Next() time.Duration {
	b.limit = min(cmp.Or(2*b.limit, b.First, backoffFirst), cmp.Or(b.Max, backoffMax))
	return rand.N(b.limit + 1)
}

// NextAfter returns the pause after err. A lasting refusal needs an operator, so its pauses grow to a minute (C-17).
func (b *Backoff) NextAfter(err error) time.Duration {
	if !IsRefusal(err) {
		return b.Next()
	}

	if time.Since(b.retryAt) > refusedWithin {
		b.refusedSince = time.Now()
	}
	limit := min(refusalPauseFirst+time.Since(b.refusedSince)/refusalDivisor, refusalPauseMax)
	pause := limit - rand.N(limit/2)
	b.retryAt = time.Now().Add(pause)
	return pause
}

// Reset returns to the first limit, after a success.
func (b *Backoff) Reset() { *b = Backoff{First: b.First, Max: b.Max} }

// Wait sleeps for the next pause. It fails if ctx ends.
func (b *Backoff) Wait(ctx context.Context) error { return Sleep(ctx, b.Next()) }

// Sleep waits for a time. It fails if ctx ends.
func Sleep(ctx context.Context, pause time.Duration) error {
	select {
	case <-ctx.Done():
	case <-time.After(pause):
	}
	return ContextError(ctx)
}

// notify wakes the receiver of a channel with a buffer of one, unless that is pending already.
func notify(wake chan<- struct{}) {
	select {
	case wake <- struct{}{}:
	default:
	}
}
