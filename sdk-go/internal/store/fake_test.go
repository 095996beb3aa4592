package store

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// fakeCluster is a store in virtual time. It has the one key "k", which each revision has put.
type fakeCluster struct {
	*Store
	logRecorder
	t       *testing.T
	members []*fakeMember

	// reports makes the members act as Folkmoot's, whose witnesses send these ids.
	reports   chan uint64
	revision  atomic.Int64
	natResets atomic.Int64
	// outdatedLogins is the number of tokens whose watches are denied, as etcd 3.4 does after a token has ended.
	outdatedLogins atomic.Int64
	// password enables authentication. It is also the token.
	password    atomic.Pointer[string]
	logins      atomic.Int64
	revokes     atomic.Int64
	streams     atomic.Int64
	keepalives  atomic.Int64
	watchedFrom atomic.Int64
	headers     atomic.Pointer[metadata.MD]
	// takesIDs makes the members answer the question for their position.
	takesIDs atomic.Bool
	// originals has the header of the first response to each id.
	originals sync.Map
}

// natConn drops its data in silence after the next reset of a NAT.
type natConn struct {
	net.Conn
	cluster *fakeCluster
	resets  int64
}

func (n natConn) Write(data []byte) (int, error) {
	if n.cluster.natResets.Load() != n.resets {
		return len(data), nil
	}
	return n.Conn.Write(data)
}

type fakeMember struct {
	pb.UnimplementedKVServer
	pb.UnimplementedLeaseServer
	pb.UnimplementedWatchServer
	pb.UnimplementedAuthServer
	pb.UnimplementedMaintenanceServer

	cluster  *fakeCluster
	server   *grpc.Server
	listener atomic.Pointer[bufconn.Listener]
	// delay precedes each response, in nanoseconds.
	delay        atomic.Int64
	isLeaderless atomic.Bool
	puts         atomic.Int64
	// putID is the id of the last put, and putError the answer to each.
	putID    atomic.Pointer[string]
	putError atomic.Pointer[error]
	// losesPuts makes the member answer everything but puts.
	losesPuts atomic.Bool
	// lag is the number of revisions that its watches lack.
	lag          atomic.Int64
	watches      atomic.Int64
	clockErrorMs atomic.Int64
}

const (
	fakeTTL = 30 * time.Second
	// forever is the delay of a member that accepts requests and never responds.
	forever = int64(24 * time.Hour)

	// A member answers this password with keysUnavailable, after keysWait.
	unverifiableToken = "unverifiable"
	keysUnavailable   = "folkmoot: authentication failed: cannot get the issuer's keys"
	keysWait          = 1250 * time.Millisecond
)

// withCluster runs a test in virtual time. It fails if a goroutine outlives the close.
func withCluster(t *testing.T, size int, options Options, test func(*testing.T, *fakeCluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := &fakeCluster{t: t}
		c.revision.Store(1)
		for i := range size {
			m := &fakeMember{cluster: c}
			m.start()
			defer m.stop()
			c.members = append(c.members, m)
			options.Endpoints = append(options.Endpoints, fmt.Sprintf("m%d:1", i))
		}

		options.Logger = slog.New(&c.logRecorder)
		options.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			socket, err := c.members[slices.Index(options.Endpoints, address)].listener.Load().DialContext(ctx)
			return natConn{socket, c, c.natResets.Load()}, err
		}
		c.Store = must(New(options))
		defer c.Close()
		test(t, c)
	})
}

func (c *fakeCluster) session(isBound bool) *Session {
	return must(c.OpenSession(c.t.Context(), SessionOptions{TTL: fakeTTL, Bind: isBound}))
}

func (c *fakeCluster) put() error {
	_, err := c.Put(c.t.Context(), "k", "")
	return err
}

func (m *fakeMember) start() {
	const bufferBytes = 32 << 10
	m.server = grpc.NewServer(
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: time.Second}),
		grpc.UnknownServiceHandler(m.tellTime),
	)
	pb.RegisterKVServer(m.server, m)
	pb.RegisterLeaseServer(m.server, m)
	pb.RegisterWatchServer(m.server, m)
	pb.RegisterAuthServer(m.server, m)
	pb.RegisterMaintenanceServer(m.server, m)
	m.listener.Store(bufconn.Listen(bufferBytes))
	go m.server.Serve(m.listener.Load())
}

func (m *fakeMember) stop() { m.server.Stop() }

func (m *fakeMember) header() *pb.ResponseHeader {
	return &pb.ResponseHeader{ClusterId: 1, Revision: m.cluster.revision.Load()}
}

func (m *fakeMember) admit(ctx context.Context) error {
	headers, _ := metadata.FromIncomingContext(ctx)
	m.cluster.headers.Store(&headers)
	if m.isLeaderless.Load() && headers["hasleader"] != nil {
		return rpctypes.ErrGRPCNoLeader
	}
	if m.isLeaderless.Load() {
		<-ctx.Done()
	}
	if password := m.cluster.password.Load(); password != nil && !slices.Contains(headers["token"], *password) {
		return rpctypes.ErrGRPCInvalidAuthToken
	}
	_ = Sleep(ctx, time.Duration(m.delay.Load()))
	return ctx.Err()
}

func (m *fakeMember) Authenticate(ctx context.Context, request *pb.AuthenticateRequest) (*pb.AuthenticateResponse, error) {
	m.cluster.logins.Add(1)
	if request.Password == unverifiableToken {
		_ = Sleep(ctx, keysWait)
		return nil, status.Error(codes.Unavailable, keysUnavailable)
	}
	if request.Password != *m.cluster.password.Load() {
		if request.Name == "token" {
			return nil, status.Error(codes.Unauthenticated, "folkmoot: authentication failed: the API token is unknown or revoked")
		}
		return nil, rpctypes.ErrGRPCAuthFailed
	}
	if request.Password == "expiring" {
		_ = grpc.SetHeader(ctx, metadata.Pairs("folkmoot-token-expires", "2030-01-01T00:00:00Z"))
	}
	return &pb.AuthenticateResponse{Token: request.Password}, nil
}

func (m *fakeMember) Status(ctx context.Context, _ *pb.StatusRequest) (*pb.StatusResponse, error) {
	return &pb.StatusResponse{Version: "3.6.0"}, m.admit(ctx)
}

// tellPosition reports whether the request asks for the position.
func (m *fakeMember) tellPosition(ctx context.Context) bool {
	asks := len(metadata.ValueFromIncomingContext(ctx, writeHeader)) > 0
	if asks && m.cluster.takesIDs.Load() {
		_ = grpc.SetHeader(ctx, metadata.Pairs(positionHeader, "5.6"))
	}
	return asks
}

func (m *fakeMember) Put(ctx context.Context, _ *pb.PutRequest) (*pb.PutResponse, error) {
	m.puts.Add(1)
	m.tellPosition(ctx)
	m.putID.Store(new(strings.Join(metadata.ValueFromIncomingContext(ctx, writeHeader), "")))
	if err := m.putError.Load(); err != nil {
		if errors.Is(*err, rpctypes.ErrGRPCLeaseNotFound) {
			_ = grpc.SetTrailer(ctx, metadata.Pairs(loggedHeader, "true"))
		}
		return nil, *err
	}

	header := m.header()
	if id := *m.putID.Load(); len(id) > len(question) {
		original, _ := m.cluster.originals.LoadOrStore(id, header)
		header = original.(*pb.ResponseHeader)
	}
	if m.losesPuts.Load() {
		<-ctx.Done()
	}
	return &pb.PutResponse{Header: header}, m.admit(ctx)
}

func (m *fakeMember) Range(ctx context.Context, _ *pb.RangeRequest) (*pb.RangeResponse, error) {
	// The question for the position needs neither a disk nor a quorum, so it has no delay.
	if m.tellPosition(ctx) && len(metadata.ValueFromIncomingContext(ctx, probeHeader)) > 0 {
		return &pb.RangeResponse{}, nil
	}
	header := m.header()
	return &pb.RangeResponse{Header: header, Kvs: []*KeyValue{{Key: []byte("k"), ModRevision: header.Revision}}}, m.admit(ctx)
}

func (m *fakeMember) Txn(context.Context, *pb.TxnRequest) (*pb.TxnResponse, error) {
	return &pb.TxnResponse{Header: m.header(), Succeeded: true, Responses: []*pb.ResponseOp{{}}}, nil
}

func (m *fakeMember) LeaseGrant(ctx context.Context, request *pb.LeaseGrantRequest) (*pb.LeaseGrantResponse, error) {
	return &pb.LeaseGrantResponse{ID: request.ID, TTL: request.TTL}, m.admit(ctx)
}

func (m *fakeMember) LeaseRevoke(ctx context.Context, _ *pb.LeaseRevokeRequest) (*pb.LeaseRevokeResponse, error) {
	m.cluster.revokes.Add(1)
	if m.cluster.password.Load() != nil {
		return &pb.LeaseRevokeResponse{}, m.admit(ctx)
	}
	return &pb.LeaseRevokeResponse{}, nil
}

func (m *fakeMember) id() uint64 { return uint64(slices.Index(m.cluster.members, m)) }

func (m *fakeMember) witness(st grpc.ServerStream) error {
	_ = st.SendHeader(nil)
	for {
		select {
		case id := <-m.cluster.reports:
			_ = st.SendMsg(wrapperspb.UInt64(id))
		case <-st.Context().Done():
			return nil
		}
	}
}

// tellTime answers the call Versions, and passes on that of a witness. The member has none of Folkmoot's other calls.
func (m *fakeMember) tellTime(_ any, st grpc.ServerStream) error {
	method, _ := grpc.MethodFromServerStream(st)
	if method == witnessMethod {
		return m.witness(st)
	}
	if method != "/folkmootpb.History/Versions" {
		return status.Error(codes.Unimplemented, "unknown service")
	}
	header := m.header()
	header.MemberId = m.id()
	// Count has the field number and the type of now_ms.
	return st.SendMsg(&pb.RangeResponse{Header: header, Count: time.Now().UnixMilli() + m.clockErrorMs.Load()})
}

func serveStream[Request any](m *fakeMember, st grpc.ServerStream, respond func(*Request) any) error {
	m.cluster.streams.Add(1)
	defer m.cluster.streams.Add(-1)
	for {
		request := new(Request)
		if err := st.RecvMsg(request); err != nil {
			return err
		}
		if err := m.admit(st.Context()); err != nil {
			return err
		}
		if response := respond(request); response != nil {
			_ = st.SendMsg(response)
		}
	}
}

func (m *fakeMember) LeaseKeepAlive(st pb.Lease_LeaseKeepAliveServer) error {
	return serveStream(m, st, func(request *pb.LeaseKeepAliveRequest) any {
		m.cluster.keepalives.Add(1)
		return &pb.LeaseKeepAliveResponse{Header: m.header(), ID: request.ID, TTL: int64(fakeTTL.Seconds())}
	})
}

// Watch delivers the history up to the creation of a watch.
func (m *fakeMember) Watch(st pb.Watch_WatchServer) error {
	m.watches.Add(1)
	defer m.watches.Add(-1)
	return serveStream(m, st, func(request *pb.WatchRequest) any {
		header := m.header()
		header.MemberId = m.id()
		if request.GetProgressRequest() != nil {
			header.Revision -= m.lag.Load()
			return &pb.WatchResponse{Header: header, WatchId: -1}
		}
		create := request.GetCreateRequest()
		if create == nil {
			return nil
		}

		if m.cluster.logins.Load() <= m.cluster.outdatedLogins.Load() && m.cluster.password.Load() != nil {
			const reason = "etcdserver: permission denied"
			return &pb.WatchResponse{Header: header, WatchId: -1, Created: true, Canceled: true, CancelReason: reason}
		}

		m.cluster.watchedFrom.Store(create.StartRevision)
		created := &pb.WatchResponse{Header: header, WatchId: create.WatchId, Created: true}
		if m.cluster.reports != nil {
			created.CancelReason = "bookmark"
		}
		_ = st.Send(created)
		response := &pb.WatchResponse{Header: m.header(), WatchId: create.WatchId}
		for revision := create.StartRevision; revision <= response.Header.Revision; revision++ {
			response.Events = append(response.Events, &mvccpb.Event{Kv: &KeyValue{Key: create.Key, ModRevision: revision}})
		}
		return response
	})
}

// logRecorder keeps the messages of warnings.
type logRecorder struct {
	slog.Handler
	mu       sync.Mutex
	messages []string
}

func (*logRecorder) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelWarn }

func (l *logRecorder) Handle(_ context.Context, record slog.Record) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.messages = append(l.messages, record.Message)
	return nil
}

func (l *logRecorder) warnings() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return fmt.Sprintf("%q", l.messages)
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func errorOf[T any](_ T, err error) error { return err }

func equal[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func fails(t *testing.T, err error, code Code) *Error {
	t.Helper()
	if !errors.Is(err, code) {
		t.Fatalf("got %v, want %v", err, code)
	}
	return copyOf(err)
}
