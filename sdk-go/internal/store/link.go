package store

import (
	"context"
	"crypto/tls"
	"net"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
)

const (
	// connectTimeout includes the handshakes of TLS and HTTP/2.
	connectTimeout = 3 * time.Second
	// redialAfter limits the rate of connections to a member that refuses them.
	redialAfter  = 50 * time.Millisecond
	pingInterval = 10 * time.Second
	pingTimeout  = 5 * time.Second
)

// link is a gRPC channel that closes after its last user, or with the store.
type link struct {
	*grpc.ClientConn
	created time.Time
	// users counts calls and streams, and the member while this is its current link.
	users  atomic.Int64
	unused chan struct{}
	// position is nil until a call has asked for it. asking admits one such question at a time.
	position atomic.Pointer[position]
	asking   chan struct{}
}

func (l *link) release() {
	if l.users.Add(-1) == 0 {
		close(l.unused)
	}
}

// retireLink makes the next call open a new connection. Running calls keep the old one.
func (m *member) retireLink() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.retireLinkLocked()
}

// retireLinkUpTo retires the link unless it was created after a time.
func (m *member) retireLinkUpTo(created time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.link != nil && !m.link.created.After(created) {
		m.retireLinkLocked()
	}
}

func (m *member) retireLinkLocked() {
	if m.link != nil {
		m.link.release()
		m.link = nil
	}
}

// acquireLink returns the shared link to a member. The caller must release it.
func (s *Store) acquireLink(m *member) (*link, error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	// After a failure, gRPC waits for up to two minutes. A new channel connects at once, and reads renewed certificates.
	if m.link != nil && m.link.GetState() == connectivity.TransientFailure && time.Since(m.link.created) >= redialAfter {
		m.retireLinkLocked()
	}
	if m.link == nil {
		opened, err := s.adopt(s.openShared(m))
		if err != nil || m.isRemoved.Load() {
			return opened, err
		}
		m.link = opened
	}
	m.link.users.Add(1)
	return m.link, nil
}

// adopt turns a new channel into a link with one user.
func (s *Store) adopt(channel *grpc.ClientConn, err error) (*link, error) {
	if err != nil {
		return nil, err
	}
	opened := &link{ClientConn: channel, created: time.Now(), unused: make(chan struct{}), asking: make(chan struct{}, 1)}
	opened.users.Store(1)

	isOpen := s.Go(func(ctx context.Context) {
		select {
		case <-ctx.Done():
		case <-opened.unused:
		}
		// This sends GOAWAY first, so the member does not take the close for the death of the process (S-14).
		channel.Close()
	})
	if !isOpen {
		channel.Close()
		return nil, ContextError(s.ctx)
	}
	return opened, nil
}

func (s *Store) openShared(m *member) (*grpc.ClientConn, error) {
	if etcd := s.options.Etcd; etcd != nil {
		// Its logins use its own channel, which must not sleep through the end of an outage.
		if etcd.Username != "" && etcd.ActiveConnection().GetState() == connectivity.TransientFailure {
			etcd.ActiveConnection().ResetConnectBackoff()
		}
		return etcd.Dial(m.name)
	}

	dial := func(ctx context.Context, _ string) (net.Conn, error) { return s.dial(ctx, m) }
	pings := keepalive.ClientParameters{Time: pingInterval, Timeout: pingTimeout}
	return s.openChannel(m, grpc.WithContextDialer(dial), grpc.WithKeepaliveParams(pings))
}

// openBound opens a link for one stream of bound leases, and returns the credentials that bind them (decision 44).
//
// The link sends no pings. The kernel resets the socket of a dead process if it has unread data, and a reset ends no lease.
func (s *Store) openBound(m *member) (*link, *bindHeader, error) {
	// With a static window, gRPC does not ping to measure the bandwidth.
	const windowBytes = 64 << 10

	header := &bindHeader{}
	dial := func(ctx context.Context, _ string) (net.Conn, error) {
		socket, err := s.dial(ctx, m)
		if err == nil {
			header.address.Store(new(socket.LocalAddr().String()))
		}
		return socket, err
	}
	opened, err := s.adopt(s.openChannel(m, grpc.WithContextDialer(dial), grpc.WithStaticStreamWindowSize(windowBytes)))
	return opened, header, err
}

// bindHeader states the local address of a connection. gRPC evaluates credentials after it has connected.
type bindHeader struct{ address atomic.Pointer[string] }

func (h *bindHeader) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"folkmoot-bind": *h.address.Load()}, nil
}

func (*bindHeader) RequireTransportSecurity() bool { return false }

func (s *Store) dial(ctx context.Context, m *member) (net.Conn, error) {
	if s.options.Dial != nil {
		return s.options.Dial(ctx, m.address)
	}
	network := "tcp"
	if m.isUnix {
		network = "unix"
	}
	return new(net.Dialer).DialContext(ctx, network, m.address)
}

func (s *Store) openChannel(m *member, options ...grpc.DialOption) (*grpc.ClientConn, error) {
	config := &tls.Config{}
	if s.options.TLS != nil {
		var err error
		if config, err = s.options.TLS(); err != nil {
			return nil, err
		}
	}

	security := insecure.NewCredentials()
	if m.isEncrypted {
		security = credentials.NewTLS(config)
	}
	if config.ServerName == "" {
		options = append(options, grpc.WithAuthority(m.authority))
	}

	connect := grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: connectTimeout}
	options = append(options, grpc.WithTransportCredentials(security), grpc.WithConnectParams(connect))
	return grpc.NewClient("passthrough:///member", options...)
}
