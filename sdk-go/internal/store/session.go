package store

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// DefaultTTL is the TTL of a session that is given none.
const DefaultTTL = 15 * time.Second

const (
	ttlMin    = 5 * time.Second
	ttlMax    = 24 * time.Hour
	revokeMax = 5 * time.Second
	// A new session waits for the keepalive that binds it, and for the revocation of earlier leases: each
	// for this part of its TTL, and at most setupWaitMax.
	setupWaitDivisor = 10
	setupWaitMax     = 2 * time.Second
	// The deadline allows for clock drift: 2% of the TTL, and at least marginMin.
	marginDivisor = 50
	marginMin     = 200 * time.Millisecond
	// downMax is the time without a keepalive stream that suspends a session.
	downMax = time.Second
	// The store ends a longer lease revokedLeaseTTL after the revocation of its API token, of which afterRevocation is
	// safely left once the client has found out.
	revokedLeaseTTL = 15 * time.Second
	afterRevocation = 10 * time.Second
)

// SessionState is the state of a session (S-6).
type SessionState string

// The states of a session.
const (
	StateActive    SessionState = "active"
	StateSuspended SessionState = "suspended"
	StateLost      SessionState = "lost"
	StateClosed    SessionState = "closed"
)

// String returns the name of the state.
func (s SessionState) String() string { return string(s) }

// IsFinal reports whether the session is over.
func (s SessionState) IsFinal() bool { return s == StateLost || s == StateClosed }

// LostReason is the reason for the loss of a session, as in the metrics.
type LostReason string

// The reasons for a loss.
const (
	Expired    LostReason = "expired"
	LeaseGone  LostReason = "lease_gone"
	StoreReset LostReason = "cluster_reset"
)

var lostTexts = map[LostReason]string{
	Expired:    "no keepalive was acknowledged in time",
	LeaseGone:  "the lease was revoked or has expired",
	StoreReset: "the store was replaced or restored",
}

// SessionOptions configures a [Session].
type SessionOptions struct {
	// TTL is [DefaultTTL] if it is 0.
	TTL           time.Duration
	AllowShortTTL bool
	// Bind binds the lease to its connection, as [BindAll] does for every session.
	Bind bool
	// Internal marks a session that a recipe replaces. Its loss is logged only if it held something.
	Internal bool
	// KeepLeaseOnLoss leaves the lease in the store, so that its keys can move to another session.
	KeepLeaseOnLoss bool
}

// Check rejects a TTL that is out of range (S-1).
func (o SessionOptions) Check() error {
	ttl := cmp.Or(o.TTL, DefaultTTL)
	if ttl < 0 || ttl > ttlMax {
		return Invalid("session TTL must be between 1 s and 24 h ttl=%v", ttl)
	}
	if ttl < ttlMin && !o.AllowShortTTL {
		return Invalid("session TTL must be at least 5 s unless AllowShortTTL is set ttl=%v", ttl)
	}
	return nil
}

// holding is a resource of a session, such as a lock, with the name of its recipe.
type holding struct{ noun, name string }

// Session is a lease that is renewed in the background. It is safe for concurrent use.
//
// A lost session stays lost. Its deadline passes before the lease expires, because it counts from the sending of the last
// acknowledged keepalive (S-3).
type Session struct {
	store   *Store
	options SessionOptions
	lease   clientv3.LeaseID
	ttl     time.Duration
	epoch   context.Context
	ctx     context.Context
	cancel  context.CancelCauseFunc
	// answered is notified of each response to a keepalive.
	answered chan struct{}
	// ended wakes the group that renews the lease.
	ended chan<- struct{}

	mu          sync.Mutex
	state       SessionState
	changed     chan struct{}
	renewed     instant
	validFor    time.Duration
	downSince   time.Time
	holdings    map[*holding]struct{}
	removeProbe func()
	// refusal is the reason for which the store has refused the keepalives since the last acknowledged one.
	refusal string
}

func lessMargin(ttl time.Duration) time.Duration { return ttl - max(marginMin, ttl/marginDivisor) }

// OpenSession grants a lease and keeps it alive. The context covers only the opening.
func (s *Store) OpenSession(ctx context.Context, options SessionOptions) (*Session, error) {
	if err := cmp.Or(options.Check(), ContextError(ctx)); err != nil {
		return nil, err
	}
	// A caller's etcd client does not reveal its sockets.
	options.Bind = (options.Bind || s.Binding() == BindAll) && s.options.Etcd == nil

	// The grant outlasts a cancelled call, because a revocation could overtake it.
	var session *Session
	opened := make(chan error)
	isOpen := s.Cleanup(func(storeCtx context.Context) {
		var err error
		session, err = s.startSession(context.WithoutCancel(ctx), options)
		select {
		case opened <- err:
		case <-ctx.Done():
			if err == nil {
				_ = session.Close(storeCtx)
			}
		}
	})
	if !isOpen {
		return nil, ContextError(s.ctx)
	}

	select {
	case err := <-opened:
		return session, err
	case <-ctx.Done():
		return nil, ContextError(ctx)
	}
}

func (s *Store) startSession(ctx context.Context, options SessionOptions) (*Session, error) {
	session, err := s.grantSession(ctx, options)
	// Little of the TTL is left if the request has waited through an outage.
	if err == nil && session.renewed.age() > session.ttl/2 {
		s.Abandon(session.lease)
		session, err = s.grantSession(ctx, options)
	}
	if err != nil {
		return nil, err
	}

	session.ctx, session.cancel = context.WithCancelCause(context.Background())
	session.setState(StateActive)
	if !s.keepAlive(session) {
		return nil, session.Check()
	}

	// The store is back, so remove this client's dead keys before the new session meets them. They would fail a TryLock.
	limit := min(setupWaitMax, session.ttl/setupWaitDivisor)
	s.flushAbandoned(limit)

	// The lease should be bound before it has keys. After a timeout, a later keepalive binds it.
	if options.Bind {
		select {
		case <-session.answered:
		case <-session.ctx.Done():
		case <-time.After(limit):
		}
	}
	return session, nil
}

func (s *Store) grantSession(ctx context.Context, options SessionOptions) (session *Session, err error) {
	session = &Session{
		store:       s,
		options:     options,
		epoch:       s.Epoch(),
		renewed:     instantNow(),
		answered:    make(chan struct{}, 1),
		changed:     make(chan struct{}),
		holdings:    map[*holding]struct{}{},
		removeProbe: func() {},
	}
	session.lease, session.ttl, err = s.Grant(ctx, cmp.Or(options.TTL, DefaultTTL))
	session.validFor = lessMargin(session.ttl)
	return session, err
}

// Lease returns the id of the lease.
func (s *Session) Lease() clientv3.LeaseID { return s.lease }

// TTL returns the TTL that the store has granted.
func (s *Session) TTL() time.Duration { return s.ttl }

// Store returns the store that has opened the session.
func (s *Session) Store() *Store { return s.store }

// Context ends with the session. Its cause has the code [SessionLost] or [Closed].
func (s *Session) Context() context.Context { return s.ctx }

// Remaining returns how long the session stays valid without another acknowledgement.
func (s *Session) Remaining() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.state.IsFinal() {
		return 0
	}
	return max(s.validFor-s.renewed.age(), 0)
}

// State returns the state, and a channel that is closed at its next change.
func (s *Session) State() (SessionState, <-chan struct{}) {
	_ = s.Check()
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state, s.changed
}

// Check returns an error if the session is over, even if no timer has fired yet. It sends no request.
func (s *Session) Check() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.evaluate()
	return context.Cause(s.ctx)
}

// evaluate brings the state up to date. The caller holds mu.
func (s *Session) evaluate() {
	silence := s.renewed.age()
	isDown := !s.downSince.IsZero() && time.Since(s.downSince) > downMax
	switch {
	case s.state.IsFinal():
	case s.store.ctx.Err() != nil:
		s.end(StateClosed, context.Cause(s.store.ctx))
	case s.epoch.Err() != nil:
		s.lose(StoreReset)
	case silence >= s.validFor:
		s.lose(Expired)
	case isDown || silence > s.ttl/2:
		recordOutage()
		s.setState(StateSuspended)
	default:
		s.setState(StateActive)
	}
}

func (s *Session) setState(state SessionState) {
	if s.state == state {
		return
	}
	s.state = state
	close(s.changed)
	s.changed = make(chan struct{})

	s.removeProbe()
	if !state.IsFinal() {
		s.removeProbe = s.store.Probe("folkmoot.session.open", "", string(state), func() float64 { return 1 })
	}
}

// end cancels the context first, so that locks report a loss before the state changes (S-6).
func (s *Session) end(state SessionState, cause error) {
	s.cancel(cause)
	s.setState(state)
	notify(s.ended)
}

// acknowledged records the response to a keepalive.
func (s *Session) acknowledged(sent instant, ttl time.Duration) {
	// This may be the only trace of a stall that has failed the requests of a child process.
	if sent.age() >= slowRequest {
		recordOutage()
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	notify(s.answered)
	s.refusal = ""
	if ttl <= 0 {
		s.lose(LeaseGone)
		return
	}

	// A response after the deadline does not make the session valid again.
	if s.renewed.age() < s.validFor && !sent.time.Before(s.renewed.time) {
		s.renewed = sent
		s.validFor = lessMargin(min(ttl, s.ttl))
		s.downSince = time.Time{}
	}
	s.evaluate()
}

// noteRefusal records the end of the keepalive stream if that is a matter of credentials or permissions. It explains an
// expiry.
func (s *Session) noteRefusal(failed *failure) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case failed.loginErr != nil:
		s.refusal = "the login has failed: " + copyOf(failed.loginErr).Message
	case failed.err.Code == AuthFailed:
		s.refusal = "the login has failed: " + failed.err.Message
	case failed.err.Code == PermissionDenied:
		s.refusal = "permission denied, the user must have permission to write each key of its leases"
	}
}

// tokenLoginEnded brings the deadline forward until the next acknowledgement, because the API token may be revoked (S-18).
func (s *Session) tokenLoginEnded() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ttl > revokedLeaseTTL {
		s.validFor = min(s.validFor, s.renewed.age()+afterRevocation)
	}
	s.refusal = cmp.Or(s.refusal, "the store has ended the login, check whether the API token was revoked")
}

// streamDown records that the keepalive stream has ended.
func (s *Session) streamDown() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.downSince.IsZero() && !s.state.IsFinal() {
		s.downSince = time.Now()
		recordOutage()
	}
}

// Lose marks the session as lost, unless it is over already.
func (s *Session) Lose(reason LostReason) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lose(reason)
}

func (s *Session) lose(reason LostReason) {
	if s.state.IsFinal() {
		return
	}
	recordOutage()
	s.store.Count("folkmoot.session.losses", "", string(reason), 1)
	if reason != LeaseGone && !s.options.KeepLeaseOnLoss {
		s.store.Abandon(s.lease)
	}

	text := lostTexts[reason]
	if reason == Expired && s.refusal != "" {
		text = s.refusal
	}

	// A slow log handler must not delay the loss of this or another session.
	held := slices.Collect(maps.Keys(s.holdings))
	s.store.Go(func(context.Context) { s.logLoss(held, text) })
	s.end(StateLost, Errorf(SessionLost, "the session is lost: %s lease=%x", text, s.lease))
}

// logLoss names the recipes of a lost session (C-15).
func (s *Session) logLoss(held []*holding, reason string) {
	const namesMax = 10
	if len(held) == 0 && !s.options.Internal && !s.options.KeepLeaseOnLoss {
		s.store.Logger().Warn("session lost", "lease", fmt.Sprintf("%x", s.lease), "reason", reason)
	}

	namesByNoun := map[string][]string{}
	for _, resource := range held {
		namesByNoun[resource.noun] = append(namesByNoun[resource.noun], resource.name)
	}
	for noun, names := range namesByNoun {
		slices.Sort(names)
		names = slices.Compact(names)
		text := strings.Join(names[:min(len(names), namesMax)], ",")
		if len(names) > namesMax {
			text += fmt.Sprintf(" and %d more", len(names)-namesMax)
		}
		s.store.Logger().Warn(noun+" lost", "name", text, "reason", reason)
	}
}

// Hold lists a resource, so that a loss is logged by its name.
func (s *Session) Hold(noun, name string) (release func()) {
	resource := &holding{noun, name}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.holdings[resource] = struct{}{}

	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.holdings, resource)
	}
}

// OrLost ends the session and returns its error, if err shows that its lease or the store is gone. Otherwise it returns err.
func (s *Session) OrLost(err error) error {
	switch CodeOf(err) {
	case LeaseNotFound:
		s.Lose(LeaseGone)
	case ClusterReset:
		s.Lose(StoreReset)
	default:
		return err
	}
	return s.Check()
}

// Do repeats an operation until the store responds or the session ends. It must be safe to apply twice (C-4).
func (s *Session) Do(ctx context.Context, op clientv3.Op) (clientv3.OpResponse, error) {
	ctx, cancel := Join(Idempotent(ctx), s.ctx)
	defer cancel()

	backoff := BackoffWithin(s.ttl)
	for {
		if err := cmp.Or(s.Check(), ContextError(ctx)); err != nil {
			return clientv3.OpResponse{}, err
		}
		response, err := s.store.Do(ctx, op)
		if !IsTransient(err) {
			return response, s.OrLost(err)
		}
		_ = backoff.Wait(ctx)
	}
}

// DoThroughRefusals is like Do, but also repeats a refused operation. It is for a recipe that the store has accepted (C-17).
func (s *Session) DoThroughRefusals(ctx context.Context, name string, op clientv3.Op) (clientv3.OpResponse, error) {
	ctx, cancel := Join(ctx, s.ctx)
	defer cancel()

	var backoff Backoff
	var retries RetryLog
	for {
		response, err := s.Do(ctx, op)
		if !IsRefusal(err) {
			return response, err
		}
		recordOutage()
		retries.Failed(s.store.Logger(), name, "request was refused", err)
		if err := Sleep(ctx, backoff.NextAfter(err)); err != nil {
			return response, err
		}
	}
}

// GiveUp ends an open session as lost, and reports whether it was open. This is no outage. The caller revokes the lease.
func (s *Session) GiveUp(message string) (wasOpen bool) {
	return s.finish(StateLost, Errorf(SessionLost, "%s", message))
}

// Detach ends the session without revoking its lease.
func (s *Session) Detach() { s.stop() }

func (s *Session) stop() (wasOpen bool) {
	return s.finish(StateClosed, Errorf(Closed, "the session is closed"))
}

func (s *Session) finish(state SessionState, cause error) (wasOpen bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.state.IsFinal() {
		return false
	}
	s.end(state, cause)
	return true
}

// Close ends the session, and waits up to 5 s for the revocation (S-11). If that fails, it continues in the background.
func (s *Session) Close(ctx context.Context) error {
	if !s.stop() {
		return nil
	}
	limited, cancel := context.WithTimeout(ctx, min(s.ttl, revokeMax))
	defer cancel()

	_, err := s.store.Revoke(limited, s.lease)
	if err != nil {
		s.store.Abandon(s.lease)
	}
	return err
}
