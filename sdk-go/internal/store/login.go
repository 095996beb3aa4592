package store

import (
	"context"
	"errors"
	"sync/atomic"
	"time"
	"unicode/utf8"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/folkmoot/folkmoot/sdk-go/internal/redaction"
)

const (
	// tokenLogin is the name under which an API token logs in.
	tokenLogin = "token"
	// renewalsMax limits the logins of one call. Each change of the users can invalidate the new token too.
	renewalsMax = 5
	// These limit the pause before a wrong password is sent again. Members block an address after ten wrong passwords
	// in a minute, and would then refuse the new one too.
	refusedPauseMin = 10 * time.Second
	refusedPauseMax = time.Minute
)

// errRefusedToken marks a login whose password is an API token or an issuer's token, and is invalid.
var errRefusedToken = errors.New("token was refused")

// token is the result of one login. Its text is empty before the first, and while authentication is off.
type token struct {
	text string
	user string
	// halfway is the middle of the login, or zero unless that has a fixed end.
	halfway time.Time
}

// postponement is the reason why a member cannot accept a login yet, for example without the issuer's keys.
type postponement struct {
	arrived time.Time
	reason  *Error
}

type login struct {
	token        atomic.Pointer[token]
	postponement atomic.Pointer[postponement]

	// turn admits one login at a time, and guards the other fields.
	turn            chan struct{}
	refusal         error
	refusedPassword string
	retryAt         time.Time
	running         *passwordRun
	lastRun         *passwordRun
	// waitingSince is zero unless the client waits for a new password.
	waitingSince time.Time
	warnAt       time.Time
}

// postponementSince returns a reason that has arrived since start. It explains more than a timeout that follows it (C-7).
func (l *login) postponementSince(start time.Time) *Error {
	latest := l.postponement.Load()
	if latest == nil || latest.arrived.Before(start) {
		return nil
	}
	return copyOf(latest.reason)
}

// waited returns for how long the client has waited for a new password.
func (l *login) waited() time.Duration {
	if l.waitingSince.IsZero() {
		return 0
	}
	return time.Since(l.waitingSince).Truncate(time.Second)
}

// afterPause returns the end of a pause that grows with the wait.
func (l *login) afterPause() time.Time {
	return time.Now().Add(min(max(l.waited(), refusedPauseMin), refusedPauseMax))
}

// hasAPIToken reports whether the client logs in with an API token, by itself or through a caller's etcd client.
func (s *Store) hasAPIToken() bool {
	return s.options.User == tokenLogin || (s.options.Etcd != nil && s.options.Etcd.Username == tokenLogin)
}

// needsLogin reports whether a login may fix a failure. Without a token, the member has checked the client certificate.
func (s *Store) needsLogin(failed *failure, used *token) bool {
	return s.options.User != "" && (failed.fault == badToken || (failed.fault == denied && used.text == ""))
}

// renewToken replaces a rejected token, unless another call has done so already (C-7).
func (s *Store) renewToken(ctx context.Context, rejected *token) error {
	// The turn may be taken for an early renewal of the next token.
	if s.login.token.Load() != rejected {
		return nil
	}

	select {
	case s.login.turn <- struct{}{}:
		defer func() { <-s.login.turn }()
	case <-ctx.Done():
		return ContextError(ctx)
	}
	if s.login.token.Load() != rejected {
		return nil
	}

	password, err := s.fetchPassword(ctx)
	needsNewPassword := err != nil
	if err == nil {
		err = s.authenticate(ctx, password)
		needsNewPassword = errors.Is(err, errRefusedToken)
	}

	// A refused first login is most likely a mistake, and a later one is an outage (C-17).
	if CodeOf(err) != AuthFailed || rejected.text == "" {
		return err
	}

	s.logWait(err)
	refusal := afterAcceptance(err)
	// A call waits for a file that is just being replaced, or for a command to recover.
	if needsNewPassword && s.options.PasswordRotates {
		refusal.Code = Unavailable
	}
	return refusal
}

// logWait logs a failed login, once in each pause.
func (s *Store) logWait(err error) {
	if s.login.waitingSince.IsZero() {
		s.login.waitingSince = time.Now()
	} else if time.Now().Before(s.login.warnAt) {
		return
	}
	s.login.warnAt = s.login.afterPause()
	s.Logger().Warn("cannot log in again, waiting for a new password", "error", err, "duration", s.login.waited())
}

func (s *Store) authenticate(ctx context.Context, password string) error {
	if !utf8.ValidString(s.options.User) || !utf8.ValidString(password) {
		return Errorf(AuthFailed, "user and password must be UTF-8")
	}
	if password == s.login.refusedPassword && time.Now().Before(s.login.retryAt) {
		return s.login.refusal
	}

	redaction.Remember(password)
	var headers metadata.MD
	var response pb.AuthenticateResponse
	request := call{method: pb.Auth_Authenticate_FullMethodName, isLogin: true, options: []grpc.CallOption{grpc.Header(&headers)}}
	err := s.invoke(ctx, request, &pb.AuthenticateRequest{Name: s.options.User, Password: password}, &response)
	if CodeOf(err) == AuthFailed {
		s.login.refusal = err
		s.login.refusedPassword = password
		s.login.retryAt = s.login.afterPause()
	}
	if err != nil && !errors.Is(err, rpctypes.ErrAuthNotEnabled) {
		return err
	}

	issued := &token{text: response.Token, halfway: halfwayOf(response.Token)}
	if users := headers.Get("folkmoot-user"); len(users) > 0 {
		issued.user = users[0]
	}
	s.login.token.Store(issued)
	s.login.postponement.Store(nil)

	if times := headers.Get("folkmoot-token-expires"); len(times) > 0 {
		s.Logger().Warn("the API token expires soon, replace it", "user", issued.user, "expires_at", times[0])
	}

	if !s.login.waitingSince.IsZero() {
		// A warning too, so that no filter shows the start without the end.
		s.Logger().Warn("logged in again", "duration", s.login.waited())
	}
	s.login.waitingSince = time.Time{}
	s.login.retryAt = time.Time{}
	s.login.lastRun = nil
	return nil
}
