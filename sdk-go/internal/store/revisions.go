package store

import (
	"context"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// consistency selects how the revision of a response is checked.
type consistency int

const (
	unordered    consistency = iota // Only the cluster id counts.
	committed                       // The store has reached the revision, but the response may be old.
	serializable                    // An old response is stale.
	linearizable                    // An old response proves a reset.
)

// mark is the state that the client had seen when it sent a request.
type mark struct {
	epoch    context.Context
	revision int64
}

// revisionTracker detects stale reads, and a store that was replaced or restored (C-5).
type revisionTracker struct {
	mu sync.Mutex
	mark
	endEpoch  context.CancelCauseFunc
	clusterID uint64
}

func (s *Store) mark() mark {
	s.seen.mu.Lock()
	defer s.seen.mu.Unlock()
	return s.seen.mark
}

// Epoch returns a context that ends at the next reset of the store, or at the close.
func (s *Store) Epoch() context.Context { return s.mark().epoch }

// ClusterID returns the id of the cluster, or 0 before the first response.
func (s *Store) ClusterID() uint64 {
	s.seen.mu.Lock()
	defer s.seen.mu.Unlock()
	return s.seen.clusterID
}

// checkHeader compares a response with the state before its request, and records it.
func (s *Store) checkHeader(header *pb.ResponseHeader, before mark, level consistency) *Error {
	if header.GetClusterId() == 0 {
		return nil
	}
	seen := &s.seen
	seen.mu.Lock()
	defer seen.mu.Unlock()

	// A request from before the last reset may have reached the old store.
	if before.epoch != seen.epoch {
		return copyOf(ContextError(before.epoch))
	}

	var reset *Error
	isBehind := header.Revision < before.revision
	switch {
	case seen.clusterID != 0 && seen.clusterID != header.ClusterId:
		const text = "cluster id changed: the store was replaced, or the endpoints belong to two clusters"
		reset = Errorf(ClusterReset, "%s cluster_id=%x before=%x", text, header.ClusterId, seen.clusterID)
	case isBehind && level == linearizable:
		const text = "revision went backwards: the store was restored from a backup"
		reset = Errorf(ClusterReset, "%s revision=%d before=%d", text, header.Revision, seen.revision)
	case isBehind && level == serializable:
		return Errorf(StaleRead, "all members that responded lag behind earlier reads")
	case level != unordered:
		seen.revision = max(seen.revision, header.Revision)
	}
	seen.clusterID = header.ClusterId
	if reset == nil {
		return nil
	}

	s.startEpoch(reset, header.Revision)
	return copyOf(reset)
}

// rolledBack records a member's report that the store has lost a write from epoch.
func (s *Store) rolledBack(epoch context.Context, reason string) {
	s.seen.mu.Lock()
	defer s.seen.mu.Unlock()
	if epoch == s.seen.epoch {
		s.startEpoch(Errorf(ClusterReset, "%s", reason), 0)
	}
}

// startEpoch ends all sessions and watches. The caller holds the tracker's mutex.
func (s *Store) startEpoch(reset *Error, revision int64) {
	s.seen.endEpoch(reset)
	s.seen.epoch, s.seen.endEpoch = context.WithCancelCause(s.ctx)
	s.seen.revision = revision
	// A slow log handler must not delay the loss of the sessions.
	s.Go(func(context.Context) { s.Logger().Warn("all sessions and watches are lost: " + reset.Message) })
}
