package servicetest

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/grpcresolver"
	"github.com/folkmoot/folkmoot/sdk-go/httptransport"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

// refusingAddress has a port that is never assigned to a listener of another test.
const refusingAddress = "127.0.0.1:1"

// awaitShares waits until twenty calls in a row have these responses.
func (f *fixture) awaitShares(call caller, want map[string]int) {
	f.Helper()
	f.await(fmt.Sprint(want), func() bool {
		responses := map[string]int{}
		for range 20 {
			text, _ := call(f.ctx)
			responses[text]++
		}
		return maps.Equal(responses, want)
	})
}

func (f *fixture) callFailsWith(call caller, text string) {
	f.Helper()
	if _, err := call(f.ctx); err == nil || !strings.Contains(err.Error(), text) {
		f.Fatalf("got the error %v, want %q", err, text)
	}
}

func TestLB1_LB7_LB8_CallsFollowWeightsFailuresAndHealth(t *testing.T) {
	forEachProtocol(t, func(f *fixture, p protocol) {
		call := p.dial(f, registry.RoundRobin)
		f.callFailsWith(call, "no instance available")

		big := f.start(p, "big", respond("big"), registry.WithWeight(300))
		f.start(p, "small", respond("small"))
		f.start(p, "none", respond("none"), registry.WithWeight(0))
		f.start(p, "starting", respond("starting"), registry.WithHealth(registry.Starting))
		f.awaitShares(call, map[string]int{"big": 15, "small": 5})

		f.ok(big.SetHealth(registry.Down, ""))
		f.awaitShares(call, map[string]int{"small": 20})

		var failures atomic.Int32
		f.start(p, "failing", func() (string, error) {
			failures.Add(1)
			return "", errors.New("broken")
		})
		f.await("a failure", func() bool {
			call(f.ctx)
			return failures.Load() > 0
		})
		f.store.Stop()
		f.awaitShares(call, map[string]int{"small": 20})
		f.equal(failures.Load(), int32(5))
	})
}

func TestLB4_EvenTheFirstCallGoesToTheInstanceOfItsKey(t *testing.T) {
	forEachProtocol(t, func(f *fixture, p protocol) {
		for _, id := range []string{"a", "b", "c"} {
			f.start(p, id, respond(id))
		}
		balancer, err := f.services.Balancer(f.ctx, service, registry.RingHash)
		f.ok(err)

		responders := map[string]bool{}
		for key := range 12 {
			ctx := registry.ContextWithHashKey(f.ctx, fmt.Sprint(key))
			pick, err := balancer.Pick(ctx)
			f.ok(err)
			id, err := p.dial(f, registry.RingHash)(ctx)
			f.ok(err)
			f.equal(id, pick.Instance().ID)
			responders[id] = true
		}
		f.equal(len(responders), 3)
	})
}

func TestR4_AnOpenCallOutlastsTheDrainOfItsInstance(t *testing.T) {
	forEachProtocol(t, func(f *fixture, p protocol) {
		var hasCall atomic.Bool
		release := make(chan struct{})
		old := f.start(p, "old", func() (string, error) {
			if !hasCall.Swap(true) {
				<-release
			}
			return "old", nil
		})
		call := p.dial(f, registry.RoundRobin)
		result := make(chan error, 1)
		go func() {
			_, err := call(f.ctx)
			result <- err
		}()
		f.await("the call", hasCall.Load)

		f.start(p, "new", respond("new"))
		f.ok(old.Drain(f.ctx, 0))
		f.awaitShares(call, map[string]int{"new": 20})
		close(release)
		f.ok(<-result)
	})
}

func TestC14_GRPCStartsWithoutTheStoreAndAvoidsADeadInstance(t *testing.T) {
	f := newFixture(t)
	f.register("dead", refusingAddress)
	f.start(byGRPC, "live", respond("live"))
	f.services = registry.New(f.connect(folkmoot.WithLazyConnect(), folkmoot.WithRequestTimeout(time.Second)), namespace)

	f.store.Stop()
	call := dialGRPC(f, registry.RoundRobin)
	f.callFailsWith(call, "Unavailable")
	f.store.Start()
	f.awaitShares(call, map[string]int{"live": 20})
}

func TestC14_ALazyBalancerStartsWithoutTheStore(t *testing.T) {
	f := newFixture(t)
	f.register("a", refusingAddress)
	lazy := registry.New(f.connect(folkmoot.WithLazyConnect(), folkmoot.WithRequestTimeout(time.Second/2)), namespace)

	for name, want := range map[string]error{service: nil, "empty": folkmoot.ErrNoInstances} {
		f.store.Stop()
		brief, cancel := context.WithTimeout(f.ctx, time.Millisecond)
		_, err := lazy.Balancer(brief, name, registry.RoundRobin)
		cancel()
		f.ok(err)

		balancer, err := lazy.Balancer(f.ctx, name, registry.RoundRobin)
		f.ok(err)
		_, err = balancer.Pick(f.ctx)
		f.failsWith(err, folkmoot.ErrUnavailable)

		f.store.Start()
		f.await("the first read", func() bool {
			_, err := balancer.Pick(f.ctx)
			return errors.Is(err, want)
		})
	}
}

func TestGRPCReportsBadInputAndAppliesTheServiceConfig(t *testing.T) {
	f := newFixture(t)
	f.start(byGRPC, "a", respond("a"))
	f.callFailsWith(dialTarget(f, "folkmoot://greeter"), "folkmoot:///SERVICE")
	f.callFailsWith(dialTarget(f, "folkmoot:///prod/greeter"), "slash")
	for _, query := range []string{"port", "port=", "ports=a", "port=a&port=b", "port=a&zone=b", "port=a&%"} {
		f.callFailsWith(dialTarget(f, "folkmoot:///greeter?"+query), "?port=NAME")
	}

	for text, option := range map[string]grpcresolver.Option{
		"must not be nil":   nil,
		"unknown policy":    grpcresolver.WithPolicy(9),
		"JSON object":       grpcresolver.WithServiceConfig("null"),
		"use WithPolicy":    grpcresolver.WithServiceConfig(`{"loadBalancingPolicy":"round_robin"}`),
		"ResourceExhausted": grpcresolver.WithServiceConfig(`{"methodConfig":[{"name":[{}],"maxRequestMessageBytes":1}]}`),
	} {
		f.callFailsWith(dialTarget(f, "folkmoot:///greeter", option), text)
	}
}

func TestGRPCCallsANamedPortAndSkipsInstancesWithoutIt(t *testing.T) {
	f := newFixture(t)
	f.start(byGRPC, "a", respond("a"))
	call := dialTarget(f, "folkmoot:///greeter?port=admin")
	f.callFailsWith(call, `no instance available service="greeter" port="admin"`)

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	f.ok(err)
	f.Cleanup(serveGRPC(listener, respond("b's admin port")))
	port := listener.Addr().(*net.TCPAddr).AddrPort().Port()
	f.start(byGRPC, "b", respond("b"), registry.WithPort("admin", port))

	f.awaitShares(call, map[string]int{"b's admin port": 20})
	f.awaitShares(dialGRPC(f, registry.RoundRobin), map[string]int{"a": 10, "b": 10})
}

func (f *fixture) listenHTTP(handle http.HandlerFunc) string {
	server := httptest.NewServer(handle)
	f.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

func TestHTTPRetriesOnlyWhatIsSafe(t *testing.T) {
	f := newFixture(t)
	aborting := f.listenHTTP(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	unavailable := f.listenHTTP(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusServiceUnavailable) })
	f.register("second", f.listenHTTP(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		fmt.Fprintf(w, "%s %s", body, r.Host)
	}))

	for _, c := range []struct {
		first, method, key    string
		isStreamed, isRetried bool
	}{
		{first: refusingAddress, method: "POST", isRetried: true},
		{first: refusingAddress, method: "POST", isStreamed: true},
		{first: aborting, method: "GET", isRetried: true},
		{first: aborting, method: "POST", key: "k", isRetried: true},
		{first: aborting, method: "POST"},
		{first: aborting, method: "PUT"},
		{first: aborting, method: "DELETE"},
		{first: unavailable, method: "GET"},
	} {
		// By its weight alone, this instance would receive every attempt.
		first := f.register("first", c.first, registry.WithWeight(100_000))
		request, err := http.NewRequest(c.method, "http://greeter", strings.NewReader("hello"))
		f.ok(err)
		if c.key != "" {
			request.Header.Set("Idempotency-Key", c.key)
		}
		if c.isStreamed {
			request.GetBody = nil
		}

		body, err := bodyOf(f.httpClient(registry.RoundRobin).Do(request))
		if (body == "hello greeter") != c.isRetried {
			t.Errorf("%+v: got %q, %v", c, body, err)
		}
		f.equal(request.URL.Host, service)
		f.ok(first.Deregister(f.ctx))
	}
}

func TestHTTPTriesEachInstanceOnceAndThreeAtMost(t *testing.T) {
	f := newFixture(t)
	for instances := int32(1); instances <= 4; instances++ {
		f.register("", f.listenHTTP(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
		base := &countingTransport{}
		_, err := bodyOf(f.httpClient(registry.RingHash, httptransport.WithBase(base)).Get("http://greeter"))
		f.equal(err != nil, true)
		f.equal(base.requests, min(instances, 3))
	}
}

type countingTransport struct {
	http.Transport
	requests int32
}

func (t *countingTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	t.requests++
	return t.Transport.RoundTrip(request)
}

func TestHTTPReachesOtherHostsOnlyByChoice(t *testing.T) {
	f := newFixture(t)
	other := "http://" + f.listenHTTP(http.NotFound)
	_, err := bodyOf(f.httpClient(registry.P2C).Get(other))
	f.failsWith(err, folkmoot.ErrInvalidArgument)
	_, err = bodyOf(f.httpClient(registry.P2C, httptransport.WithOtherHosts(&http.Transport{})).Get(other))
	f.ok(err)
}

func TestHTTPSRequiresACertificateForTheService(t *testing.T) {
	f := newFixture(t)
	// Its certificate covers the address in the record.
	server := httptest.NewTLSServer(http.NotFoundHandler())
	defer server.Close()
	f.register("a", server.Listener.Addr().String())

	_, err := bodyOf(f.httpClient(registry.P2C).Get("https://greeter"))
	mismatch, _ := errors.AsType[x509.HostnameError](err)
	f.equal(mismatch.Host, service)
}
