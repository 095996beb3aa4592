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

// Backoff yields random pauses whose limit doubles from First to Max. The zero value goes from 50 ms to 5 s (C-3).
type Backoff struct {
	First time.Duration
	Max   time.Duration
	limit time.Duration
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

// Reset returns to the first limit, after a success.
func (b *Backoff) Reset() { b.limit = 0 }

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
