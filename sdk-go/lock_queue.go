package folkmoot

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// shortQueue is the most keys that a waiter reads when it joins.
const shortQueue = 16

// queue is one session's access to the wait queue of a lock or election. Each waiter puts a key below the name. The
// oldest key holds the lock, and each waiter watches its predecessor (M-2).
type queue struct {
	lockOptions
	connection *store.Store
	name       string
	kind       recipeKind
	session    *store.Session
	gates      *gates
	// private is set if the session ends with this lock (M-13).
	private *privateLease
	// acceptance lasts through all sessions of a lock or a candidate.
	acceptance store.Acceptance
}

// position is the result of one read of a queue.
type position struct {
	// predecessor is nil for the first waiter.
	predecessor *mvccpb.KeyValue
	revision    int64
}

func (q *queue) key() string {
	return sessionKey(q.name, q.session)
}

func oldestKey(name string) clientv3.Op {
	return clientv3.OpGet(name+"/", clientv3.WithFirstCreate()...)
}

// acquire joins the queue, and waits until this waiter is first.
func (q *queue) acquire(ctx context.Context) (*waiter, error) {
	if err := q.checkNotHeld(ctx); err != nil {
		return nil, err
	}
	const isContender = true
	ticket, _ := q.gates.draw(q.name, isContender)
	if err := ticket.enter(ctx, q.session); err != nil {
		ticket.discard()
		return nil, err
	}

	// Only the lock delay needs the oldest key. Sorting makes etcd read the whole queue.
	readQueue := clientv3.OpGet(q.name+"/", clientv3.WithPrefix(), clientv3.WithLimit(shortQueue))
	if q.lockDelay > 0 {
		readQueue = oldestKey(q.name)
	}
	w, response, err := q.join(ctx, ticket, absent(q.key()), readQueue, q.commitBeforeClose)
	if err != nil {
		return nil, err
	}
	return w.admit(ctx, w.wait(ctx, rangeAt(response, 1), response.Header.GetRevision()))
}

// tryAcquire joins the queue only if it is empty (M-7).
func (q *queue) tryAcquire(ctx context.Context) (*waiter, error) {
	if err := q.session.Check(); err != nil {
		return nil, err
	}
	const isContender = true
	ticket, isContended := q.gates.draw(q.name, isContender)
	if isContended {
		ticket.discard()
		return nil, q.takenBy(nil)
	}
	if err := q.enterInTime(ctx, ticket); err != nil {
		ticket.discard()
		return nil, err
	}

	w, response, err := q.join(ctx, ticket, absent(q.name+"/").WithPrefix(), oldestKey(q.name), change.commitInTime)
	if err != nil {
		return nil, err
	}
	// The key may come from the delayed request of an earlier call, and then other waiters can be ahead.
	if first := firstKeyAt(response, 1); string(first.GetKey()) != w.key {
		return w.admit(ctx, q.takenBy(first))
	}
	return w.admit(ctx, nil)
}

// enterInTime waits, for at most the request timeout, until a cancelled call has deleted its key.
func (q *queue) enterInTime(ctx context.Context, ticket *ticket) error {
	ctx, cancel := context.WithTimeout(ctx, q.session.Store().RequestTimeout())
	defer cancel()
	return ticket.enter(ctx, q.session)
}

func (q *queue) takenBy(first *mvccpb.KeyValue) error {
	if first != nil && first.Lease == 0 {
		return blockedBy(first)
	}
	return store.Errorf(store.WouldBlock, "the lock is taken name=%q", q.name)
}

// committer is a way to commit a change.
type committer func(change, context.Context, *store.Session) (*clientv3.TxnResponse, error)

// commitBeforeClose waits briefly for the response even if the client closes. The withdrawal could otherwise overtake
// the request, and a closed client deletes no orphans (M-4).
func (q *queue) commitBeforeClose(c change, ctx context.Context, session *store.Session) (*clientv3.TxnResponse, error) {
	if q.private != nil {
		return c.commit(ctx, session)
	}

	sending, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	stop := context.AfterFunc(ctx, func() {
		if errors.Is(context.Cause(ctx), ErrClosed) {
			_ = store.Sleep(sending, withdrawalMax)
		}
		cancel()
	})
	defer stop()

	response, err := c.commit(sending, session)
	if ctx.Err() != nil {
		return nil, store.ContextError(ctx)
	}
	return response, err
}

// join puts the session's key if condition holds, or else adopts the key of an earlier attempt. The second response is
// that of readQueue. The ticket passes to the waiter, or is discarded.
func (q *queue) join(
	ctx context.Context, ticket *ticket, condition clientv3.Cmp, readQueue clientv3.Op, commit committer,
) (*waiter, *clientv3.TxnResponse, error) {
	if ctx.Err() != nil {
		ticket.discard()
		return nil, nil, store.ContextError(ctx)
	}

	key := q.key()
	txn := when(condition).do(putLeased(q.session, key, q.owner), readQueue).otherwise(clientv3.OpGet(key), readQueue)
	lostBefore := q.session.Store().LostResponses()
	response, err := commit(txn, ctx, q.session)
	maybeInFlight := q.session.Store().LostResponses() != lostBefore || (err != nil && ctx.Err() != nil)

	var own *mvccpb.KeyValue
	if err == nil {
		own, err = q.ownKey(key, response)
	}
	if err != nil {
		if maybeInFlight {
			q.withdraw(ctx, ticket)
		} else {
			ticket.discard()
		}
		return nil, nil, err
	}

	w := &waiter{Fence: newFence(q.session, own, q.kind.lossCode()), queue: q, ticket: ticket, maybeInFlight: maybeInFlight}
	w.watchTimer = w.watchKey()
	if !response.Succeeded && string(own.Value) != q.owner {
		if _, err := w.setValue(ctx, q.owner, own.ModRevision, commit); err != nil {
			w.abandon(ctx)
			return nil, nil, err
		}
	}
	return w, response, nil
}

// ownKey returns the session's key from the response to join.
func (q *queue) ownKey(key string, response *clientv3.TxnResponse) (*mvccpb.KeyValue, error) {
	own := firstKeyAt(response, 0)
	other := firstKeyAt(response, 1)
	switch {
	case other == nil:
		return nil, store.Errorf(store.Internal, "response lacks the keys of the queue name=%q", q.name)
	case response.Succeeded:
		return &mvccpb.KeyValue{Key: []byte(key), CreateRevision: response.Header.GetRevision()}, nil
	case own == nil:
		return nil, q.takenBy(other)
	case !isLeasedBy(q.session, own):
		return nil, store.Errorf(store.Conflict, "queue key of this session was overwritten by another client key=%q", key)
	}
	return own, nil
}

// wait returns when the waiter is first. joined holds the keys that it read when it joined, at the given revision.
func (w *waiter) wait(ctx context.Context, joined *etcdserverpb.RangeResponse, revision int64) error {
	at := position{revision: revision}
	for _, kv := range joined.Kvs {
		if kv.CreateRevision < w.created && kv.CreateRevision > at.predecessor.GetCreateRevision() {
			at.predecessor = kv
		}
	}
	if at.predecessor == nil && !joined.More {
		return nil
	}

	ctx, cancel := store.Join(ctx, w.valid)
	defer cancel()
	if w.queue.kind == kindLock {
		defer recordLongWait(ctx, w.session, w.queue.name, joined.Count).Stop()
	}

	// The holder may be gone before the next read, and the lock delay applies then too.
	previous := at.predecessor
	for isKnown := !joined.More; ; isKnown = false {
		var err error
		if !isKnown {
			if at, err = w.readPosition(ctx); err != nil {
				return err
			}
		}

		switch {
		case at.predecessor == nil && (previous == nil || w.queue.lockDelay == 0):
			return nil
		case at.predecessor == nil:
			err = w.waitLockDelay(ctx, clientv3.LeaseID(previous.Lease))
		case at.predecessor.Lease == 0:
			err = blockedBy(at.predecessor)
		default:
			err = awaitDeletion(ctx, w.session, string(at.predecessor.Key), at.revision)
		}
		if err != nil {
			return err
		}
		previous = at.predecessor
	}
}

// readPosition reads the key and its predecessor at one revision, so a missing predecessor proves the lock (M-5).
func (w *waiter) readPosition(ctx context.Context) (position, error) {
	newestAhead := append(clientv3.WithLastCreate(), clientv3.WithMaxCreateRev(w.created-1))
	response, err := when(w.holds()).do(clientv3.OpGet(w.queue.name+"/", newestAhead...)).commitAs(ctx, w.Fence)
	if err != nil {
		return position{}, err
	}
	if !response.Succeeded {
		return position{}, w.missingKey()
	}
	return position{predecessor: firstKeyAt(response, 0), revision: response.Header.GetRevision()}, nil
}

// waitLockDelay gives a predecessor whose lease has ended time to notice that (M-9).
func (w *waiter) waitLockDelay(ctx context.Context, lease clientv3.LeaseID) error {
	var backoff store.Backoff
	for {
		left, _, err := w.session.Store().TimeToLive(ctx, lease)
		if err == nil && left < 0 {
			return store.Sleep(ctx, w.queue.lockDelay)
		}
		if !store.IsTransient(err) && !store.IsRefusal(err) {
			return err
		}
		if err := backoff.Wait(ctx); err != nil {
			return err
		}
	}
}
