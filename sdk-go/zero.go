package folkmoot

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// A nil or zero handle acts like one that has ended, and its calls fail with one of these errors.
var (
	errNoSession  = store.Invalid("session is missing, open one with Client.NewSession")
	errNoMutex    = store.Invalid("mutex is missing, create one with Session.Mutex")
	errNoElection = store.Invalid("election is missing, create one with Session.Election")
	errNoObserver = store.Invalid("observer is missing, create one with Client.Observe")
	errNoFence    = store.Invalid("holder is missing, use the one from a successful Lock, Lead, Every or Shards")
)

func (s *Session) isZero() bool { return s == nil || s.lease == nil }

func (f *Fence) isZero() bool { return f == nil || f.session == nil }

func endedContext(cause error) context.Context {
	ctx, cancel := context.WithCancelCause(context.Background())
	cancel(cause)
	return ctx
}

// orZero serves the methods below. They repeat those of the embedded fence, because a promoted method panics on nil.
func orZero[T any](holder *T) *T {
	if holder == nil {
		return new(T)
	}
	return holder
}

// Token calls [Fence.Token].
func (g *Guard) Token() Token { return orZero(g).Fence.Token() }

// Context calls [Fence.Context].
func (g *Guard) Context() context.Context { return orZero(g).Fence.Context() }

// Check calls [Fence.Check].
func (g *Guard) Check() error { return orZero(g).Fence.Check() }

// Txn calls [Fence.Txn].
func (g *Guard) Txn(ctx context.Context) clientv3.Txn { return orZero(g).Fence.Txn(ctx) }

// Put calls [Fence.Put].
func (g *Guard) Put(ctx context.Context, key, value string) error {
	return orZero(g).Fence.Put(ctx, key, value)
}

// Token calls [Fence.Token].
func (l *Leadership) Token() Token { return orZero(l).Fence.Token() }

// Context calls [Fence.Context].
func (l *Leadership) Context() context.Context { return orZero(l).Fence.Context() }

// Check calls [Fence.Check].
func (l *Leadership) Check() error { return orZero(l).Fence.Check() }

// Txn calls [Fence.Txn].
func (l *Leadership) Txn(ctx context.Context) clientv3.Txn { return orZero(l).Fence.Txn(ctx) }

// Put calls [Fence.Put].
func (l *Leadership) Put(ctx context.Context, key, value string) error {
	return orZero(l).Fence.Put(ctx, key, value)
}

// Token calls [Fence.Token].
func (t *Tick) Token() Token { return orZero(t).Fence.Token() }

// Context calls [Fence.Context].
func (t *Tick) Context() context.Context { return orZero(t).Fence.Context() }

// Check calls [Fence.Check].
func (t *Tick) Check() error { return orZero(t).Fence.Check() }

// Txn calls [Fence.Txn].
func (t *Tick) Txn(ctx context.Context) clientv3.Txn { return orZero(t).Fence.Txn(ctx) }

// Put calls [Fence.Put].
func (t *Tick) Put(ctx context.Context, key, value string) error {
	return orZero(t).Fence.Put(ctx, key, value)
}

// Token calls [Fence.Token].
func (p *Partition) Token() Token { return orZero(p).Fence.Token() }

// Context calls [Fence.Context].
func (p *Partition) Context() context.Context { return orZero(p).Fence.Context() }

// Check calls [Fence.Check].
func (p *Partition) Check() error { return orZero(p).Fence.Check() }

// Txn calls [Fence.Txn].
func (p *Partition) Txn(ctx context.Context) clientv3.Txn { return orZero(p).Fence.Txn(ctx) }

// Put calls [Fence.Put].
func (p *Partition) Put(ctx context.Context, key, value string) error {
	return orZero(p).Fence.Put(ctx, key, value)
}
