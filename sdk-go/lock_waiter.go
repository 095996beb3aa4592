package folkmoot

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// waiter is a key in a queue, from its creation to its deletion. Once admitted, it holds the lock or leadership.
type waiter struct {
	*Fence
	queue      *queue
	ticket     *ticket
	watchTimer *time.Timer
	// maybeInFlight is set if a delayed request may create the key again after its deletion.
	maybeInFlight bool

	// unlist removes an admitted waiter from the names with which the session logs its loss.
	unlist     func()
	isReleased atomic.Bool
}

// admit turns the waiter into the holder, unless its wait has ended with err.
func (w *waiter) admit(ctx context.Context, err error) (*waiter, error) {
	if err == nil && w.queue.kind == kindElection {
		err = recordLeader(ctx, w, "")
	}
	if err == nil {
		err = w.Check()
	}
	if err != nil {
		w.abandon(ctx)
		return nil, err
	}

	w.unlist = w.session.Hold(w.queue.kind.noun(), w.queue.name)
	return w, nil
}

// stop ends the waiter within this process.
func (w *waiter) stop() {
	w.end(w.released())
	w.watchTimer.Stop()
	w.ticket.giveUp()
}

// abandon leaves the queue after a failed wait. The caller revokes a private lease, which deletes the key.
func (w *waiter) abandon(ctx context.Context) {
	w.stop()
	if w.queue.private != nil {
		return
	}

	cleanUp(ctx, w.session.Store(), func(ctx context.Context) {
		_, err := w.deleteKey(ctx)
		w.openGate(err)
	})
}

// openGate lets the session's next goroutine into the queue, after a deletion with this result.
func (w *waiter) openGate(err error) {
	w.ticket.discard()
	if w.maybeInFlight || err != nil {
		w.queue.watchForOrphans()
	}
}

// release deletes the holder's key. If ctx ends first, the deletion continues in the background.
func (w *waiter) release(ctx context.Context) (wasHeld bool, err error) {
	if ctx == nil {
		return false, store.ErrNoContext
	}
	if w.isReleased.Swap(true) {
		return false, nil
	}
	wasLost := store.IsLoss(w.Check())
	w.stop()
	w.unlist()

	wasHeld, err = w.deleteKey(ctx)
	wasHeld = wasHeld && !wasLost
	switch private := w.queue.private; {
	case private != nil:
		mayServeAgain := wasHeld && w.queue.kind == kindLock && !w.isExposed.Load()
		if !mayServeAgain || !private.spares.offer(private) {
			closeBriefly(ctx, w.session)
		}
	case err != nil && ctx.Err() != nil:
		w.abandon(ctx)
	default:
		w.openGate(err)
	}
	return wasHeld, err
}

// setValue replaces the key's value, which was last written at the revision modified, and returns the new revision.
// The comparison keeps a delayed request from replacing a newer value (E-2).
func (w *waiter) setValue(ctx context.Context, value string, modified int64, commit committer) (int64, error) {
	for {
		txn := when(w.holds(), modifiedAt(w.key, modified)).do(putLeased(w.session, w.key, value))
		response, err := commit(txn.otherwise(clientv3.OpGet(w.key)), ctx, w.session)
		if err != nil {
			return modified, err
		}
		if response.Succeeded {
			return response.Header.GetRevision(), nil
		}

		own := firstKeyAt(response, 0)
		if own == nil || own.CreateRevision != w.created {
			return modified, w.missingKey()
		}
		// An attempt without a response was applied. It belongs to this call, or to an earlier one.
		modified = own.ModRevision
		if string(own.Value) == value {
			return modified, nil
		}
	}
}

// scopeKey finds the holder of a queue in the context of its work.
type scopeKey struct {
	connection *store.Store
	name       string
	// session is nil for private sessions, which all count as one.
	session *store.Session
}

func (q *queue) scope() scopeKey {
	key := scopeKey{connection: q.session.Store(), name: q.name}
	if q.private == nil {
		key.session = q.session
	}
	return key
}

// checkNotHeld fails within the work of a holder for which this call would wait (M-11).
func (q *queue) checkNotHeld(ctx context.Context) error {
	if holder, ok := ctx.Value(q.scope()).(*waiter); ok && !holder.isReleased.Load() {
		return store.Errorf(store.FailedPrecondition, "already held by this work, which would wait for itself name=%q", q.name)
	}
	return nil
}

// run calls work with a context that ends at a loss, and releases, also after a panic. loss is set unless the store
// has confirmed that the key was held throughout.
func (w *waiter) run(ctx context.Context, work func(context.Context) error) (failure, loss error) {
	scoped, cancel := store.Join(context.WithValue(ctx, w.queue.scope(), w), w.valid)
	defer func() {
		cancel()
		// Work that has released by itself has received the result of that.
		if w.isReleased.Load() {
			return
		}

		// A cancelled program often exits next, and its successor would then wait for the TTL.
		releasing, cancel := outlasting(ctx, withdrawalMax)
		defer cancel()
		noticed := w.Check()
		wasHeld, err := w.release(releasing)
		loss = cmp.Or(noticed, err)
		if loss == nil && !wasHeld {
			loss = store.Errorf(w.lossCode, "%s was lost before the work was done name=%q", w.queue.kind.noun(), w.queue.name)
		}
	}()
	return work(scoped), nil
}

// outcome returns the error of scoped work. It keeps the work's own error, unless that only repeats the loss.
func outcome(failure, loss error) error {
	switch {
	case loss == nil || errors.Is(failure, store.CodeOf(loss)):
		return failure
	case failure == nil || errors.Is(failure, context.Canceled):
		return loss
	}
	return errors.Join(loss, failure)
}
