package store

import (
	"context"
	"errors"
	"fmt"
	"strings"
)

// Code is the stable name of a failure, the same in every SDK (C-8). It is an error, so that [errors.Is] accepts it.
type Code string

// The codes. The root package documents each.
const (
	Cancelled          Code = "CANCELLED"
	DeadlineExceeded   Code = "DEADLINE_EXCEEDED"
	Unavailable        Code = "UNAVAILABLE"
	Ambiguous          Code = "AMBIGUOUS"
	AuthFailed         Code = "AUTH_FAILED"
	PermissionDenied   Code = "PERMISSION_DENIED"
	SessionLost        Code = "SESSION_LOST"
	NotHeld            Code = "NOT_HELD"
	NotLeader          Code = "NOT_LEADER"
	WouldBlock         Code = "WOULD_BLOCK"
	Conflict           Code = "CONFLICT"
	TooManyOps         Code = "TOO_MANY_OPS"
	Compacted          Code = "COMPACTED"
	ClusterReset       Code = "CLUSTER_RESET"
	StaleRead          Code = "STALE_READ"
	InvalidConfig      Code = "INVALID_CONFIG"
	Rejected           Code = "REJECTED"
	NoInstances        Code = "NO_INSTANCES"
	AlreadyRegistered  Code = "ALREADY_REGISTERED"
	InvalidArgument    Code = "INVALID_ARGUMENT"
	LeaseNotFound      Code = "LEASE_NOT_FOUND"
	NotFound           Code = "NOT_FOUND"
	AlreadyExists      Code = "ALREADY_EXISTS"
	FailedPrecondition Code = "FAILED_PRECONDITION"
	ResourceExhausted  Code = "RESOURCE_EXHAUSTED"
	Closed             Code = "CLOSED"
	Internal           Code = "INTERNAL"
)

// Error returns the code.
func (c Code) Error() string { return string(c) }

// ErrNoClient is the error of a call with a nil or zero client.
var ErrNoClient error = Invalid("client is missing, create one with folkmoot.Connect")

// ErrNoContext is the error of a call with a nil context.
var ErrNoContext error = Invalid("context is nil, pass context.Background()")

var (
	errTooLarge      = errors.New("keys exceed the limit of one reader")
	errUnimplemented = errors.New("the store does not offer this call")
	errWasAccepted   = errors.New("the store has accepted this client before")
)

// Error is a failure of the SDK. It does not change after it was returned.
type Error struct {
	Code Code
	// Message is the text without code and endpoint.
	Message string
	// Endpoint is the member at which the call failed, if any.
	Endpoint string
	// MaybeApplied reports whether the store may have changed in spite of the error.
	MaybeApplied bool
	// Cause is not part of the text, because it may quote a secret (C-11).
	Cause error
}

// Errorf creates an error whose MaybeApplied is the default of its code.
func Errorf(code Code, format string, args ...any) *Error {
	maybeApplied := code == Cancelled || code == DeadlineExceeded || code == Ambiguous
	return &Error{Code: code, Message: fmt.Sprintf(format, args...), MaybeApplied: maybeApplied}
}

// Invalid creates an error with the code [InvalidArgument].
func Invalid(format string, args ...any) *Error { return Errorf(InvalidArgument, format, args...) }

// Error returns the message, the endpoint and the code.
func (e *Error) Error() string {
	if e == nil {
		return "<nil>"
	}
	if e.Endpoint == "" {
		return fmt.Sprintf("%s code=%s", e.Message, e.Code)
	}
	return fmt.Sprintf("%s endpoint=%s code=%s", e.Message, e.Endpoint, e.Code)
}

// Is reports whether target is the code of this error.
func (e *Error) Is(target error) bool { return e != nil && target == e.Code }

// Unwrap returns the cause.
func (e *Error) Unwrap() error {
	if e == nil {
		return nil
	}
	return e.Cause
}

// Retryable reports whether the same call may succeed later. A retry is safe only without MaybeApplied.
func (e *Error) Retryable() bool {
	if e == nil {
		return false
	}
	return e.Code == DeadlineExceeded || e.Code == Unavailable || e.Code == Conflict || e.Code == StaleRead
}

// copyOf returns an error that the caller may change.
func copyOf(err error) *Error {
	if known, ok := errors.AsType[*Error](err); ok {
		return new(*known)
	}
	return Errorf(Internal, "%v", err)
}

// CodeOf returns the code of an error, or "" if it is not from the SDK.
func CodeOf(err error) Code {
	if known, ok := errors.AsType[*Error](err); ok {
		return known.Code
	}
	code, _ := errors.AsType[Code](err)
	return code
}

// ContextError returns why ctx has ended, as an [Error]; nil if it has not.
func ContextError(ctx context.Context) error {
	if ctx == nil {
		return ErrNoContext
	}
	if ctx.Err() == nil {
		return nil
	}
	cause := context.Cause(ctx)
	if known, ok := errors.AsType[*Error](cause); ok {
		return known
	}

	err := Errorf(Cancelled, "the call was cancelled")
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		err = Errorf(DeadlineExceeded, "the call did not finish in time")
	}
	err.Cause = errors.Join(ctx.Err(), cause)
	return err
}

// IsOutage reports whether the store is unavailable, full or replaced, or no longer accepts the client's credentials,
// so that the call may succeed later (C-14).
func IsOutage(err error) bool {
	switch CodeOf(err) {
	case Unavailable, DeadlineExceeded, Ambiguous, Cancelled, StaleRead, ClusterReset:
		return true
	case AuthFailed:
		return errors.Is(err, errWasAccepted)
	case ResourceExhausted:
		// gRPC also has this code for a message that is too large, and will stay so.
		return !strings.HasPrefix(copyOf(err).Message, "grpc:")
	}
	return false
}

// IsRefusal reports whether the store has refused the client's credentials, or denied it a permission.
func IsRefusal(err error) bool {
	code := CodeOf(err)
	return code == AuthFailed || code == PermissionDenied || errors.Is(err, errWasAccepted)
}

// afterAcceptance marks the refusal of a login or certificate by a store that has accepted this client before (C-17).
func afterAcceptance(err error) *Error {
	refusal := copyOf(err)
	refusal.Cause = errors.Join(refusal.Cause, errWasAccepted)
	return refusal
}

// IsLoss reports whether an error means that a session or a key was lost.
func IsLoss(err error) bool {
	code := CodeOf(err)
	return code == SessionLost || code == NotHeld || code == NotLeader
}

// Acceptance is whether the store has accepted one piece of long-running work. Until then a refusal is most likely a
// mistake, and ends the work. Afterwards it is an outage (C-17). One goroutine at a time may use it.
type Acceptance struct{ isRecorded bool }

// Record notes that the store has served the work.
func (a *Acceptance) Record() { a.isRecorded = true }

// Outlasts reports whether the work tries again after err: a loss, an outage, or a refusal after its acceptance.
func (a *Acceptance) Outlasts(err error) bool {
	// Only accepted work has anything to lose.
	if IsLoss(err) {
		a.Record()
		return true
	}
	return IsOutage(err) || (IsRefusal(err) && a.isRecorded)
}

// IsTransient reports whether a retry makes sense while the session lives.
func IsTransient(err error) bool {
	code := CodeOf(err)
	return (&Error{Code: code}).Retryable() || code == Ambiguous || code == Cancelled || errors.Is(err, errWasAccepted)
}

// IsExplained reports whether an error needs no log line: it follows from an outage, a lost session or a close.
func IsExplained(err error) bool {
	code := CodeOf(err)
	// A store that is full or refuses the client responds, and needs an operator.
	return code == SessionLost || code == Closed || (code != ResourceExhausted && code != AuthFailed && IsOutage(err))
}

// IsTooLarge reports whether keys have exceeded the limit of one reader.
func IsTooLarge(err error) bool { return errors.Is(err, errTooLarge) }

// IsUnimplemented reports whether the store lacks the call, as etcd lacks those of Folkmoot.
func IsUnimplemented(err error) bool { return errors.Is(err, errUnimplemented) }

// TooLarge returns the error of a reader that needs all of its keys. The key shows where they are.
func TooLarge(key []byte, bytesMax int) *Error {
	const advice = "delete some, select fewer or raise FOLKMOOT_MAX_VIEW_BYTES"
	err := Errorf(ResourceExhausted, "%v, %s key=%q limit=%d", errTooLarge, advice, short(key), bytesMax)
	err.Cause = errTooLarge
	return err
}

// short returns the start of a key, for a message.
func short(key []byte) string {
	const bytesMax = 200
	return string(key[:min(len(key), bytesMax)])
}
