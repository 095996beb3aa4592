package folkmoot

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.opentelemetry.io/otel/metric"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

func init() {
	store.Of = func(client any) *store.Store {
		if c, _ := client.(*Client); c != nil {
			return c.store
		}
		return nil
	}
}

// Client is a connection to Folkmoot or etcd. It is safe for concurrent use, and one is enough for a process.
type Client struct {
	store  *store.Store
	spares spares
	// environments holds the *Client of each environment on these connections, by its name.
	environments *sync.Map
}

// Connect creates a client, logs in, and waits until a member responds. The context covers only this call.
//
// Endpoints, credentials, TLS and the environment come from the FOLKMOOT_ variables, unless an option of the same group
// replaces them.
func Connect(ctx context.Context, options ...Option) (*Client, error) {
	if ctx == nil {
		return nil, store.ErrNoContext
	}
	var settings clientSettings
	for _, option := range options {
		if option == nil {
			return nil, store.Invalid("an option of Connect is nil, remove it")
		}
		option(&settings)
	}
	if settings.err != nil {
		return nil, settings.err
	}

	opened, err := store.New(settings.Options)
	if err != nil {
		return nil, err
	}
	if !settings.IsLazy {
		if err := opened.Verify(ctx); err != nil {
			opened.Close()
			return nil, err
		}
	}
	client := &Client{store: opened, environments: new(sync.Map)}
	client.environments.Store(opened.Environment(), client)
	return client, nil
}

// Environment returns the environment that the client works in, or "" if it has none. See [WithEnvironment].
func (c *Client) Environment() string {
	if store.Of(c) == nil {
		return ""
	}
	return c.store.Environment()
}

// InEnvironment returns a client with the same key prefix that works in another environment, or for "" in none. An
// invalid name fails with [ErrInvalidArgument].
//
// Both clients share their connections, so [Client.Close] on either closes both.
func (c *Client) InEnvironment(name string) (*Client, error) {
	if store.Of(c) == nil {
		return nil, store.ErrNoClient
	}
	other, err := c.store.InEnvironment(name)
	if err != nil {
		return nil, err
	}
	// A client that has taken a lock stays until the close, so a call for each request must not create one each time.
	client, _ := c.environments.LoadOrStore(name, &Client{store: other, environments: c.environments})
	return client.(*Client), nil
}

// KV returns etcd's key-value interface, within the client's environment and namespace. Its errors have the type
// [Error].
//
// A call is retried until the request timeout, and a write applies at most once. If its outcome stays unknown, it
// fails with [ErrAmbiguous] or [ErrDeadlineExceeded]. A response may have half of FOLKMOOT_MAX_VIEW_BYTES, by default
// 32 MiB. GetStream is not supported.
func (c *Client) KV() clientv3.KV { return checkedKV{store.Of(c)} }

// InstanceID returns the application's name in all recipes. See [WithInstanceID].
func (c *Client) InstanceID() string {
	if store.Of(c) == nil {
		return ""
	}
	return c.store.InstanceID().Text
}

// Close deregisters the client's instances, ends its sessions and readers, and waits for its goroutines. It waits at most
// 1.5 s for the store. A health check or a callback of the client must not call it.
//
// Locks and sessions that are still open stay in the store until their TTL ends, because their work may still be running.
// A call that waits for a lock or leadership leaves its queue, and fails with [ErrClosed].
func (c *Client) Close() error {
	if store.Of(c) == nil {
		return store.ErrNoClient
	}
	c.store.Close()
	return nil
}

// Option is an option of [Connect].
type Option func(*clientSettings)

type clientSettings struct {
	store.Options
	err error
}

func (s *clientSettings) require(condition bool, message string) {
	if !condition {
		s.err = store.Invalid("%s", message)
	}
}

// WithEndpoints sets the members, in place of FOLKMOOT_ENDPOINTS. An endpoint is "host:port", a URL with http, https or
// unix, "dns:///host:port" for all addresses of a host, or "dns+srv://domain" for the targets of SRV records.
func WithEndpoints(endpoints ...string) Option {
	return func(s *clientSettings) { s.Endpoints = append([]string{}, endpoints...) }
}

// WithCredentials sets user and password. The client also works while authentication is off, and logs in once it is on.
func WithCredentials(user, password string) Option {
	return func(s *clientSettings) { s.SetPassword(user, password) }
}

// WithPasswordFile is like [WithCredentials] with the first line of a file. Each login reads it again.
func WithPasswordFile(user, path string) Option {
	return func(s *clientSettings) { s.SetPasswordFile(user, path) }
}

// WithPasswordCommand is like [WithCredentials] with the first line that a shell command prints, such as a short-lived
// token. Each login runs the command again, for at most 10 s, or the request timeout if that is longer.
func WithPasswordCommand(user, command string) Option {
	return func(s *clientSettings) { s.SetPasswordCommand(user, command) }
}

// WithTLS enables TLS. With nil, the client trusts the authorities of the system.
func WithTLS(config *tls.Config) Option {
	if config == nil {
		config = &tls.Config{}
	}
	config = config.Clone()
	return func(s *clientSettings) { s.TLS = func() (*tls.Config, error) { return config, nil } }
}

// WithTLSFiles enables TLS with PEM files: the trusted authorities, or "" for those of the system, and a client certificate
// with its key, or "" for none. The client reads them again after a failed connection, so a renewal needs no restart.
func WithTLSFiles(authorities, certificate, key string) Option {
	return func(s *clientSettings) { s.SetTLSFiles(authorities, certificate, key) }
}

// WithDialer replaces the function that opens a connection to a member.
func WithDialer(dial func(ctx context.Context, address string) (net.Conn, error)) Option {
	return func(s *clientSettings) {
		s.require(dial != nil, "dialer is nil, pass a function or remove WithDialer")
		s.Dial = dial
	}
}

// WithEtcdClient connects with the endpoints, TLS, login and dial options of an etcd client. The SDK opens its own
// connections through it, and never closes it. It must stay open until [Client.Close], and its KV must not be wrapped.
//
// Sessions, fences and watches keep their guarantees, with these differences:
//
//   - No lease is bound, so the instances of a dead process stay for their TTL.
//   - The endpoints are read once. Later changes, also by AutoSyncInterval, have no effect.
//   - Without DialKeepAliveTime, a watch leaves a silent member after 30 s instead of 15 s.
//   - With a user, etcd's client logs in before each new stream, possibly at a silent member. That can delay a failover.
//   - etcd's client repeats a request that a member or proxy ends as cancelled or timed out, even a write.
//   - etcd's client logs each failed attempt to its own logger.
func WithEtcdClient(client *clientv3.Client) Option {
	return func(s *clientSettings) {
		s.require(client != nil, "etcd client is nil, create one with clientv3.New")
		s.Etcd = client
	}
}

// WithInstanceID names the application in its registrations, locks, leaderships, jobs and configuration reports. An id
// has 1 to 200 bytes, without slashes, spaces or control characters.
//
// The default is FOLKMOOT_INSTANCE_ID, or else the pod's name in Kubernetes, or else the host name with a hash of the
// command line and of PORT.
func WithInstanceID(id string) Option {
	return func(s *clientSettings) { s.InstanceID = store.InstanceID{Text: id, IsChosen: true} }
}

// WithEnvironment sets the environment, such as "prod", in place of FOLKMOOT_ENVIRONMENT. Its keys, services,
// configurations, jobs, elections and locks are separate from those of all others. The empty name selects none.
//
// A name has up to 63 lowercase letters, digits, '-', '_' and '.', and begins with a letter or digit.
func WithEnvironment(name string) Option {
	return func(s *clientSettings) { s.Environment = &name }
}

// WithNamespace adds a prefix to all keys of the client, including those of recipes.
func WithNamespace(prefix string) Option {
	return func(s *clientSettings) { s.Namespace = prefix }
}

// WithRequestTimeout limits one request with its retries; 5 s by default. It does not limit the wait for a lock.
func WithRequestTimeout(timeout time.Duration) Option {
	return func(s *clientSettings) {
		s.require(timeout > 0, "request timeout must be positive timeout="+timeout.String())
		s.RequestTimeout = timeout
	}
}

// WithLazyConnect makes [Connect] return without a request, so that a program can start while the store is down.
func WithLazyConnect() Option {
	return func(s *clientSettings) { s.IsLazy = true }
}

// WithLogger sets the logger; [slog.Default] by default. Its handler must not use the client.
func WithLogger(logger *slog.Logger) Option {
	return func(s *clientSettings) { s.Logger = logger }
}

// WithMeterProvider sets the receiver of the metrics; OpenTelemetry's global provider by default. The metrics cover all
// clients of the process.
func WithMeterProvider(provider metric.MeterProvider) Option {
	return func(s *clientSettings) { s.MeterProvider = provider }
}

// Binding selects the leases that end about a second after their process dies. With etcd, behind a proxy or NAT, and
// after the failure of a machine, the TTL applies.
type Binding = store.Binding

const (
	// BindNone lets every lease last for its TTL.
	BindNone Binding = store.BindNone
	// BindRegistrations binds the leases of registrations. It is the default.
	BindRegistrations Binding = store.BindRegistrations
	// BindAll also binds sessions, locks and elections. If a transparent proxy closes only the member's side of the
	// connection, the next holder starts while this one still works. Fenced writes stay safe.
	BindAll Binding = store.BindAll
)

// WithBindLeases selects the leases that are bound to their connection, in place of FOLKMOOT_BIND_LEASES.
func WithBindLeases(binding Binding) Option {
	return func(s *clientSettings) { s.Binding = binding }
}
