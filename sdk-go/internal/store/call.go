package store

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.opentelemetry.io/otel/propagation"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/types/known/emptypb"
)

const (
	// attemptMin is the time that a member gets before its silence counts against it.
	attemptMin = time.Second
	// staleRoundsMax limits how often each member may return a stale read to one call.
	staleRoundsMax = 2
)

// safety selects whether a request is repeated after a lost response.
type safety int

const (
	readOnly safety = iota
	idempotent
	once
)

// call describes a unary call.
type call struct {
	method      string
	safety      safety
	consistency consistency
	// isLocal is set if a member without a leader may respond.
	isLocal bool
	isLogin bool
	isProbe bool
	// writeID is the id of a write, or the question for the position.
	writeID string
	// bytesMax limits the response; 0 means half a view. The error names key.
	bytesMax int
	key      []byte
	backoff  Backoff
	options  []grpc.CallOption
}

// attempts is the state of a call between its attempts.
type attempts struct {
	call
	store    *Store
	deadline time.Time
	avoid    *member
	// write is nil unless the call can have an id.
	write *write
	// before is what the client had seen when it sent the attempt that a response can belong to.
	before mark
	// last is the latest failure, which explains more than a timeout.
	last       *Error
	isInDoubt  bool
	failures   int
	staleReads int
	renewals   int
	refusals   int
}

// Read sends an encoded read that etcd's API lacks, and returns the encoded response. It applies no namespace.
func (s *Store) Read(ctx context.Context, method string, request []byte) ([]byte, error) {
	// A message keeps all fields that it does not declare.
	var sent, received emptypb.Empty
	sent.ProtoReflect().SetUnknown(request)
	err := s.invoke(ctx, call{method: method}, &sent, &received)
	return received.ProtoReflect().GetUnknown(), err
}

// invoke sends a request until it succeeds, fails for good or runs out of time (C-3).
func (s *Store) invoke(ctx context.Context, c call, request, response any) error {
	if ctx == nil {
		return ErrNoContext
	}
	ctx, cancel := Join(ctx, s.ctx)
	defer cancel()

	start := time.Now()
	state := attempts{call: c, store: s, deadline: start.Add(s.RequestTimeout()), write: s.newWrite(c, request)}
	defer state.write.close()
	err := state.run(ctx, request, response)
	// A write keeps its id only while an attempt may still be applied.
	if err != nil && state.write.hasID() && ctx.Err() == nil {
		// Alone, the refusal of a repeat would read as "not applied".
		err.Message = "the write got no response and may be applied, read its keys before you retry; last attempt: " + err.Message
		if err.Code != DeadlineExceeded {
			err.Code = Ambiguous
		}
	}

	hasMetOutage := err != nil && IsOutage(err) && (ctx.Err() == nil || state.last != nil)
	// A refusal explains a failure of a leader's work. The idempotent writes of recipes include optional records.
	wasRefused := err != nil && IsRefusal(err) && c.safety != idempotent
	if hasMetOutage || wasRefused || time.Since(start) >= slowRequest {
		recordOutage()
	}
	if err == nil {
		return nil
	}
	err.MaybeApplied = state.isInDoubt
	return err
}

func (a *attempts) run(ctx context.Context, request, response any) *Error {
	start := time.Now()
	for ctx.Err() == nil && time.Now().Before(a.deadline) {
		isFinal, err := a.try(ctx, request, response)
		if isFinal {
			return err
		}
		if ctx.Err() == nil {
			a.last = err
			a.pause(ctx)
		}
	}

	a.last = cmp.Or(a.store.login.postponementSince(start), a.last)
	if ctx.Err() == nil {
		return cmp.Or(a.last, Errorf(DeadlineExceeded, "timed out before the request was sent"))
	}

	err := copyOf(ContextError(ctx))
	if err.Code == DeadlineExceeded && a.last != nil {
		err.Message += ": " + a.last.Message
		err.Endpoint = a.last.Endpoint
	}
	return err
}

// pause backs off once each member has had an attempt.
func (a *attempts) pause(ctx context.Context) {
	a.failures++
	if a.failures%max(len(a.store.pool.all()), 1) != 0 {
		return
	}

	// A long pause leaves time for a last attempt, because the store may have been back for seconds.
	left := time.Until(a.deadline)
	if left > attemptMin {
		left -= attemptMin
	}
	_ = Sleep(ctx, min(a.backoff.Next(), left))
}

// timeout returns the time for one attempt. A member with one dead connection passes its checks, and must not use up
// the time of the others. A write keeps less of that time: if all commits are slow, its repeat would be slow too.
func (a *attempts) timeout() time.Duration {
	left := time.Until(a.deadline)
	switch {
	case len(a.store.pool.all()) == 1, a.safety == once && left <= 2*attemptMin:
		return left
	case a.safety == once:
		return left - attemptMin
	}
	return min(max(left/2, attemptMin), left)
}

func (a *attempts) try(ctx context.Context, request, response any) (isFinal bool, err *Error) {
	s := a.store
	m, err := s.pool.pick(a.avoid)
	if err != nil {
		return false, err
	}
	a.avoid = m

	used := s.login.token.Load()
	// A repeat may get the response to the first attempt, whose revision later calls have passed.
	if !a.write.hasID() {
		a.before = s.mark()
	}
	sent := time.Now()
	limited, cancel := context.WithTimeout(ctx, a.timeout())
	defer cancel()
	channel, failed := a.prepare(limited, m)
	if failed == nil {
		// No attempt can follow one that may be applied, and has no id.
		if a.safety == once && !a.write.hasID() {
			limited, cancel = context.WithDeadline(ctx, a.deadline)
			defer cancel()
		}
		failed = a.send(limited, m, channel, used, request, response)
		channel.release()
	}
	if a.write.hasID() && a.isRefusalOfID(failed) {
		s.responded(m)
		return a.refusals > len(s.pool.all()), failed.err
	}

	if failed != nil && failed.fault.isUnavailability() {
		// The member has the deadline too, and its error can arrive before the local timer fires.
		if deadline, _ := limited.Deadline(); !time.Now().Before(deadline) {
			<-limited.Done()
		}
		isFinal, err = a.unavailable(m, failed, sent, limited.Err() != nil)
		return isFinal && ctx.Err() == nil, err
	}
	if failed != nil && failed.fault == badCertificate {
		// Another member may trust the issuer.
		s.unserved(m, sent, copyOf(failed.err))
		a.refusals++
		if hasHadResponse := s.ClusterID() != 0; hasHadResponse {
			failed.err = afterAcceptance(failed.err)
		}
		return a.refusals >= len(s.pool.all()), failed.err
	}

	switch {
	case a.isLocal:
	case failed == nil && (a.safety != readOnly || a.consistency == linearizable):
		s.served(m)
	default:
		s.responded(m)
		s.outages.served()
	}
	if failed != nil {
		return a.rejected(ctx, failed, used)
	}
	return a.responded(response)
}

// isRefusalOfID takes the result of an attempt with an id. It reports a refusal that says nothing about the write.
func (a *attempts) isRefusalOfID(failed *failure) bool {
	if failed == nil || failed.isLogged {
		a.isInDoubt = false
	}
	if a.isInDoubt {
		// Another member may know the outcome, or have other limits.
		isRefused := failed.fault == refused || failed.fault == denied
		if isRefused {
			a.refusals++
		}
		return isRefused
	}

	if failed == nil || failed.fault != unanswered {
		a.write.close()
	}
	isRefused := failed != nil && failed.err.Message == writeUnknown
	if isRefused {
		a.write.idRefused()
	}
	return isRefused
}

// prepare returns the link for an attempt, which the caller must release, and chooses the attempt's id.
func (a *attempts) prepare(ctx context.Context, m *member) (*link, *failure) {
	channel, err := a.store.acquireLink(m)
	if err != nil {
		return nil, cannotConnect(m, err)
	}

	a.writeID = ""
	if a.write != nil {
		if failed := a.write.prepare(ctx, a.store, m, channel); failed != nil {
			channel.release()
			return nil, failed
		}
		a.writeID = cmp.Or(a.write.id, question)
	} else if strings.HasPrefix(a.method, "/etcdserverpb.KV/") && channel.wantsPosition() {
		a.writeID = question
	}
	return channel, nil
}

// send makes one attempt, and gives it up once the client has a bad enough verdict on its member.
func (a *attempts) send(ctx context.Context, m *member, channel *link, used *token, request, response any) *failure {
	least := late
	var patience time.Duration
	if a.safety == once && !a.write.hasID() {
		least = silent
	} else if a.write.hasID() && a.write.returnsRecords {
		patience = recordsPatience
	}
	ctx, cancel := a.store.whileTrusted(ctx, m, least, patience)
	defer cancel()

	failed := a.store.sendOn(ctx, m, channel, a.call, used, request, response)
	if failed != nil && failed.status == codes.Canceled && context.Cause(ctx) == errLeft {
		return leftMember(m, failed.fault)
	}
	return failed
}

func (a *attempts) responded(response any) (isFinal bool, err *Error) {
	if typed, ok := response.(interface{ GetHeader() *pb.ResponseHeader }); ok {
		err = a.store.checkHeader(typed.GetHeader(), a.before, a.consistency)
	}
	if err != nil && err.Code == StaleRead {
		a.staleReads++
		return a.staleReads > staleRoundsMax*len(a.store.pool.all()), err
	}
	a.isInDoubt = a.safety != readOnly
	return true, err
}

func (a *attempts) unavailable(m *member, failed *failure, sent time.Time, isCutShort bool) (isFinal bool, err *Error) {
	if a.isLogin && strings.HasPrefix(failed.err.Message, "folkmoot: authentication failed") {
		a.store.login.postponement.Store(&postponement{arrived: time.Now(), reason: copyOf(failed.err)})
	}
	if failed.fault == unanswered && a.safety != readOnly {
		a.store.lostResponses.Add(1)
		a.isInDoubt = true
	}
	isFinal = a.isInDoubt && a.safety == once && !a.write.hasID()

	if !isCutShort {
		a.store.unserved(m, sent, copyOf(failed.err))
		if isFinal {
			failed.err.Code = Ambiguous
		}
		return isFinal, failed.err
	}

	if time.Since(sent) >= min(attemptMin, a.store.RequestTimeout()/2) {
		a.store.timedOut(m, sent)
	} else if a.last != nil && !isFinal {
		return false, a.last
	}
	return isFinal, noResponse(m)
}

func (a *attempts) rejected(ctx context.Context, failed *failure, used *token) (isFinal bool, err *Error) {
	// The member has applied such a write, but its response was too large.
	if a.safety != readOnly && (failed.err.Code == Ambiguous || IsTooLarge(failed.err)) {
		a.isInDoubt = true
	}
	if a.isLogin && failed.status == codes.Unauthenticated {
		failed.err.Cause = errRefusedToken
	}
	if a.isLogin || !a.store.needsLogin(failed, used) || a.renewals == renewalsMax {
		return true, failed.err
	}

	ctx, cancel := context.WithDeadline(ctx, a.deadline)
	defer cancel()
	if err := a.store.renewToken(ctx, used); err != nil {
		return CodeOf(err) == AuthFailed || !IsTransient(err), copyOf(err)
	}
	a.renewals++

	// If the time runs out now, that is no verdict on the credentials.
	failed.retryLater()
	return false, failed.err
}

// secretHeader is the metadata with the secret by which a client owns its leases.
const secretHeader = "folkmoot-client-secret"

// outgoing replaces the metadata of ctx, which a caller may have meant for another server.
func (s *Store) outgoing(ctx context.Context, c call, used *token) context.Context {
	headers := propagation.MapCarrier{secretHeader: s.secret}
	propagation.TraceContext{}.Inject(ctx, headers)
	if c.isProbe {
		headers[probeHeader] = "true"
	}
	if c.writeID != "" {
		headers[writeHeader] = c.writeID
	}
	if !c.isLocal {
		// A member without a leader then rejects the request at once, and certainly does not apply it (C-6).
		headers[rpctypes.MetadataRequireLeaderKey] = rpctypes.MetadataHasLeader
	}
	if used.text != "" && !c.isLogin {
		headers[rpctypes.TokenFieldNameGRPC] = used.text
	}
	return metadata.NewOutgoingContext(ctx, metadata.New(headers))
}

func cannotConnect(m *member, err error) *failure {
	return &failure{fault: notSent, err: &Error{Code: Unavailable, Message: copyOf(err).Message, Endpoint: m.name}}
}

// send makes one attempt at one member.
func (s *Store) send(ctx context.Context, m *member, c call, used *token, request, response any) *failure {
	channel, err := s.acquireLink(m)
	if err != nil {
		return cannotConnect(m, err)
	}
	defer channel.release()
	return s.sendOn(ctx, m, channel, c, used, request, response)
}

func (s *Store) sendOn(ctx context.Context, m *member, channel *link, c call, used *token, request, response any) *failure {
	// gRPC names the peer only if a connection has taken the request.
	var receiver peer.Peer
	// A response exists both encoded and decoded.
	bytesMax := cmp.Or(c.bytesMax, s.ViewBytesMax()/2)
	options := []grpc.CallOption{grpc.Peer(&receiver), grpc.MaxCallRecvMsgSize(bytesMax), grpc.WaitForReady(false)}
	options = append(options, c.options...)
	var header, trailer metadata.MD
	if c.writeID != "" {
		options = append(options, grpc.Header(&header), grpc.Trailer(&trailer))
	}
	err := channel.Invoke(s.outgoing(ctx, c, used), c.method, request, response, options...)
	channel.notePosition(header, trailer)
	if err == nil {
		return nil
	}

	failed := classify(err, receiver.Addr != nil, m.name)
	failed.isLogged = len(trailer[loggedHeader]) > 0
	text := failed.err.Message
	if failed.status == codes.ResourceExhausted && strings.HasSuffix(text, fmt.Sprintf("vs. %d)", bytesMax)) {
		failed.err = TooLarge(c.key, bytesMax)
	}

	// A TLS port closes a plain connection without a reason (C-13).
	isClosedEarly := containsAny(text, "server preface", "broken pipe", "connection reset") &&
		!containsAny(text, "use of closed", "timeout")
	if isClosedEarly && !m.isEncrypted && s.options.Etcd == nil && s.ClusterID() == 0 {
		const advice = "the port closed a plain connection; if it requires TLS, use https:// or set FOLKMOOT_CACERT"
		failed.err.Message = advice + ": " + text
	}
	return failed
}
