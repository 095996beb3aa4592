package store

import (
	"errors"
	"io"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// fault is the reason why an attempt has failed. The next step depends on it.
type fault int

const (
	notSent        fault = iota // No connection has taken the request.
	busy                        // The member did not start the request.
	unanswered                  // The request may have been applied.
	badToken                    // The token is missing or outdated.
	badCertificate              // The member rejects the client certificate.
	denied                      // The user lacks a permission.
	refused                     // A retry makes no difference.
)

func (f fault) isUnavailability() bool { return f == notSent || f == busy || f == unanswered }

// failure is a failed attempt, or the end of a stream.
type failure struct {
	fault  fault
	status codes.Code
	err    *Error
	// isLogged is set for an error from the log, which holds for all attempts of a write.
	isLogged bool
	// loginErr is set if the login after the end of a stream has failed.
	loginErr error
}

// retryLater marks a rejected token that the next attempt will not have.
func (f *failure) retryLater() {
	f.fault = busy
	f.err.Code = Unavailable
}

func containsAny(text string, parts ...string) bool {
	return slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(text, part) })
}

func isTokenText(text string) bool {
	return containsAny(text, "invalid auth token", "user name is empty",
		"revision of auth store is old", "revision in header is old")
}

// classify converts an error of gRPC. It needs the texts, because the status codes alone are ambiguous.
func classify(err error, wasSent bool, endpoint string) *failure {
	reply := status.Convert(err)
	// The interceptors of a caller's etcd client return the errors of its logins in this form.
	if known, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		reply = status.New(known.Code(), known.Error())
	}
	if err == io.EOF {
		reply = status.New(codes.Unavailable, "member ended the stream")
	}

	result := &failure{fault: faultOf(reply, wasSent), status: reply.Code()}
	result.err = &Error{Code: codeOfStatus(reply), Message: reply.Message(), Endpoint: endpoint}
	switch result.fault {
	case notSent, busy, unanswered:
		result.err.Code = Unavailable
	case badToken, badCertificate:
		result.err.Code = AuthFailed
	case denied:
		result.err.Code = PermissionDenied
	}

	if strings.HasSuffix(reply.Message(), "user name is empty") {
		result.err.Message += "; the store requires a login, set FOLKMOOT_USER and FOLKMOOT_PASSWORD or use WithCredentials"
	}

	// The status itself is no cause: a gRPC handler that returns the error would pass the store's code to its caller.
	if known, ok := errors.AsType[rpctypes.EtcdError](rpctypes.Error(err)); ok {
		result.err.Cause = known
	} else if reply.Code() == codes.Unimplemented {
		result.err.Cause = errUnimplemented
	}
	return result
}

func faultOf(reply *status.Status, wasSent bool) fault {
	text := reply.Message()
	interruptions := []codes.Code{codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Internal}
	isInterrupted := slices.Contains(interruptions, reply.Code()) ||
		containsAny(text, "not a primary lessor", "context deadline exceeded", "context canceled")
	_, alert, _ := strings.Cut(text, "remote error: tls:")

	switch {
	case !wasSent && containsAny(alert, "certificate", "access denied", "error decrypting"):
		return badCertificate
	case !wasSent && isInterrupted:
		return notSent
	case isTokenText(text):
		return badToken
	case containsAny(text, "etcdserver: no leader", "etcdserver: too many requests", "etcdserver: not capable",
		"rpc not supported for learner", "raft proposal dropped",
		"folkmoot: member is out of service", "there is no connection available"):
		return busy
	case isInterrupted:
		return unanswered
	case reply.Code() == codes.PermissionDenied,
		containsAny(text, "user name not found", "auth: permission denied", "auth: user not found"):
		return denied
	}
	return refused
}

// refusals maps a status and a part of its text to a code. The first match counts.
var refusals = []struct {
	status codes.Code
	text   string
	code   Code
}{
	{codes.Unauthenticated, "", AuthFailed},
	{codes.ResourceExhausted, "", ResourceExhausted},
	{codes.AlreadyExists, "", AlreadyExists},
	{codes.DataLoss, "", FailedPrecondition},
	{codes.Unimplemented, "", FailedPrecondition},
	{codes.Aborted, "", FailedPrecondition},
	{codes.OutOfRange, "has been compacted", Compacted},
	{codes.OutOfRange, "etcdserver: request applied", Ambiguous},
	{codes.OutOfRange, "", InvalidArgument},
	{codes.NotFound, "lease", LeaseNotFound},
	{codes.NotFound, "", NotFound},
	{codes.InvalidArgument, "authentication failed", AuthFailed},
	{codes.InvalidArgument, "too many operations in txn", TooManyOps},
	{codes.InvalidArgument, "", InvalidArgument},
	{codes.FailedPrecondition, "already exist", AlreadyExists},
	{codes.FailedPrecondition, "not found", NotFound},
	{codes.FailedPrecondition, "", FailedPrecondition},
	{codes.Unknown, "authentication failed", AuthFailed},
}

func codeOfStatus(reply *status.Status) Code {
	for _, refusal := range refusals {
		if refusal.status == reply.Code() && strings.Contains(reply.Message(), refusal.text) {
			return refusal.code
		}
	}
	return Internal
}

func noResponse(m *member) *Error {
	return &Error{Code: DeadlineExceeded, Message: "no response from the member in time", Endpoint: m.name}
}
