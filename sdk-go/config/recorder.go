package config

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	// In a namespace with up to fewReaders, each reads the reports as soon as it has accepted a release.
	fewReaders = 32
	// A reader reads the reports again within this time for each reader, so all together do it about twice a second.
	pausePerReader    = time.Second
	recordAttemptsMax = 8
	// afterFailure is the time in which the reader that has failed updates its report, or returns after a crash.
	afterFailure = 5 * time.Second
)

// recordRejection blames the last change if it is a pending release that this reader may decide, and else its own
// namespace (CF-26). It returns only the errors that another attempt can overcome.
func (r *reporter) recordRejection(ctx context.Context, now progress) error {
	last := now.statuses.latest()
	if now.outcome != outcomeRejected || last.changedAt == 0 || now.statuses.state(now.version) == stateFailed {
		return nil
	}

	own := now.statuses[len(now.statuses)-1]
	// A service must not stop a base namespace for all others while its own change may be the cause.
	if last.state != statePending || own.fallback > 0 || own.hasFailure() {
		last = own
	}
	err := r.record(ctx, now, last)
	if errors.Is(err, store.PermissionDenied) && last.namespace != own.namespace {
		err = r.record(ctx, now, own)
	}

	if store.IsOutage(err) || ctx.Err() != nil {
		return err
	}
	// A reader that may not report has had its warning.
	if err != nil && r.session != nil {
		r.warn("release could not be marked as failed", "error", err)
	}
	return nil
}

// recordCheck notes that a health check period begins. A missing permission or a full quota must not hold back the
// release, so it returns only the errors of an outage.
func (r *reporter) recordCheck(ctx context.Context, now progress) error {
	now.outcome = outcomeChecking
	for _, s := range now.statuses.pending() {
		if err := r.record(ctx, now, s); store.IsOutage(err) {
			return err
		}
	}
	return nil
}

// recordSuccess tries to mark the accepted releases as stable. It returns the pause before the next attempt, or 0 if
// none is due. Attempts are repeated because the last reader that a release waits for may die without a word.
func (r *reporter) recordSuccess(ctx context.Context, now progress, isFirst bool) time.Duration {
	if now.outcome != outcomeAccepted || r.session == nil {
		return 0
	}

	var pause time.Duration
	for _, s := range now.statuses.undecided(now.version) {
		if isFirst && s.stops(now.version) {
			pause = max(pause, afterFailure)
			continue
		}
		readers := int64(1)
		count, err := r.store.Get(ctx, keyOf(s.namespace, readersFolder), clientv3.WithPrefix(), clientv3.WithCountOnly())
		if err == nil {
			readers = max(readers, count.Count)
		}
		if !isFirst || readers <= fewReaders {
			err = r.record(ctx, now, s)
		}
		if !errors.Is(err, store.PermissionDenied) {
			pause = max(pause, time.Millisecond, rand.N(pausePerReader*time.Duration(readers)))
		} else if !r.denied[s.namespace] {
			r.denied[s.namespace] = true
			r.store.Logger().Warn("user may not mark a release as stable; grant role permit --config-report",
				"namespace", s.namespace)
		}
	}
	return pause
}

// record stores an outcome for the reader's release. In a rollout, a rejection also stops a later release for all
// readers, which is the likely cause.
func (r *reporter) record(ctx context.Context, now progress, s status) error {
	if s.isMainNewer && now.outcome == outcomeRejected {
		if err := r.recordOn(ctx, keyOf(s.namespace, stateName), now, s); err != nil {
			return err
		}
	}
	return r.recordOn(ctx, s.stateKey(), now, s)
}

// recordOn applies the rules to one state key. It does nothing if the head has changed, which the reader is about to
// receive.
func (r *reporter) recordOn(ctx context.Context, key string, now progress, s status) error {
	isOwnKey := key == s.stateKey()
	for range recordAttemptsMax {
		conditions := []clientv3.Cmp{
			clientv3.Compare(clientv3.ModRevision(keyOf(s.namespace, headName)), "=", s.headRevision),
		}
		read, err := r.store.Txn(store.Idempotent(ctx)).If(conditions...).Then(clientv3.OpGet(key)).Commit()
		if err != nil || len(read.Responses) == 0 {
			return err
		}
		kv := firstOf(read.Responses[0].GetResponseRange().GetKvs())
		conditions = append(conditions, clientv3.Compare(clientv3.ModRevision(key), "=", kv.GetModRevision()))

		found := readFindings(kv)
		known := evidence{Outcome: now.outcome, IsLeaving: now.isLeaving, IsRollout: s.isSelected && isOwnKey}
		known.HasCheck = r.restart != nil
		known.NeedsCheck = found.NeedsCheck
		known.State = storedState(kv, s.headRevision, s.state == stateStable && isOwnKey)
		if found.hasFailureOf(now.version) {
			known.State = stateFailed
		}
		if !isOwnKey && known.State != statePending {
			return nil
		}
		if now.outcome == outcomeAccepted {
			if known.IsAwaited, err = r.isAwaited(ctx, s, found, known.State); err != nil {
				return err
			}
		}

		var change clientv3.Op
		switch known.decide() {
		case noChange:
			return nil
		case markStable:
			// This reader has yet to receive the failure, and its cause may have yet to show in a report.
			if !found.hasSameFailure(s.findings) {
				return nil
			}
			reported := clientv3.CreateRevision(keyOf(s.namespace, readersFolder))
			if known.State == stateFailed {
				reported = clientv3.ModRevision(keyOf(s.namespace, readersFolder))
			}
			conditions = append(conditions, clientv3.Compare(reported, "<", read.Header.GetRevision()+1).WithPrefix())
			change = clientv3.OpDelete(key)
		case requireCheck:
			found.NeedsCheck = true
			change = clientv3.OpPut(key, string(encode(found)))
		case recordPass:
			if found.hasPassed(r.identity.ID) {
				return nil
			}
			found.Passed = append(found.Passed, digest([]byte(r.identity.ID)))
			change = clientv3.OpPut(key, string(encode(found)))
		case recordFailure:
			found.Failure = &storedFailure{r.identity.ID, shorten(now.rejection, stateReasonCharsMax), now.version}
			change = clientv3.OpPut(key, string(encode(found)))
		}

		written, err := r.store.Txn(store.Idempotent(ctx)).If(conditions...).Then(change).Commit()
		if err != nil || written.Succeeded {
			return err
		}
	}
	return store.Errorf(store.Unavailable, "other readers keep changing the state of the release")
}

func firstOf(kvs []*mvccpb.KeyValue) *mvccpb.KeyValue {
	if len(kvs) == 0 {
		return nil
	}
	return kvs[0]
}

// isAwaited reports whether another reader of the release has yet to accept it.
func (r *reporter) isAwaited(ctx context.Context, s status, found findings, state releaseState) (bool, error) {
	if len(found.Passed) >= passesMax && state != stateFailed {
		return false, nil
	}
	reports, isPartial, err := readReports(ctx, r.store, s.namespace)
	return isPartial || slices.ContainsFunc(reports, func(other *report) bool {
		// The main release also waits for the readers of a rollout, because an abort returns them to it.
		receivesIt := !s.isSelected || s.rollout.selects(s.namespace, &other.identity)
		repeatsPass := other.isChecking(checkRepeatsNewest) && found.hasPassed(other.ID)
		hasNeverWorked := other.Release == 0 && other.Phase == phaseSettled && other.Rejection != nil
		isOwn := other.key == r.reportKey(s.namespace)
		isExcused := state != stateFailed && (repeatsPass || hasNeverWorked)
		return receivesIt && !isOwn && !other.runs(s.release) && !isExcused
	}), err
}

// hasUnseenFailure reports whether the store has a failure that the reader has not received yet.
func (r *reporter) hasUnseenFailure(ctx context.Context, seen statuses) (bool, error) {
	for _, s := range seen {
		response, err := r.store.Get(ctx, s.stateKey())
		if errors.Is(err, store.PermissionDenied) {
			continue
		}
		if err != nil {
			return false, err
		}
		found := readFindings(firstOf(response.Kvs))
		if found.hasFailure() && !found.hasSameFailure(s.findings) {
			return true, nil
		}
	}
	return false, nil
}
