package servicetest

import (
	"flag"
	"fmt"
	"log/slog"
	"net"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/protobuf/types/known/wrapperspb"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/folkmoottest"
	"github.com/folkmoot/folkmoot/sdk-go/grpcresolver"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

var backends = flag.Int("backends", 100, "number of backends in BenchmarkGRPCCall")

func must(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

// BenchmarkGRPCCall makes unary calls to the same backends through the resolver, and through gRPC's round_robin.
func BenchmarkGRPCCall(b *testing.B) {
	endpoints := folkmoot.WithEndpoints(folkmoottest.New(b).Endpoint())
	client, err := folkmoot.Connect(b.Context(), endpoints, folkmoot.WithLogger(slog.New(slog.DiscardHandler)))
	must(b, err)
	b.Cleanup(func() { client.Close() })
	services := registry.New(client, namespace)

	var state resolver.State
	for index := range *backends {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		must(b, err)
		b.Cleanup(serveGRPC(listener, respond("hello")))
		_, err = services.Register(b.Context(), service, listener.Addr().String(), registry.WithID(fmt.Sprint(index)))
		must(b, err)
		state.Addresses = append(state.Addresses, resolver.Address{Addr: listener.Addr().String()})
	}
	fixed := manual.NewBuilderWithScheme("fixed")
	fixed.InitialState(state)

	b.Run("folkmoot", func(b *testing.B) { callAll(b, grpcresolver.New(services), *backends) })
	b.Run("round_robin", func(b *testing.B) { callAll(b, fixed, *backends) })
}

// callAll begins to measure when each backend has answered.
func callAll(b *testing.B, builder resolver.Builder, backends int) {
	conn, err := grpc.NewClient(builder.Scheme()+":///"+service,
		grpc.WithResolvers(builder),
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"round_robin": {}}]}`),
		grpc.WithTransportCredentials(insecure.NewCredentials()))
	must(b, err)
	defer conn.Close()

	call := func(options ...grpc.CallOption) {
		must(b, conn.Invoke(b.Context(), "/test.Greeter/Greet", wrapperspb.String("hello"), &wrapperspb.StringValue{}, options...))
	}
	for answered := map[string]bool{}; len(answered) < backends; {
		var backend peer.Peer
		call(grpc.Peer(&backend))
		answered[backend.Addr.String()] = true
	}
	for b.Loop() {
		call()
	}
}
