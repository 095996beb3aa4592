package grpcresolver

import (
	"errors"
	"strings"
	"sync/atomic"

	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/balancer/endpointsharding"
	"google.golang.org/grpc/balancer/pickfirst"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

const balancerName = "folkmoot"

func init() { balancer.Register(balancerBuilder{}) }

// source passes from the resolver to the load balancer, in the attribute sourceKey.
type source struct {
	instances *registry.Balancer
	policy    registry.Policy
}

type sourceKey struct{}

type balancerBuilder struct{}

func (balancerBuilder) Name() string { return balancerName }

func (balancerBuilder) Build(conn balancer.ClientConn, options balancer.BuildOptions) balancer.Balancer {
	b := &loadBalancer{ClientConn: conn}
	b.Balancer = endpointsharding.NewBalancer(b, options, balancer.Get(pickfirst.Name).Build, endpointsharding.Options{})
	return b
}

// loadBalancer leaves the connections to gRPC's own balancers, and replaces their picker.
type loadBalancer struct {
	balancer.Balancer
	balancer.ClientConn
	source atomic.Pointer[source]
}

func (b *loadBalancer) UpdateClientConnState(state balancer.ClientConnState) error {
	if source, ok := state.ResolverState.Attributes.Value(sourceKey{}).(source); ok {
		b.source.Store(&source)
	}
	// The listener applies gRPC's own health checks, if the service config enables them.
	resolved := pickfirst.EnableHealthListener(state.ResolverState)
	return b.Balancer.UpdateClientConnState(balancer.ClientConnState{ResolverState: resolved})
}

func (b *loadBalancer) UpdateState(state balancer.State) {
	if source := b.source.Load(); source != nil {
		connections := map[string]balancer.State{}
		for _, child := range endpointsharding.ChildStatesFromPicker(state.Picker) {
			connections[child.Endpoint.Addresses[0].Addr] = child.State
		}
		p := &picker{source: *source, connections: connections}
		p.ranking = source.instances.Ranked(p.rank)
		state.Picker = p
	}
	b.ClientConn.UpdateState(state)
}

type picker struct {
	source
	// connections are keyed by address. That of a new instance is missing until the next picker.
	connections map[string]balancer.State
	// ranking prefers the best connections.
	ranking *registry.Ranking
}

// The ranks of connections, best first.
const (
	rankReady = iota
	rankConnecting
	rankFailed
)

func (p *picker) rank(addr string) int {
	switch state := p.connections[addr].ConnectivityState; {
	case state == connectivity.TransientFailure:
		return rankFailed
	// A call with a key waits for the connection to the key's instance.
	case state == connectivity.Ready || p.policy == registry.RingHash:
		return rankReady
	default:
		return rankConnecting
	}
}

func (p *picker) Pick(info balancer.PickInfo) (balancer.PickResult, error) {
	pick, err := p.ranking.Pick(info.Ctx)
	if errors.Is(err, store.Closed) {
		// Only a status also ends a call with WaitForReady.
		err = status.Error(codes.Unavailable, err.Error())
	}
	if err != nil {
		return balancer.PickResult{}, err
	}

	connection := p.connections[pick.Addr()].Picker
	if connection == nil {
		pick.Discard()
		return balancer.PickResult{}, balancer.ErrNoSubConnAvailable
	}
	result, err := connection.Pick(info)
	if err != nil {
		pick.Discard()
		return result, err
	}
	result.Done = func(done balancer.DoneInfo) { report(pick, info.FullMethodName, done) }
	return result, nil
}

// report counts only the codes that show a fault of the instance. NotFound, for example, is a proper response.
func report(pick *registry.Pick, method string, done balancer.DoneInfo) {
	if isCausedByCaller(method, done) {
		pick.Discard()
		return
	}
	switch status.Code(done.Err) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Internal, codes.Unknown, codes.DataLoss:
		pick.Done(done.Err)
	default:
		pick.Done(nil)
	}
}

// sendFailures begin the errors of a message that gRPC cannot send. Their codes alone do not show the side.
var sendFailures = []string{
	"grpc: error while marshaling",
	"grpc: error while compressing",
	"trying to send message larger than max",
	"SendMsg called after CloseSend",
}

// isCausedByCaller reports whether the end of a call is no evidence about the instance (LB-6).
func isCausedByCaller(method string, done balancer.DoneInfo) bool {
	result := status.Convert(done.Err)
	if !done.BytesSent || result.Code() == codes.Canceled {
		return true
	}

	if result.Code() == codes.DeadlineExceeded {
		// A deadline is a usual end of a stream, and the instance may have waited for the caller's next message.
		callerStreams, instanceStreams := streamsOf(method)
		return callerStreams || (instanceStreams && done.BytesReceived)
	}

	for _, failure := range sendFailures {
		if strings.HasPrefix(result.Message(), failure) {
			// An instance that cannot send its response reports the same texts.
			callerStreams, _ := streamsOf(method)
			return !done.BytesReceived || (callerStreams && len(done.Trailer) == 0)
		}
	}
	return false
}

// streamsOf looks up "/package.Service/Method" in the program's generated code, because gRPC passes only the name to a
// balancer. An unknown method counts as unary.
func streamsOf(method string) (callerStreams, instanceStreams bool) {
	name := strings.ReplaceAll(strings.TrimPrefix(method, "/"), "/", ".")
	found, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(name))
	if descriptor, isMethod := found.(protoreflect.MethodDescriptor); isMethod {
		return descriptor.IsStreamingClient(), descriptor.IsStreamingServer()
	}
	return false, false
}
