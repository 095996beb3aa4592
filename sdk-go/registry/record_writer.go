package registry

import (
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	// A write fails only if another one succeeds, so writeAttemptsMax lets all workers start or stop at once.
	writeAttemptsMax = 2 * workersMax
	// The bounds of the random pause after a write has lost against another one.
	writePauseFirst = 2 * time.Millisecond
	writePauseMax   = 100 * time.Millisecond
)

// recordWriter sends the requests with which one worker joins, updates and leaves its instance's record.
//
// Every write is a compare-and-swap, so it may be repeated (C-4). The worker whose lease the record has is its holder.
type recordWriter struct {
	workerState
	store *store.Store
	// stored is the instance's key as of revision, or nil.
	stored   *mvccpb.KeyValue
	revision int64
	// deleted is a record that was deleted while it listed this worker, until that deletion has been counted.
	deleted    *mvccpb.KeyValue
	wasDeleted bool
}

func (w *recordWriter) key() string {
	return w.layout.prefix + w.last.instance.Service + "/" + w.last.instance.ID
}

func (w *recordWriter) note() drainNote { return drainNote{w.store, w.key()} }

// observe notes the state of the key at a revision.
func (w *recordWriter) observe(kv *mvccpb.KeyValue, revision int64) {
	if kv.GetCreateRevision() != w.stored.GetCreateRevision() {
		if earlier, _ := w.layout.readShared(w.stored); earlier.lists(w.own) {
			w.deleted = w.stored
		}
	}
	w.stored = kv
	w.revision = revision
}

func (w *recordWriter) read(ctx context.Context) error {
	response, err := w.store.Get(ctx, w.key())
	if err == nil {
		w.observe(first(response.Kvs), response.Header.GetRevision())
	}
	return err
}

// swap applies write if the key is unchanged, and reads the key in either case.
func (w *recordWriter) swap(ctx context.Context, write clientv3.Op) (isApplied bool, err error) {
	isUnchanged := clientv3.Compare(clientv3.ModRevision(w.key()), "=", w.stored.GetModRevision())
	get := clientv3.OpGet(w.key())
	response, err := w.store.Txn(store.Idempotent(ctx)).If(isUnchanged).Then(write, get).Else(get).Commit()
	if err != nil {
		return false, err
	}
	w.observe(findKey(response, w.key()), response.Header.GetRevision())
	return response.Succeeded, nil
}

func (w *recordWriter) put(ctx context.Context, record sharedRecord, lease clientv3.OpOption) (isApplied bool, err error) {
	return w.swap(ctx, clientv3.OpPut(w.key(), record.encode(), lease))
}

// retry repeats an attempt that has lost against another write, each time with the newest record.
func (w *recordWriter) retry(ctx context.Context, attempt func() (isDone bool, err error)) error {
	backoff := store.Backoff{First: writePauseFirst, Max: writePauseMax}
	for range writeAttemptsMax {
		if isDone, err := attempt(); isDone || err != nil {
			return err
		}
		_ = backoff.Wait(ctx)
		if err := w.read(ctx); err != nil {
			return err
		}
	}
	return store.Errorf(store.Conflict, "record changed during every attempt to put it key=%q", w.key())
}

// join registers the worker with a new lease.
func (w *recordWriter) join(ctx context.Context, lease clientv3.LeaseID, onConflict OnConflict) error {
	w.own.lease = lease
	if err := w.read(ctx); err != nil {
		return err
	}

	// Deletions are counted for each session.
	w.deleted = nil
	w.wasDeleted = false
	return w.write(ctx, onConflict)
}

// write brings the stored record up to date, and sends no request if it is. It fails with AlreadyRegistered if another
// instance has the id, or after the record's second deletion.
func (w *recordWriter) write(ctx context.Context, onConflict OnConflict) error {
	return w.retry(ctx, func() (bool, error) { return w.tryWrite(ctx, onConflict) })
}

func (w *recordWriter) tryWrite(ctx context.Context, onConflict OnConflict) (isDone bool, err error) {
	if err := w.countDeletion(ctx); err != nil {
		return false, err
	}
	if !w.hasJoined {
		w.findExited(w.siblings().workers)
	}

	nowMs := time.Now().UnixMilli()
	next, record := w.plan(w.stored, nowMs)
	switch {
	case next == planKeep:
		w.accept(record)
		return true, nil
	case next == planUpdate:
		// An operator's edit must survive even if the record expires before this write succeeds.
		if w.hasJoined {
			w.last = record
		}
	case next == planConflict && onConflict != Takeover:
		return false, w.conflict()
	default:
		if err := checkSpelling(ctx, w.store, w.layout.prefix, w.last.instance.Service); err != nil {
			return false, err
		}
		drain, err := w.note().read(ctx)
		if err != nil {
			return false, err
		}
		if drain != "" {
			record.setByOperator(drain, nowMs)
		}
	}

	if err := checkShared(record); err != nil {
		return false, err
	}
	isDone, err = w.put(ctx, record, clientv3.WithLease(w.own.lease))
	if isDone {
		w.accept(record)
	}
	return isDone, err
}

func (w *recordWriter) conflict() error {
	otherAddress := ""
	if other := w.layout.read(w.stored); other != nil {
		otherAddress = other.Addr()
	}
	return store.Errorf(store.AlreadyRegistered, "another instance is registered under this id, give each server its own "+
		"id or FOLKMOOT_INSTANCE_ID key=%q address=%q other_address=%q", w.key(), w.last.instance.Addr(), otherAddress)
}

// accept notes that the store has this record.
func (w *recordWriter) accept(record sharedRecord) {
	w.last = record
	w.hasJoined = true
	w.expiring = 0
	clear(w.dead)
}

// countDeletion fails if an operator has deleted the record for the second time.
func (w *recordWriter) countDeletion(ctx context.Context) error {
	if w.deleted == nil {
		return nil
	}
	lease := leaseOf(w.deleted)
	w.deleted = nil

	// The end of a lease deletes the record too.
	if state, err := w.stateOf(ctx, lease); err != nil || state == leaseExpired {
		return err
	}
	if w.wasDeleted {
		return store.Errorf(store.AlreadyRegistered, "record was deleted twice key=%q", w.key())
	}
	w.wasDeleted = true
	return nil
}

// leave removes the worker from the record, and puts that on a sibling's lease. The last worker deletes it. cause is the
// reason for the registration's end.
func (w *recordWriter) leave(ctx context.Context, cause error) error {
	if err := w.read(ctx); err != nil {
		return err
	}
	return w.retry(ctx, func() (bool, error) { return w.tryLeave(ctx, cause) })
}

func (w *recordWriter) tryLeave(ctx context.Context, cause error) (isDone bool, err error) {
	nowMs := time.Now().UnixMilli()
	w.findExited(w.siblings().workers)
	record, _ := w.ownRecord(w.stored, nowMs)
	if !record.lists(w.own) {
		return true, nil
	}

	rest := record.without(w.own.hasSameID)
	successor, err := w.findSuccessor(ctx, rest.workers)
	if err != nil {
		return false, err
	}
	if successor != 0 {
		rest.updateHealth(nowMs)
		return w.handOver(ctx, rest, successor)
	}

	if final, isNeeded := lastReport(record, cause); isNeeded {
		w.own.report = final
		record.workers = []worker{w.own}
		record.setByOperator(Up, nowMs)
		isApplied, err := w.put(ctx, record, clientv3.WithIgnoreLease())
		if err != nil {
			// A full store refuses the put, and still accepts the deletion.
			w.store.Logger().Warn("last state of the instance not recorded", "key", w.key(), "error", err)
		} else if !isApplied {
			return false, nil
		}
	}
	return w.swap(ctx, clientv3.OpDelete(w.key()))
}

func (w *recordWriter) handOver(ctx context.Context, record sharedRecord, successor clientv3.LeaseID) (isDone bool, err error) {
	isDone, err = w.put(ctx, record, clientv3.WithLease(successor))
	switch store.CodeOf(err) {
	case store.LeaseNotFound:
		// The successor has just ended.
		return false, nil
	case store.PermissionDenied:
		// After a token's rotation, the lease can be another user's (S-17). Its worker takes the record over when it
		// sees that the holder has left.
		return w.put(ctx, record, clientv3.WithIgnoreLease())
	}
	return isDone, err
}

// lastReport returns the state to write before the deletion: the last record is Down exactly after a crash.
func lastReport(record sharedRecord, cause error) (final report, isNeeded bool) {
	if failure, hasCrashed := errors.AsType[crash](cause); hasCrashed && record.drain() == "" {
		return failure.report, true
	}
	return shuttingDown, record.instance.Health == Down
}

func first(kvs []*mvccpb.KeyValue) *mvccpb.KeyValue {
	if len(kvs) == 0 {
		return nil
	}
	return kvs[0]
}

// findKey returns a key that a transaction has read, or nil.
func findKey(response *clientv3.TxnResponse, key string) *mvccpb.KeyValue {
	for _, part := range response.Responses {
		if kv := first(part.GetResponseRange().GetKvs()); string(kv.GetKey()) == key {
			return kv
		}
	}
	return nil
}
