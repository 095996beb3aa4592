package folkmoot

import (
	"context"
	"iter"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// SessionState is the state of a [Session].
type SessionState = store.SessionState

const (
	// SessionActive means that the store acknowledges the keepalives.
	SessionActive SessionState = store.StateActive
	// SessionSuspended means that the session has lost contact with the store. It is still valid, but may soon be lost.
	SessionSuspended SessionState = store.StateSuspended
	// SessionLost means that the session has ended, with all its locks and leaderships.
	SessionLost SessionState = store.StateLost
	// SessionClosed means that this process has ended the session.
	SessionClosed SessionState = store.StateClosed
)

// SessionOption is an option of [Client.NewSession].
type SessionOption interface{ applySession(*store.SessionOptions) }

// TTLOption is the option that [WithTTL] returns.
type TTLOption time.Duration

// WithTTL sets how long a session survives without contact with the store: from 5 s to 24 h, or 0 for the default of 15 s.
func WithTTL(ttl time.Duration) TTLOption { return TTLOption(ttl) }

func (o TTLOption) applySession(options *store.SessionOptions) { options.TTL = time.Duration(o) }

// ShortTTLOption is the option that [AllowShortTTL] returns.
type ShortTTLOption struct{}

// AllowShortTTL allows a TTL below 5 s. Even a brief outage or pause can then end the session.
func AllowShortTTL() ShortTTLOption { return ShortTTLOption{} }

func (ShortTTLOption) applySession(options *store.SessionOptions) { options.AllowShortTTL = true }

// Session is a lease that the client renews in the background. It is safe for concurrent use.
//
// The client declares a session lost before its lease can expire in the store, and a lost session stays lost. A process can
// still be paused between a check and its next step, so work that must not overlap needs a fencing token.
type Session struct {
	client *Client
	lease  *store.Session
	gates  gates
}

// NewSession opens a session, which lasts until it is closed or lost. The context covers only this call.
func (c *Client) NewSession(ctx context.Context, options ...SessionOption) (*Session, error) {
	var settings store.SessionOptions
	for _, option := range options {
		if option == nil {
			return nil, store.Invalid("an option of NewSession is nil, remove it")
		}
		option.applySession(&settings)
	}
	return c.openSession(ctx, settings)
}

func (c *Client) openSession(ctx context.Context, options store.SessionOptions) (*Session, error) {
	if store.Of(c) == nil {
		return nil, store.ErrNoClient
	}
	lease, err := c.store.OpenSession(ctx, options)
	if err != nil {
		return nil, err
	}
	return &Session{client: c, lease: lease}, nil
}

// Lease returns the id of the lease. A key that is put with it ends with the session.
func (s *Session) Lease() clientv3.LeaseID {
	if s.isZero() {
		return clientv3.NoLease
	}
	return s.lease.Lease()
}

// TTL returns the TTL that the store has granted.
func (s *Session) TTL() time.Duration {
	if s.isZero() {
		return 0
	}
	return s.lease.TTL()
}

// Remaining returns how long the session stays valid if no further keepalive is acknowledged.
func (s *Session) Remaining() time.Duration {
	if s.isZero() {
		return 0
	}
	return s.lease.Remaining()
}

// Context returns a context that ends with the session. Its [context.Cause] is [ErrSessionLost] or [ErrClosed].
func (s *Session) Context() context.Context {
	if s.isZero() {
		return endedContext(errNoSession)
	}
	return s.lease.Context()
}

// Check returns [ErrSessionLost] or [ErrClosed] if the session is over. It sends no request, but reads the clock, so after
// a pause of the process it reports a loss sooner than [Session.Context].
func (s *Session) Check() error {
	if s.isZero() {
		return errNoSession
	}
	return s.lease.Check()
}

// State returns the present state.
func (s *Session) State() SessionState {
	if s.isZero() {
		return SessionClosed
	}
	state, _ := s.lease.State()
	return state
}

// States yields the present state and then each change, until the session or ctx ends. A slow loop may skip states, but
// never the last one.
func (s *Session) States(ctx context.Context) iter.Seq[SessionState] {
	if s.isZero() {
		return slices.Values([]SessionState{SessionClosed})
	}
	return func(yield func(SessionState) bool) {
		for store.ContextError(ctx) == nil {
			state, changed := s.lease.State()
			if !yield(state) || state.IsFinal() {
				return
			}
			select {
			case <-changed:
			case <-ctx.Done():
			}
		}
	}
}

// Close ends the session and revokes its lease, which releases its locks and leaderships.
//
// If the store does not respond within 5 s, Close fails and the lease expires by itself. If ctx ends first, the revocation
// continues in the background.
func (s *Session) Close(ctx context.Context) error {
	if s.isZero() {
		return errNoSession
	}
	if ctx == nil {
		return store.ErrNoContext
	}
	return s.lease.Close(ctx)
}

// Detach ends the session without revoking its lease. Its keys stay until the TTL ends.
func (s *Session) Detach() {
	if s.isZero() {
		return
	}
	s.lease.Detach()
}
