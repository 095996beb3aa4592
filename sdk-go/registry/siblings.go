package registry

import (
	"context"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// processCheckInterval must be well below the second for which a dead process keeps its lease (S-13).
	processCheckInterval = 200 * time.Millisecond
	// A lease is about to expire with less than this part of its TTL. A running worker renews it at two thirds.
	expiringDivisor = 3
	// leaseChecksPerTTL puts two checks into the last third of a lease.
	leaseChecksPerTTL = 6
)

type leaseState int

const (
	leaseRenewed leaseState = iota
	leaseExpiring
	leaseExpired
)

type leaseStates map[clientv3.LeaseID]leaseState

func (w *recordWriter) stateOf(ctx context.Context, lease clientv3.LeaseID) (leaseState, error) {
	remaining, granted, err := w.store.TimeToLive(ctx, lease)
	switch {
	case remaining < 0:
		return leaseExpired, err
	case remaining < granted/expiringDivisor:
		return leaseExpiring, err
	default:
		return leaseRenewed, err
	}
}

func (w *recordWriter) isHolder() bool { return leaseOf(w.stored) == w.own.lease }

// siblings returns the stored record without this worker.
func (w *recordWriter) siblings() sharedRecord {
	record, _ := w.layout.readShared(w.stored)
	return record.without(w.own.hasSameID)
}

// monitored returns the siblings that this worker checks: the holder checks all, and the others only the holder.
func (w *recordWriter) monitored() []worker {
	siblings := w.last.without(w.own.hasSameID).workers
	if w.isHolder() {
		return siblings
	}
	return slices.DeleteFunc(siblings, func(sibling worker) bool { return sibling.lease != leaseOf(w.stored) })
}

// findExited marks the siblings whose process has exited as dead.
func (w *recordWriter) findExited(siblings []worker) (hasFound bool) {
	for _, sibling := range siblings {
		if w.own.seesExitOf(sibling) {
			w.dead[sibling.lease] = true
			hasFound = true
		}
	}
	return hasFound
}

// checkLeases looks for siblings that no longer renew their lease: they are frozen, cut off, or have died out of sight.
// It runs in the background, so that a slow response delays no write. Pass its result to noteLeases.
func (w *recordWriter) checkLeases(ctx context.Context) <-chan leaseStates {
	siblings := w.monitored()
	result := make(chan leaseStates, 1)
	w.store.Go(func(context.Context) {
		states := leaseStates{}
		for _, sibling := range siblings {
			state, err := w.stateOf(ctx, sibling.lease)
			if err != nil {
				w.store.Logger().Debug("leases of the other workers not checked", "error", err)
				break
			}
			states[sibling.lease] = state
		}
		result <- states
	})
	return result
}

func (w *recordWriter) noteLeases(states leaseStates) {
	for lease, state := range states {
		switch state {
		case leaseExpiring:
			w.expiring = lease
		case leaseExpired:
			w.dead[lease] = true
		}
	}
}

// findSuccessor returns the lease of a worker that can hold the record, or 0. It prefers one that is being renewed, and
// then the present holder.
func (w *recordWriter) findSuccessor(ctx context.Context, workers []worker) (clientv3.LeaseID, error) {
	var leases []clientv3.LeaseID
	for _, candidate := range workers {
		if candidate.lease == leaseOf(w.stored) {
			leases = slices.Insert(leases, 0, candidate.lease)
		} else {
			leases = append(leases, candidate.lease)
		}
	}

	var expiring clientv3.LeaseID
	for _, lease := range leases {
		state, err := w.stateOf(ctx, lease)
		if err != nil || state == leaseRenewed {
			return lease, err
		}
		if state == leaseExpiring {
			expiring = lease
		}
	}
	return expiring, nil
}
