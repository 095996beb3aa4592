package folkmoot

import (
	"context"
	"strconv"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// ownWatchDelay is the time after which a holder watches its own key. Most locks are gone by then (M-8).
const ownWatchDelay = 50 * time.Millisecond

// Token is a fencing token: a number that grows with each holder of a lock, leadership, job or partition.
type Token struct {
	// Revision is the token's value. A resource outside the store keeps the largest one, and rejects smaller ones.
	Revision int64
	// ClusterID identifies the store. After a restore from a backup, revisions can repeat under another id.
	ClusterID uint64
	// Key is the holder's key, which was created at Revision.
	Key string
}

// String returns the revision as a decimal number.
func (t Token) String() string {
	return strconv.FormatInt(t.Revision, 10)
}

// Fence is the proof of a [Guard], [Leadership], [Tick] or [Partition]. It is safe for concurrent use.
//
// A process can be paused right after a check, and resume after a loss. Only [Fence.Txn], or a resource that compares
// [Fence.Token], stops its writes then.
type Fence struct {
	session  *store.Session
	key      string
	created  int64
	lossCode store.Code

	// valid ends when the holder must stop.
	valid context.Context
	end   context.CancelCauseFunc
	// isExposed is set once the caller has read the key, which contains the lease id (M-13).
	isExposed atomic.Bool
}

func newFence(session *store.Session, kv *mvccpb.KeyValue, lossCode store.Code) *Fence {
	f := &Fence{session: session, key: string(kv.Key), created: kv.CreateRevision, lossCode: lossCode}
	f.valid, f.end = context.WithCancelCause(session.Context())
	return f
}

// Token returns the fencing token, which is greater than those of all earlier holders.
func (f *Fence) Token() Token {
	if f.isZero() {
		return Token{}
	}
	f.isExposed.Store(true)
	return Token{Revision: f.created, ClusterID: f.session.Store().ClusterID(), Key: f.key}
}

// Context returns a context that ends at a loss or release. [context.Cause] then returns the reason.
func (f *Fence) Context() context.Context {
	if f.isZero() {
		return endedContext(errNoFence)
	}
	return f.valid
}

// Check returns the reason for which the holder must stop, or nil. It sends no request, but reads the clock, so after a
// pause of the process it reports a loss before the context does.
func (f *Fence) Check() error {
	if f.isZero() {
		return errNoFence
	}
	if err := f.session.Check(); err != nil {
		return err
	}
	return context.Cause(f.valid)
}

// Txn starts a transaction that the store applies only while the holder's key exists. The response's Succeeded refers
// to the caller's own conditions.
//
// After a loss, Commit applies neither branch, and fails with [ErrNotHeld], [ErrNotLeader] or [ErrSessionLost]. If the
// response is lost or ctx ends during the call, the transaction may have been applied before that loss.
func (f *Fence) Txn(ctx context.Context) clientv3.Txn {
	return &transaction{ctx: ctx, commit: f.commit}
}

// Put stores one value with [Fence.Txn].
func (f *Fence) Put(ctx context.Context, key, value string) error {
	_, err := f.Txn(ctx).Then(clientv3.OpPut(key, value)).Commit()
	return err
}

// holds returns the condition that the holder's key still exists (S-9).
func (f *Fence) holds() clientv3.Cmp {
	return createdAt(f.key, f.created)
}

// missingKey returns the reason for which the key is gone.
func (f *Fence) missingKey() error {
	if err := f.session.Check(); err != nil {
		return err
	}
	return store.Errorf(f.lossCode, "key was deleted by another client, or with its lease key=%q", f.key)
}

// watchKey ends the fence when its key is deleted. Stopping the timer saves a watch that has not begun.
func (f *Fence) watchKey() *time.Timer {
	return time.AfterFunc(ownWatchDelay, func() {
		f.session.Store().Go(func(context.Context) { f.end(f.awaitLoss()) })
	})
}

func (f *Fence) awaitLoss() error {
	// A new read keeps the store from replaying all changes since the creation of the key.
	for {
		response, err := when(f.holds()).do(clientv3.OpGet(f.key, clientv3.WithCountOnly())).commitAs(f.valid, f)
		if err != nil {
			return err
		}
		if !response.Succeeded {
			return f.missingKey()
		}
		if err := awaitDeletion(f.valid, f.session, f.key, response.Header.GetRevision()); err != nil {
			return err
		}
	}
}

// deleteKey deletes the holder's key and never a newer one, and applies other operations with it (M-6).
//
// A key that is missing after a lost response counts as held, because an earlier attempt has most likely deleted it.
func (f *Fence) deleteKey(ctx context.Context, others ...clientv3.Op) (wasHeld bool, err error) {
	lostBefore := f.session.Store().LostResponses()
	response, err := when(f.holds()).do(others...).do(clientv3.OpDelete(f.key)).commitAs(ctx, f)
	if err != nil {
		return false, err
	}
	return response.Succeeded || f.session.Store().LostResponses() != lostBefore, nil
}

// released is the cause with which a release ends a fence.
func (f *Fence) released() error {
	return store.Errorf(f.lossCode, "released by its holder token=%d", f.created)
}

func (f *Fence) commit(t *transaction) (*clientv3.TxnResponse, error) {
	if f.isZero() {
		return nil, errNoFence
	}
	if t.ctx == nil {
		return nil, store.ErrNoContext
	}
	// Only the session is checked, because work that must stop may still save its state (G-3).
	if err := f.session.Check(); err != nil {
		return nil, err
	}

	// With nesting, the response shows whether the fence or one of the caller's conditions has failed.
	operations := t.then
	isNested := len(t.conditions) > 0
	if isNested {
		operations = []clientv3.Op{clientv3.OpTxn(t.conditions, t.then, t.orElse)}
	}
	response, err := checkedKV{f.session.Store()}.Txn(t.ctx).If(f.holds()).Then(operations...).Commit()
	if err != nil {
		return nil, err
	}
	if !response.Succeeded {
		err := store.Errorf(f.lossCode, "transaction rejected, fencing token is no longer valid token=%d", f.created)
		f.end(err)
		return nil, err
	}
	if !isNested {
		return response, nil
	}

	if len(response.Responses) == 0 || response.Responses[0].GetResponseTxn() == nil {
		return nil, store.Errorf(store.Internal, "response to the nested transaction is missing")
	}
	nested := response.Responses[0].GetResponseTxn()
	nested.Header = response.Header
	return (*clientv3.TxnResponse)(nested), nil
}
