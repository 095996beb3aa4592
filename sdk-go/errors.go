package folkmoot

import "github.com/folkmoot/folkmoot/sdk-go/internal/store"

// Error is the type of the SDK's errors, as a pointer. Use [errors.As] for its details:
//
//   - Code is one of the constants below.
//   - Message is the text without code and endpoint.
//   - Endpoint is the member at which the call failed, if any.
//   - MaybeApplied reports whether the store may have changed in spite of the error.
//   - Retryable() reports whether the same call may succeed later.
type Error = store.Error

// Code is the stable name of a failure, such as "UNAVAILABLE". It is the same in every language.
type Code = store.Code

// The codes of the SDK's errors. Test for them with [errors.Is].
const (
	// ErrCancelled means that the context was cancelled. A write may have been applied.
	ErrCancelled Code = store.Cancelled
	// ErrDeadlineExceeded means that the call did not finish in time. A write may have been applied.
	ErrDeadlineExceeded Code = store.DeadlineExceeded
	// ErrUnavailable means that no member could serve the call.
	ErrUnavailable Code = store.Unavailable
	// ErrAmbiguous means that the outcome of a write is unknown. It may have been applied, or may yet be.
	ErrAmbiguous Code = store.Ambiguous
	// ErrAuthFailed means that the store rejected the credentials or the client certificate.
	ErrAuthFailed Code = store.AuthFailed
	// ErrPermissionDenied means that the user has no permission for the call.
	ErrPermissionDenied Code = store.PermissionDenied
	// ErrSessionLost means that the session was lost, with all its locks and leaderships.
	ErrSessionLost Code = store.SessionLost
	// ErrNotHeld means that the lock is not held, or not any more.
	ErrNotHeld Code = store.NotHeld
	// ErrNotLeader means that this process is not the leader, or not any more.
	ErrNotLeader Code = store.NotLeader
	// ErrWouldBlock means that another client holds the lock, and the call does not wait.
	ErrWouldBlock Code = store.WouldBlock
	// ErrConflict means that another client changed the data, or created a key that blocks a lock or election.
	ErrConflict Code = store.Conflict
	// ErrTooManyOps means that the transaction has more operations than the store allows.
	ErrTooManyOps Code = store.TooManyOps
	// ErrCompacted means that the requested revision has been compacted.
	ErrCompacted Code = store.Compacted
	// ErrClusterReset means that the store was replaced or restored from a backup.
	ErrClusterReset Code = store.ClusterReset
	// ErrStaleRead means that a serializable read reached only members that lag behind earlier reads.
	ErrStaleRead Code = store.StaleRead
	// ErrInvalidConfig means that the configuration cannot be parsed or does not fit its type.
	ErrInvalidConfig Code = store.InvalidConfig
	// ErrRejected means that the validator rejected the configuration.
	ErrRejected Code = store.Rejected
	// ErrNoInstances means that the service has no instance that can be picked.
	ErrNoInstances Code = store.NoInstances
	// ErrAlreadyRegistered means that another instance has this id.
	ErrAlreadyRegistered Code = store.AlreadyRegistered
	// ErrInvalidArgument means that an argument, option or variable is invalid.
	ErrInvalidArgument Code = store.InvalidArgument
	// ErrLeaseNotFound means that the lease has expired, was revoked, or was never granted.
	ErrLeaseNotFound Code = store.LeaseNotFound
	// ErrNotFound means that the requested object does not exist.
	ErrNotFound Code = store.NotFound
	// ErrAlreadyExists means that the object to create exists already.
	ErrAlreadyExists Code = store.AlreadyExists
	// ErrFailedPrecondition means that the state of the store does not allow the call.
	ErrFailedPrecondition Code = store.FailedPrecondition
	// ErrResourceExhausted means that the store or a reader has reached a limit.
	ErrResourceExhausted Code = store.ResourceExhausted
	// ErrClosed means that the client, the session or another object was closed.
	ErrClosed Code = store.Closed
	// ErrInternal means that the SDK or the store has a bug.
	ErrInternal Code = store.Internal
)
