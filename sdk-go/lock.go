package folkmoot

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// LockOption configures a lock or leadership that has a session of its own: [WithTTL], any [MutexOption], or
// [WithCheck] for a leadership.
type LockOption interface {
	applyToLock(*lockOptions)
}

// MutexOption configures a lock or leadership.
type MutexOption func(*lockOptions)

type lockOptions struct {
	owner       string
	ttl         time.Duration
	lockDelay   time.Duration
	waitTimeout *time.Duration
	health      *leaderHealth
}

func (o MutexOption) applyToLock(options *lockOptions) {
	if o != nil {
		o(options)
	}
}

func (o TTLOption) applyToLock(options *lockOptions) {
	options.ttl = time.Duration(o)
}

// WithOwner sets the description of a lock's holder, or the value that a leader publishes. The default is instance:pid.
func WithOwner(owner string) MutexOption {
	return func(options *lockOptions) { options.owner = owner }
}

// WithLockDelay delays the takeover from a holder whose lease has ended, so that its unfenced work has time to stop.
// There is no delay by default, or if that lease ended before this waiter joined the queue.
func WithLockDelay(delay time.Duration) MutexOption {
	return func(options *lockOptions) { options.lockDelay = delay }
}

// WithWaitTimeout limits each wait for a lock or leadership, which then fails with [ErrDeadlineExceeded]. Unlike a
// deadline of the context, it does not limit the work.
func WithWaitTimeout(timeout time.Duration) MutexOption {
	return func(options *lockOptions) { options.waitTimeout = &timeout }
}

// newQueue checks the arguments of a call, and returns a queue without a session.
func newQueue[O LockOption](ctx context.Context, c *Client, name string, kind recipeKind, options []O) (*queue, error) {
	if err := c.checkCall(ctx, name); err != nil {
		return nil, err
	}

	q := &queue{connection: c.store, name: name, kind: kind}
	for _, option := range options {
		if LockOption(option) != nil {
			option.applyToLock(&q.lockOptions)
		}
	}
	q.owner = cmp.Or(q.owner, c.store.Process())

	if q.health != nil && kind != kindElection {
		return nil, store.Invalid("a lock has no health check, use WithCheck only with Lead name=%q", name)
	}
	if q.health != nil && q.health.check == nil {
		return nil, store.Invalid("health check is nil, pass a function name=%q", name)
	}
	if q.lockDelay < 0 {
		return nil, store.Invalid("lock delay must not be negative lock_delay=%v", q.lockDelay)
	}
	if q.waitTimeout != nil && *q.waitTimeout <= 0 {
		return nil, store.Invalid("wait timeout must be greater than 0, omit it for no limit timeout=%v", *q.waitTimeout)
	}
	return q, nil
}

// limitWait applies WithWaitTimeout, and ends the wait while a client that closes can still delete its key (M-4).
func (q *queue) limitWait(ctx context.Context) (context.Context, func()) {
	return q.limitWaitFor(ctx, q.kind.noun()+" not acquired")
}

// limitWaitFor is like limitWait. failure begins the message of a timeout.
func (q *queue) limitWaitFor(ctx context.Context, failure string) (context.Context, func()) {
	ctx, finish := q.connection.UntilClose(ctx)
	if q.waitTimeout == nil {
		return ctx, finish
	}

	late := store.Errorf(store.DeadlineExceeded, "%s in time name=%q timeout=%v", failure, q.name, *q.waitTimeout)
	late.Cause = context.DeadlineExceeded
	ctx, cancel := context.WithTimeoutCause(ctx, *q.waitTimeout, late)
	return ctx, func() {
		cancel()
		finish()
	}
}

// Guard is a held lock. The caller must call [Guard.Unlock], also after a loss.
type Guard struct {
	*Fence
	holder *waiter
}

func guardOf(holder *waiter, err error) (*Guard, error) {
	if err != nil {
		return nil, err
	}
	return &Guard{Fence: holder.Fence, holder: holder}, nil
}

// Unlock releases the lock, and reports whether it was still held. It never affects a newer holder, and a second call
// does nothing.
//
// It waits until the store responds, or fails with [ErrSessionLost]. If ctx ends first or has ended already, the
// release continues in the background.
func (g *Guard) Unlock(ctx context.Context) (wasHeld bool, err error) {
	if g == nil || g.holder == nil {
		return false, nil
	}
	return g.holder.release(ctx)
}

func (g *Guard) run(ctx context.Context, work func(context.Context, *Guard) error) error {
	return outcome(g.holder.run(ctx, func(ctx context.Context) error { return work(ctx, g) }))
}

// Lock waits for the lock with this name, also through outages of the store. Waiters get it in the order of their
// arrival, and share the queue with the other SDKs, etcdctl and etcd's concurrency package.
//
// ctx limits only the wait, and a call that fails leaves no key in the queue. It fails with [ErrConflict] if a key
// without a lease lies below the name.
//
// The lock has a session of its own, which costs two writes. Locks in quick succession save them unless the caller reads
// [Fence.Token]. A [Mutex] always saves them.
func (c *Client) Lock(ctx context.Context, name string, options ...LockOption) (*Guard, error) {
	q, err := newQueue(ctx, c, name, kindLock, options)
	if err != nil {
		return nil, err
	}
	return guardOf(meterLockWait(c.store, name, func() (*waiter, error) { return c.acquire(ctx, q) }))
}

// TryLock acquires the lock if it has no holder and no waiter, and otherwise fails with [ErrWouldBlock]. It does not
// wait through outages.
func (c *Client) TryLock(ctx context.Context, name string, options ...LockOption) (*Guard, error) {
	q, err := newQueue(ctx, c, name, kindLock, options)
	if err != nil {
		return nil, err
	}
	ctx, cancel := q.limitWait(ctx)
	defer cancel()
	return guardOf(c.inPrivateSession(ctx, *q, (*queue).tryAcquire))
}

// WithLock runs work under [Client.Lock], unlocks, and returns the work's error.
//
// A loss cancels the work's context with the cause [ErrNotHeld] or [ErrSessionLost], and the call returns that error
// once the work has ended. Taking the same lock with the work's context fails with [ErrFailedPrecondition].
func (c *Client) WithLock(
	ctx context.Context, name string, work func(context.Context, *Guard) error, options ...LockOption,
) error {
	if work == nil {
		return nilWork(name)
	}
	guard, err := c.Lock(ctx, name, options...)
	if err != nil {
		return err
	}
	return guard.run(ctx, work)
}

// acquire waits in a private session, and in a new one after each loss or outage (M-13).
func (c *Client) acquire(ctx context.Context, q *queue) (holder *waiter, err error) {
	ctx, cancel := q.limitWait(ctx)
	defer cancel()
	err = c.persist(ctx, q.name, &q.acceptance, func() error {
		holder, err = c.inPrivateSession(ctx, *q, (*queue).acquire)
		return err
	})
	return holder, err
}

// inPrivateSession makes one attempt with a spare or new lease, which it revokes after a failure.
func (c *Client) inPrivateSession(
	ctx context.Context, template queue, attempt func(*queue, context.Context) (*waiter, error),
) (*waiter, error) {
	attemptWith := func(lease *privateLease) (*waiter, error) {
		q := template
		q.session = lease.session
		q.gates = new(gates)
		q.private = lease
		holder, err := attempt(&q, ctx)
		if err != nil {
			closeBriefly(ctx, lease.session)
		}
		return holder, err
	}

	fits := func(lease *privateLease) bool {
		return template.kind == kindLock && lease.requestedTTL == template.ttl && lease.isReusable()
	}
	if spare := c.spares.take(fits); spare != nil {
		// An operator may have revoked the spare lease, which says nothing about the lock.
		if holder, err := attemptWith(spare); !errors.Is(err, store.SessionLost) {
			return holder, err
		}
	}

	lease, err := c.spares.grant(ctx, c.store, template.ttl)
	if err != nil {
		return nil, err
	}
	return attemptWith(lease)
}
