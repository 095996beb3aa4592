// Package httptransport lets net/http call the instances of a service by its name, as in "http://greeter/hello".
//
// A request that receives no response goes to another instance, but only if that is safe:
//
//   - The connection or its TLS handshake failed, so the request was not sent.
//   - Its method is GET, HEAD, OPTIONS or TRACE, or it has the header Idempotency-Key.
//
// A request with a body also needs GetBody, which [http.NewRequest] sets for bodies in memory. A response is never
// retried.
//
// An instance has failed if it sends no response or a status from 500, or if it cuts or stalls the body. The caller's own
// headers, body, slowness or cancellation do not count against it. A call is open until its body is read or closed,
// or its context ends.
//
// In a reverse proxy, give each request a deadline. The timeout of the proxy's own client arrives as a cancellation, so
// it never excludes an instance that hangs.
package httptransport

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

const (
	defaultAttempts = 3
	// A machine that has failed stays registered until its TTL expires, and refuses no connection.
	dialTimeout      = 3 * time.Second
	handshakeTimeout = 10 * time.Second
	idleTimeout      = 90 * time.Second
	idlePerInstance  = 16
	// Pings end the calls without a deadline on a dead connection. A gRPC server permits one in five minutes.
	pingInterval = 6 * time.Minute
	pingTimeout  = time.Minute
)

// Transport is an [http.RoundTripper] for one service. It is safe for concurrent use.
type Transport struct {
	instances  *registry.Balancer
	base       http.RoundTripper
	otherHosts http.RoundTripper
	attempts   int
	silences   silences
}

// Option is an option of [New].
type Option func(*Transport)

// WithAttempts sets how many instances a request tries at most. The default is 3, and 1 turns retries off.
func WithAttempts(attempts int) Option {
	return func(t *Transport) { t.attempts = attempts }
}

// WithBase sets the transport to the instances. Its requests have an instance in the URL, and the service in Host.
//
// The default uses no proxy, and requires certificates for the name of the service. With TLS, set ServerName in your
// transport too. Otherwise it accepts the certificate of any host that a record names. With HTTP/2, set
// HTTP2.WriteByteTimeout, or a blocked upload keeps a dead connection in use.
//
// If a transport without support for net/http/httptrace returns an error, only a network error or a timeout counts as a
// failure of the instance.
func WithBase(base http.RoundTripper) Option {
	return func(t *Transport) { t.base = base }
}

// WithOtherHosts sets the transport for all other hosts, such as [http.DefaultTransport] or the Transport of another
// service. Without it, requests and redirects to them fail.
func WithOtherHosts(next http.RoundTripper) Option {
	return func(t *Transport) { t.otherHosts = next }
}

// New returns a transport for URLs whose host is the service of this balancer. The caller closes the balancer.
func New(instances *registry.Balancer, options ...Option) (*Transport, error) {
	if instances.Service() == "" {
		return nil, store.Invalid("balancer is missing, create one with Registry.Balancer")
	}

	t := &Transport{instances: instances, base: defaultBase(instances.Service()), attempts: defaultAttempts}
	for _, option := range options {
		if option == nil {
			return nil, store.Invalid("option of a transport must not be nil")
		}
		option(t)
	}

	if t.base == nil {
		return nil, store.Invalid("base transport must not be nil")
	}
	if t.attempts < 1 {
		return nil, store.Invalid("attempts must be at least 1 attempts=%d", t.attempts)
	}
	return t, nil
}

func defaultBase(service string) http.RoundTripper {
	return newPools(&http.Transport{
		DialContext:         (&net.Dialer{Timeout: dialTimeout}).DialContext,
		TLSClientConfig:     &tls.Config{ServerName: service},
		TLSHandshakeTimeout: handshakeTimeout,
		ForceAttemptHTTP2:   true,
		HTTP2:               &http.HTTP2Config{SendPingTimeout: pingInterval, PingTimeout: pingTimeout},
		IdleConnTimeout:     idleTimeout,
		MaxIdleConnsPerHost: idlePerInstance,
	})
}

// RoundTrip sends the request to an instance. Without a usable one, the error is folkmoot.ErrNoInstances.
func (t *Transport) RoundTrip(request *http.Request) (*http.Response, error) {
	if request == nil {
		return nil, store.Invalid("request is nil, create one with http.NewRequest")
	}
	if t == nil || t.instances == nil {
		closeBody(request)
		return nil, store.Invalid("transport is missing, create one with httptransport.New")
	}

	service := t.instances.Service()
	if request.URL == nil || !strings.EqualFold(request.URL.Host, service) {
		if t.otherHosts != nil {
			return t.otherHosts.RoundTrip(request)
		}
		closeBody(request)
		return nil, store.Invalid("host of the URL is not the service, write it without a port or set WithOtherHosts "+
			"service=%q", service)
	}

	ctx := request.Context()
	pick, err := t.instances.Pick(ctx)
	if err != nil {
		closeBody(request)
		return nil, err
	}

	attempt := request.Clone(ctx)
	tries := map[string]int{}
	for {
		e := &exchange{ctx: ctx, pick: pick, begun: time.Now()}
		response, failure := t.send(e, attempt)
		if failure == nil {
			// Response.Location resolves against this URL, which must name the service.
			response.Request = request
			return response, nil
		}
		tries[pick.Addr()]++
		if len(tries) == t.attempts || ctx.Err() != nil || !isSafeToRetry(request, e.isUnsent(failure)) {
			return nil, failure
		}

		// If no retry is possible, the failure explains more than the obstacle.
		if pick = t.pickUntried(ctx, tries); pick == nil {
			return nil, failure
		}
		if attempt, err = rewind(request); err != nil {
			pick.Discard()
			return nil, errors.Join(failure, err)
		}
	}
}

// send makes one attempt, and retires its connection if that may be dead.
func (t *Transport) send(e *exchange, attempt *http.Request) (*http.Response, error) {
	// An upgrade has a connection of its own, which shows nothing about the shared one.
	if attempt.Header.Get("Upgrade") != "" {
		return e.send(t.base, attempt)
	}

	if t.silences.takeOverdue(e.pick.Addr()) {
		if own, isDefault := t.base.(*pools); isDefault {
			own.retire(e.pick.Addr())
		} else {
			// No later request uses the connection of this one. Running calls continue.
			attempt.Close = true
		}
	}
	response, err := e.send(t.base, attempt)
	if err == nil || e.hasTestedConnection() {
		t.silences.record(e.pick.Addr(), e.begun, err == nil)
	}
	return response, err
}

func (t *Transport) pickUntried(ctx context.Context, tries map[string]int) *registry.Pick {
	pick, err := t.instances.PickRanked(ctx, func(addr string) int { return tries[addr] })
	if err != nil {
		return nil
	}
	if tries[pick.Addr()] > 0 {
		pick.Discard()
		return nil
	}
	return pick
}

func isSafeToRetry(request *http.Request, isUnsent bool) bool {
	if hasBody(request) && request.GetBody == nil {
		return false
	}
	if isUnsent {
		return true
	}

	switch request.Method {
	case "", http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace:
		return true
	default:
		// PUT and DELETE need the header too: the first attempt may still be applied, after the caller's next write.
		return request.Header.Get("Idempotency-Key") != ""
	}
}

// rewind returns a copy of the request with an unread body.
func rewind(request *http.Request) (*http.Request, error) {
	copied := request.Clone(request.Context())
	if hasBody(request) {
		body, err := request.GetBody()
		if err != nil {
			return nil, fmt.Errorf("body cannot be sent again: %w", err)
		}
		copied.Body = body
	}
	return copied, nil
}

func hasBody(request *http.Request) bool {
	return request.Body != nil && request.Body != http.NoBody
}

// closeBody is the duty of a RoundTripper, even after an error.
func closeBody(request *http.Request) {
	if hasBody(request) {
		_ = request.Body.Close()
	}
}

// CloseIdleConnections closes the idle connections of the underlying transports.
func (t *Transport) CloseIdleConnections() {
	if t == nil {
		return
	}
	for _, transport := range []http.RoundTripper{t.base, t.otherHosts} {
		if closer, ok := transport.(interface{ CloseIdleConnections() }); ok {
			closer.CloseIdleConnections()
		}
	}
}
