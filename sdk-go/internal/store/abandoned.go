package store

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	revocationsAtOnce  = 16
	revocationPauseMax = time.Second
)

// abandonedLeases wait for their revocation. An outage of the store doesn't count against a lease, so the keys of a lost
// session would otherwise block their locks, ticks and partitions for up to another TTL afterwards (S-5).
type abandonedLeases struct {
	// flushing keeps sessions that open together from all sending the same revocations.
	flushing chan struct{}
	// changed ends the pause of the task, which can be long after a refusal (C-17).
	changed chan struct{}

	mu sync.Mutex
	// leases is nil unless a task is revoking them. The store grants no others during an outage, which bounds them.
	leases map[clientv3.LeaseID]struct{}
}

// Abandon revokes a lease in the background, until the store responds or is closed.
func (s *Store) Abandon(lease clientv3.LeaseID) {
	s.abandoned.mu.Lock()
	defer s.abandoned.mu.Unlock()
	if s.abandoned.leases == nil {
		s.abandoned.leases = map[clientv3.LeaseID]struct{}{}
		s.Cleanup(s.keepRevoking)
	}
	s.abandoned.leases[lease] = struct{}{}
	notify(s.abandoned.changed)
}

func (s *Store) keepRevoking(ctx context.Context) {
	backoff := Backoff{Max: revocationPauseMax}
	for ctx.Err() == nil && !s.abandoned.endTaskIfDone() {
		if err := s.revokeAbandoned(ctx); err != nil {
			select {
			case <-time.After(backoff.NextAfter(err)):
			case <-s.abandoned.changed:
			case <-ctx.Done():
			}
		}
	}
}

// flushAbandoned tries all revocations now, without waiting for the backoff.
func (s *Store) flushAbandoned(limit time.Duration) {
	ctx, cancel := context.WithTimeout(s.ctx, limit)
	defer cancel()

	select {
	case s.abandoned.flushing <- struct{}{}:
		_ = s.revokeAbandoned(ctx)
		<-s.abandoned.flushing
	case <-ctx.Done():
	}
}

// revokeAbandoned returns the error of a revocation that must be repeated, if there is one.
func (s *Store) revokeAbandoned(ctx context.Context) error {
	c := call{method: pb.Lease_LeaseRevoke_FullMethodName, safety: idempotent, backoff: Backoff{Max: revocationPauseMax}}
	var outage atomic.Pointer[error]
	revoke := func(lease clientv3.LeaseID) {
		if err := s.invoke(ctx, c, &pb.LeaseRevokeRequest{ID: int64(lease)}, &pb.LeaseRevokeResponse{}); IsOutage(err) {
			outage.Store(&err)
		} else {
			s.abandoned.remove(lease)
		}
	}

	for leases := range slices.Chunk(s.abandoned.list(), revocationsAtOnce) {
		var requests sync.WaitGroup
		for _, lease := range leases {
			requests.Go(func() { revoke(lease) })
		}
		requests.Wait()
	}
	if err := outage.Load(); err != nil {
		return *err
	}
	return nil
}

func (a *abandonedLeases) list() []clientv3.LeaseID {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Collect(maps.Keys(a.leases))
}

func (a *abandonedLeases) remove(lease clientv3.LeaseID) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.leases, lease)
	notify(a.changed)
}

func (a *abandonedLeases) endTaskIfDone() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.leases) == 0 {
		a.leases = nil
	}
	return a.leases == nil
}
