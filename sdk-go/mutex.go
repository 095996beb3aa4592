package folkmoot

import (
	"context"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// Mutex is a named lock within a [Session]. It is safe for concurrent use, and also excludes goroutines that share the
// session. Unlike [Client.Lock], a waiter fails when its session or its key is lost.
type Mutex struct {
	session *Session
	name    string
	options []MutexOption
}

// Contender is the holder of a lock, or a waiter.
type Contender struct {
	Key string
	// Owner is the description from [WithOwner].
	Owner string
	Lease clientv3.LeaseID
	// Revision is the create revision of the key: its place in the queue, and later its fencing token.
	Revision int64
}

// Mutex returns the lock with this name, which must not be empty or end with a slash. It sends no request.
func (s *Session) Mutex(name string, options ...MutexOption) *Mutex {
	return &Mutex{session: s, name: name, options: options}
}

// queue checks the arguments of a call, and returns this session's access to a queue.
func (s *Session) queue(ctx context.Context, name string, kind recipeKind, options ...MutexOption) (*queue, error) {
	if s.isZero() {
		return nil, errNoSession
	}
	q, err := newQueue(ctx, s.client, name, kind, options)
	if err != nil {
		return nil, err
	}
	q.session = s.lease
	q.gates = &s.gates
	return q, nil
}

// Lock waits for the lock. A free lock costs one request. ctx limits only the wait.
//
// It fails with [ErrSessionLost] or [ErrClosed] when the session ends, with [ErrNotHeld] when another client deletes
// the waiter's key, and with [ErrConflict] if a key without a lease blocks the queue.
func (m *Mutex) Lock(ctx context.Context) (*Guard, error) {
	if m == nil {
		return nil, errNoMutex
	}
	q, err := m.session.queue(ctx, m.name, kindLock, m.options...)
	if err != nil {
		return nil, err
	}
	ctx, cancel := q.limitWait(ctx)
	defer cancel()
	return guardOf(meterLockWait(q.session.Store(), m.name, func() (*waiter, error) { return q.acquire(ctx) }))
}

// TryLock acquires the lock if it has no holder and no waiter, and otherwise fails with [ErrWouldBlock].
func (m *Mutex) TryLock(ctx context.Context) (*Guard, error) {
	if m == nil {
		return nil, errNoMutex
	}
	q, err := m.session.queue(ctx, m.name, kindLock, m.options...)
	if err != nil {
		return nil, err
	}
	ctx, cancel := q.limitWait(ctx)
	defer cancel()
	return guardOf(q.tryAcquire(ctx))
}

// Run runs work under [Mutex.Lock], as [Client.WithLock] does.
func (m *Mutex) Run(ctx context.Context, work func(context.Context, *Guard) error) error {
	if m == nil {
		return errNoMutex
	}
	if work == nil {
		return nilWork(m.name)
	}
	guard, err := m.Lock(ctx)
	if err != nil {
		return err
	}
	return guard.run(ctx, work)
}

// Contenders returns the holder and all waiters, in the order of the queue.
func (m *Mutex) Contenders(ctx context.Context) ([]Contender, error) {
	if m == nil {
		return nil, errNoMutex
	}
	q, err := m.session.queue(ctx, m.name, kindLock)
	if err != nil {
		return nil, err
	}

	// A cancelled call of this session gets time to delete its key. The list is valid without that.
	const isContender = false
	ticket, isContended := q.gates.draw(m.name, isContender)
	if !isContended {
		_ = q.enterInTime(ctx, ticket)
	}
	ticket.discard()

	kvs, _, err := q.session.Store().List(ctx, store.Prefix(m.name+"/"), nil)
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(kvs, byCreation)
	contenders := make([]Contender, len(kvs))
	for index, kv := range kvs {
		contenders[index] = Contender{
			Key: string(kv.Key), Owner: string(kv.Value), Lease: clientv3.LeaseID(kv.Lease), Revision: kv.CreateRevision,
		}
	}
	return contenders, nil
}
