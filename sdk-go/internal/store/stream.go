package store

import (
	"context"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
)

const (
	// unsentMax limits the requests that wait for a member that does not read.
	unsentMax = 1024
	// linger is the time for which an unused stream stays, so that a series of short locks shares it.
	linger = time.Second
)

// streamKind describes a bidirectional call.
type streamKind struct {
	method   string
	isBound  bool
	bytesMax int
	// headers holds further names and values, in pairs.
	headers []string
	// tokenLoginEnded, if set, receives a value when the store ends the login of an API token. The end of the stream
	// follows after the next login, which can take any time.
	tokenLoginEnded chan<- struct{}
}

// stream is a bidirectional call at one member. No method blocks, so its owner can keep deadlines.
type stream[Response any] struct {
	member *member
	token  *token
	before mark
	ctx    context.Context
	close  context.CancelFunc
	// link is set once the call is open.
	link atomic.Pointer[link]

	requests  chan any
	responses chan *Response
	// ended receives one value, after all responses.
	ended chan *failure
}

// openStream starts a call in the background. It records the health of the member, and renews a rejected token.
func openStream[Response any](ctx context.Context, s *Store, m *member, kind streamKind) *stream[Response] {
	st := &stream[Response]{
		member:    m,
		token:     s.login.token.Load(),
		before:    s.mark(),
		requests:  make(chan any, unsentMax),
		responses: make(chan *Response),
		ended:     make(chan *failure, 1),
	}
	ctx, cancel := context.WithCancelCause(ctx)
	st.ctx = ctx
	st.close = func() { cancel(nil) }
	s.Go(func(context.Context) {
		if s.pool.untilJudged(ctx, m, silent) {
			cancel(errLeft)
		}
	})

	s.Go(func(storeCtx context.Context) {
		failed := st.run(s, kind)
		// A caller's etcd client logs in for each stream, so the refusal of that login can be the first sign.
		hasLoginEnded := failed.fault == badToken || failed.status == codes.Unauthenticated
		if hasLoginEnded && kind.tokenLoginEnded != nil && s.hasAPIToken() {
			select {
			case kind.tokenLoginEnded <- struct{}{}:
			case <-st.ctx.Done():
			}
		}
		switch {
		case context.Cause(st.ctx) == errLeft:
			// The link says goodbye, so no grace begins (S-14).
			failed = leftMember(m, busy)
		case st.ctx.Err() != nil:
		case failed.fault.isUnavailability(), failed.fault == badCertificate:
			s.unserved(m, time.Now(), failed.err)
		case failed.fault == badToken && s.options.Etcd != nil && s.User() != "":
			// A caller's etcd client logs in for the next stream by itself.
			failed.retryLater()
		case s.needsLogin(failed, st.token):
			// The login outlasts the stream: it is slow when all clients log in at once.
			failed.loginErr = s.renewToken(storeCtx, st.token)
			if CodeOf(failed.loginErr) == AuthFailed {
				failed.err = copyOf(failed.loginErr)
			} else {
				failed.retryLater()
			}
		}
		st.ended <- failed
	})
	return st
}

func (st *stream[Response]) run(s *Store, kind streamKind) *failure {
	var channel *link
	var err error
	options := []grpc.CallOption{grpc.MaxCallRecvMsgSize(kind.bytesMax), grpc.WaitForReady(false)}
	if kind.isBound && !st.member.isUnix {
		var header *bindHeader
		channel, header, err = s.openBound(st.member)
		options = append(options, grpc.PerRPCCredentials(header))
	} else {
		channel, err = s.acquireLink(st.member)
	}
	if err != nil {
		return cannotConnect(st.member, err)
	}
	defer channel.release()

	description := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
	ctx := metadata.AppendToOutgoingContext(s.outgoing(st.ctx, call{}, st.token), kind.headers...)
	opened, err := channel.NewStream(ctx, description, kind.method, options...)
	if err != nil {
		return classify(err, false, st.member.name)
	}
	st.link.Store(channel)
	s.Go(func(context.Context) { st.write(opened) })

	for {
		response := new(Response)
		if err := opened.RecvMsg(response); err != nil {
			return classify(err, true, st.member.name)
		}
		// A member without a quorum still confirms watches, but it has no new events.
		if watched, ok := any(response).(*pb.WatchResponse); ok && len(watched.Events) == 0 {
			s.responded(st.member)
			s.outages.served()
		} else {
			s.served(st.member)
		}
		select {
		case st.responses <- response:
		case <-st.ctx.Done():
			return classify(st.ctx.Err(), true, st.member.name)
		}
	}
}

func (st *stream[Response]) write(opened grpc.ClientStream) {
	for {
		select {
		case request := <-st.requests:
			// The reader reports the end of the stream.
			_ = opened.SendMsg(request)
		case <-st.ctx.Done():
			return
		}
	}
}

// send queues a request. If the queue is full, the stream ends.
func (st *stream[Response]) send(request any) {
	select {
	case st.requests <- request:
	default:
		st.close()
	}
}
