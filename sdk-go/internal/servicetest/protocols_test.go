package servicetest

import (
	"context"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/folkmoot/folkmoot/sdk-go/grpcresolver"
	"github.com/folkmoot/folkmoot/sdk-go/httptransport"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

// handler produces the response to a call, and caller returns it.
type (
	handler func() (string, error)
	caller  func(context.Context) (string, error)
)

// protocol lets one test run with gRPC and with HTTP.
type protocol struct {
	// serve returns a function that closes all connections at once, so that only a drain can save their calls.
	serve func(net.Listener, handler) (stop func())
	// dial returns a caller without retries.
	dial func(*fixture, registry.Policy) caller
}

func forEachProtocol(t *testing.T, test func(*fixture, protocol)) {
	t.Parallel()
	t.Run("gRPC", func(t *testing.T) { test(newFixture(t), byGRPC) })
	t.Run("HTTP", func(t *testing.T) { test(newFixture(t), protocol{serve: serveHTTP, dial: dialHTTP}) })
}

var byGRPC = protocol{serve: serveGRPC, dial: dialGRPC}

func serveGRPC(listener net.Listener, handle handler) func() {
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		text, err := handle()
		if err != nil {
			return err
		}
		return stream.SendMsg(wrapperspb.String(text))
	}))
	go server.Serve(listener)
	return server.Stop
}

func dialGRPC(f *fixture, policy registry.Policy) caller {
	return dialTarget(f, "folkmoot:///"+service, grpcresolver.WithPolicy(policy))
}

func dialTarget(f *fixture, target string, options ...grpcresolver.Option) caller {
	conn, err := grpc.NewClient(target,
		grpc.WithResolvers(grpcresolver.New(f.services, options...)),
		grpc.WithTransportCredentials(insecure.NewCredentials()))
	f.ok(err)
	f.Cleanup(func() { conn.Close() })

	return func(ctx context.Context) (string, error) {
		var response wrapperspb.StringValue
		err := conn.Invoke(ctx, "/test.Greeter/Greet", wrapperspb.String("hello"), &response)
		return response.Value, err
	}
}

func serveHTTP(listener net.Listener, handle handler) func() {
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		text, err := handle()
		if err != nil {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		io.WriteString(w, text)
	})}
	go server.Serve(listener)
	return func() { server.Close() }
}

func (f *fixture) httpClient(policy registry.Policy, options ...httptransport.Option) *http.Client {
	balancer, err := f.services.Balancer(f.ctx, service, policy)
	f.ok(err)
	transport, err := httptransport.New(balancer, options...)
	f.ok(err)
	f.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport}
}

func dialHTTP(f *fixture, policy registry.Policy) caller {
	client := f.httpClient(policy, httptransport.WithAttempts(1))
	return func(ctx context.Context) (string, error) {
		request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+service, strings.NewReader("hello"))
		if err != nil {
			return "", err
		}
		return bodyOf(client.Do(request))
	}
}

func bodyOf(response *http.Response, err error) (string, error) {
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return string(body), err
}

// backend is a registered server.
type backend struct {
	*registry.Registration
	stop func()
}

func (f *fixture) start(p protocol, id string, handle handler, options ...registry.Option) backend {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	f.ok(err)
	stop := p.serve(listener, handle)
	f.Cleanup(stop)
	return backend{Registration: f.register(id, listener.Addr().String(), options...), stop: stop}
}

func respond(text string) handler {
	return func() (string, error) { return text, nil }
}
