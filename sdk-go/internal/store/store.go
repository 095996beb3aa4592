// Package store is the layer below the recipes: calls, sessions, watches and views, as docs/reference/sdk-guarantees.md
// defines them.
//
// It uses the operations and messages of etcd's client, but keeps one gRPC connection for each member. The balancer of
// etcd's client cannot avoid a paused member, its watches buffer without a limit, and it counts a lease from the arrival
// of a response.
package store

import (
	"cmp"
	"context"
	"crypto/rand"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// closeHooksMax limits the functions of [Store.OnClose].
	closeHooksMax = time.Second
	// cleanupMax limits the wait for the tasks of [Store.Cleanup] (M-4).
	cleanupMax = 500 * time.Millisecond
)

// Of returns the store of a *folkmoot.Client, or nil for a nil or zero one. The root package sets it.
var Of func(client any) *Store

// Store is the connection of one client, as seen from one environment. It is safe for concurrent use.
type Store struct {
	// KV applies the namespace, retries as in C-3, and returns an [Error].
	clientv3.KV
	*connections

	environment string
	// namespace begins with the prefix of the environment.
	namespace string
}

// connections is what the stores of all environments of a client share. It has no keys, except as the store has them.
type connections struct {
	options Options
	ctx     context.Context
	cancel  context.CancelCauseFunc
	// secret proves that this client has granted a lease, whichever user it logs in as (S-17).
	secret   string
	writeIDs writeIDs

	pool          pool
	login         login
	seen          revisionTracker
	outages       outageLog
	keeper        keeper
	hub           watchHub
	lostResponses atomic.Uint64
	abandoned     abandonedLeases
	clockCheck    atomic.Pointer[clockCheck]
	// witnessedMs is the latest time of [Store.WitnessTime].
	witnessedMs atomic.Int64

	isClosing    atomic.Bool
	closeOnce    sync.Once
	tasks        sync.WaitGroup
	cleanups     atomic.Int64
	cleanupEnded chan struct{}
	// mu guards closeHooks, and orders the start of a task and the end of ctx.
	mu         sync.Mutex
	closeHooks map[*func(context.Context)]struct{}
}

// New creates a store without sending a request. The environment fills in missing options (C-12).
func New(options Options) (*Store, error) {
	if err := options.complete(); err != nil {
		return nil, err
	}
	endpoints, err := options.parseEndpoints()
	if err != nil {
		return nil, err
	}
	if err := instrument(options.MeterProvider); err != nil {
		return nil, Invalid("meter provider rejects the metrics: %v", err)
	}

	shared := &connections{options: options, cleanupEnded: make(chan struct{}, 1), closeHooks: map[*func(context.Context)]struct{}{}}
	s, err := shared.InEnvironment(*options.Environment)
	if err != nil {
		return nil, err
	}
	// A mistyped name looks like an empty environment.
	if s.environment != "" {
		s.Logger().Info("client works in an environment", "environment", s.environment)
	}

	s.ctx, s.cancel = context.WithCancelCause(context.Background())
	s.secret = rand.Text()
	s.outages.logger = options.Logger
	s.abandoned.flushing = make(chan struct{}, 1)
	s.abandoned.changed = make(chan struct{}, 1)
	s.login.turn = make(chan struct{}, 1)
	s.login.token.Store(&token{})
	s.seen.epoch, s.seen.endEpoch = context.WithCancelCause(s.ctx)
	s.findMembers(endpoints)
	return s, nil
}

// Verify logs in, and waits until a member responds.
func (s *Store) Verify(ctx context.Context) error {
	if s.options.User != "" {
		return s.renewToken(ctx, s.login.token.Load())
	}
	c := call{method: pb.Maintenance_Status_FullMethodName, isLocal: true}
	err := s.invoke(ctx, c, &pb.StatusRequest{}, &pb.StatusResponse{})
	if CodeOf(err) == PermissionDenied {
		return nil
	}
	return err
}

// Logger returns the logger of the client.
func (s *Store) Logger() *slog.Logger { return s.options.Logger }

// Namespace returns the prefix of all keys: that of the environment, and then the client's own.
func (s *Store) Namespace() string { return s.namespace }

// IsSameClient reports whether two stores share their connections.
func (s *Store) IsSameClient(other *Store) bool { return s.connections == other.connections }

// User returns the user of the credentials, or "". For an API token, that is not the name under which it logs in.
func (s *Store) User() string {
	if s.options.Etcd != nil {
		return s.options.Etcd.Username
	}
	return cmp.Or(s.login.token.Load().user, s.options.User)
}

// Endpoints returns the configured endpoints, each with its scheme.
func (s *Store) Endpoints() []string { return slices.Clone(s.pool.names) }

// RequestTimeout returns the time limit of one call with its retries.
func (s *Store) RequestTimeout() time.Duration { return s.options.RequestTimeout }

// ViewBytesMax returns the most bytes that one view or list may hold.
func (s *Store) ViewBytesMax() int { return s.options.ViewBytesMax }

// KeepExpired returns how long the expired instances of an empty service stay in use.
func (s *Store) KeepExpired() time.Duration { return s.options.keepExpired }

// Binding returns which leases are bound to their connection.
func (s *Store) Binding() Binding { return s.options.Binding }

// IsLazy reports whether the program has chosen to start without the store.
func (s *Store) IsLazy() bool { return s.options.IsLazy }

// LostResponses counts the attempts of writes that got no response. If the number is the same before and after a call,
// no attempt of that call is still in flight.
func (s *Store) LostResponses() uint64 { return s.lostResponses.Load() }

// Context ends when the store is closed.
func (s *Store) Context() context.Context { return s.ctx }

// Go starts a task that [Store.Close] cancels and awaits. After the close, it starts nothing and returns false.
func (s *Store) Go(task func(context.Context)) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil {
		return false
	}
	s.tasks.Go(func() { task(s.ctx) })
	return true
}

// Cleanup is like [Store.Go], but a close first gives the task half a second with a working connection.
func (s *Store) Cleanup(task func(context.Context)) bool {
	s.cleanups.Add(1)
	return s.Go(func(ctx context.Context) {
		task(ctx)
		s.cleanups.Add(-1)
		notify(s.cleanupEnded)
	})
}

// OnClose adds a function that a close runs first, beside the others, with a context of one second.
func (s *Store) OnClose(hook func(context.Context)) (remove func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closeHooks[&hook] = struct{}{}

	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.closeHooks, &hook)
	}
}

// UntilClose returns a child of ctx that a close ends first. The close then waits for finish, so that the call can start
// its [Store.Cleanup].
func (s *Store) UntilClose(ctx context.Context) (child context.Context, finish func()) {
	child, cancel := context.WithCancelCause(ctx)
	finished := make(chan struct{})
	removeHook := s.OnClose(func(closing context.Context) {
		cancel(Errorf(Closed, "the client is closed"))
		select {
		case <-finished:
		case <-closing.Done():
		}
	})
	// A close that has begun may have missed the hook.
	if s.isClosing.Load() {
		cancel(Errorf(Closed, "the client is closed"))
	}

	return child, func() {
		removeHook()
		cancel(nil)
		close(finished)
	}
}

// Close ends all sessions, watches and tasks, and waits for them. A task must not call it.
func (s *Store) Close() {
	s.closeOnce.Do(func() {
		s.isClosing.Store(true)
		s.runCloseHooks()
		s.awaitCleanups()

		s.mu.Lock()
		s.cancel(Errorf(Closed, "the client is closed"))
		s.mu.Unlock()
		s.tasks.Wait()
	})
}

func (s *Store) runCloseHooks() {
	ctx, cancel := context.WithTimeout(s.ctx, closeHooksMax)
	defer cancel()

	var running sync.WaitGroup
	s.mu.Lock()
	for hook := range s.closeHooks {
		running.Go(func() { (*hook)(ctx) })
	}
	s.mu.Unlock()
	running.Wait()
}

func (s *Store) awaitCleanups() {
	timeout := time.After(cleanupMax)
	for s.cleanups.Load() > 0 {
		select {
		case <-s.cleanupEnded:
		case <-timeout:
			return
		}
	}
}

// Join returns a child of ctx that also ends with other, and then has its cause.
func Join(ctx, other context.Context) (context.Context, context.CancelFunc) {
	joined, cancel := context.WithCancelCause(ctx)
	if other.Err() != nil {
		cancel(context.Cause(other))
	}
	stop := context.AfterFunc(other, func() { cancel(context.Cause(other)) })
	return joined, func() {
		stop()
		cancel(nil)
	}
}
