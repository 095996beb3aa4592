package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/net/dns/dnsmessage"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/emptypb"
)

const (
	// The healthy services: one has a record in the store, and one sends heartbeats to the agent. Their names sort after
	// those of the tenant, so that a reader meets them when its tables are already full.
	storedService, beatingService = "till", "web"
	healthyRecord                 = `{"Addr":"10.0.0.1:80"}`
	servicesPrefix                = "services/default/"
	agentKeysPrefix               = "kv/"

	neighbourToken = "0123456789abcdef0123456789abcdef"
	tenantToken    = "fedcba9876543210fedcba9876543210"

	xdsMethod    = "/envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources"
	xdsEndpoints = "endpoint.v3.ClusterLoadAssignment"

	// Time after which a query over UDP is repeated.
	dnsResend = 250 * time.Millisecond
)

var errNotInDNS = errors.New("the answer has no address")

// agentAddresses are the three listeners of an agent.
type agentAddresses struct {
	DNS, HTTP, XDS string
}

// agentOptions describe the agent of a plan.
type agentOptions struct {
	// Limit of open files, from which the agent derives its limits of connections.
	files int
	// Whether HTTP requires a token.
	tokens bool
}

// startAgent starts an agent with two healthy services, and adds well-behaved clients for each listener.
func (s *stage) startAgent(ctx context.Context, options agentOptions, flags ...string) (agentAddresses, error) {
	free := s.takeAddresses(3)
	a := agentAddresses{DNS: free[0], HTTP: free[1], XDS: free[2]}
	words := []string{
		// If the hard limit is lower, it stays.
		"sh", "-c", fmt.Sprintf(`ulimit -n %d; exec "$@"`, options.files), "sh",
		s.program, "agent", "--dns-listen", a.DNS, "--http-listen", a.HTTP, "--xds-listen", a.XDS,
		"--data-dir", filepath.Join(s.dir, "agent"), "--kv-prefix", agentKeysPrefix,
		"--advertise-address", "10.0.0.1", "--ttl", fmt.Sprint(3 * int(s.deadline().Seconds())),
	}
	words = append(words, flags...)
	if options.tokens {
		path, err := s.writeFile("tokens", neighbourToken+" read register:*\n"+tenantToken+" read register:shop\n")
		if err != nil {
			return a, err
		}
		words = append(words, "--http-token-file", path)
	}
	if err := s.add(ctx, s.newClient("the agent", neighbour, nil, words...)); err != nil {
		return a, err
	}
	if _, err := commit(ctx, s.connect(ctx, neighbour), clientv3.OpPut(servicesPrefix+storedService+"/1", healthyRecord)); err != nil {
		return a, err
	}

	serves := func(ctx context.Context) error {
		return eventually(ctx, func(ctx context.Context) error {
			if err := a.register(ctx, beatingService, s.deadline()); err != nil {
				return fmt.Errorf("the agent accepts no registration: %w", err)
			}
			return errors.Join(a.heartbeat(ctx), a.resolve(ctx, "udp", beatingService), a.resolve(ctx, "udp", storedService))
		})
	}
	s.checks = append(s.checks, serves)
	s.bystanders = append(s.bystanders, func(o *others) {
		// The check may have expired while the plan started its other processes.
		if err := serves(o.ctx); err != nil {
			panic(err)
		}
		s.useAgent(o, a)
	})
	return a, serves(ctx)
}

func (s *stage) useAgent(o *others, a agentAddresses) {
	o.poll("heartbeat to the agent", a.heartbeat)
	o.poll("xDS on a new connection", a.discover)
	o.poll("/livez of the agent", func(ctx context.Context) error { return errorOf(a.call(ctx, http.MethodGet, "/livez", "")) })
	o.poll("registration at the agent", func(ctx context.Context) error {
		if err := a.register(ctx, "worker", s.deadline()); err != nil {
			return err
		}
		return errorOf(a.call(ctx, http.MethodPut, "/v1/agent/service/deregister/worker", ""))
	})
	for _, network := range []string{"udp", "tcp"} {
		o.poll("DNS over "+network, func(ctx context.Context) error {
			for _, name := range []string{storedService, beatingService} {
				err := a.resolve(ctx, network, name)
				if errors.Is(err, errNotInDNS) {
					s.report(leftDNS, "a healthy instance left DNS service=%s", name)
				} else if err != nil {
					return err
				}
			}
			return nil
		})
	}
}

func (a agentAddresses) call(ctx context.Context, method, path, body string) (string, error) {
	return fetch(ctx, method, a.HTTP+path+"?token="+neighbourToken, body)
}

func (a agentAddresses) register(ctx context.Context, name string, ttl time.Duration) error {
	body := fmt.Sprintf(`{"Name":%q,"Port":80,"Check":{"TTL":"%.0fs","Status":"passing"}}`, name, ttl.Seconds())
	return errorOf(a.call(ctx, http.MethodPut, "/v1/agent/service/register", body))
}

func (a agentAddresses) heartbeat(ctx context.Context) error {
	return errorOf(a.call(ctx, http.MethodPut, "/v1/agent/check/pass/service:"+beatingService, ""))
}

// resolve requests the address of a service. Like a resolver, it repeats a query that was lost.
func (a agentAddresses) resolve(ctx context.Context, network, name string) error {
	socket, err := new(net.Dialer).DialContext(ctx, network, a.DNS)
	if err != nil {
		return err
	}
	defer socket.Close()
	defer context.AfterFunc(ctx, func() { socket.Close() })()

	exchange := exchangeUDP
	if network == "tcp" {
		exchange = exchangeTCP
	}
	response, err := exchange(socket, dnsQuery(name, dnsmessage.TypeA))
	if err != nil {
		return err
	}
	var message dnsmessage.Message
	if err := message.Unpack(response); err != nil {
		return err
	}
	if len(message.Answers) == 0 {
		return fmt.Errorf("%w service=%s code=%v", errNotInDNS, name, message.RCode)
	}
	return nil
}

// Size of the answers over UDP that a query permits.
const dnsAnswerBytesMax = 8192

func exchangeUDP(socket net.Conn, query []byte) ([]byte, error) {
	response := make([]byte, dnsAnswerBytesMax)
	for {
		if _, err := socket.Write(query); err != nil {
			return nil, err
		}
		socket.SetReadDeadline(time.Now().Add(dnsResend))
		if count, err := socket.Read(response); !errors.Is(err, os.ErrDeadlineExceeded) {
			return response[:count], err
		}
	}
}

func exchangeTCP(socket net.Conn, query []byte) ([]byte, error) {
	if _, err := socket.Write(withLength(query)); err != nil {
		return nil, err
	}
	var length uint16
	if err := binary.Read(socket, binary.BigEndian, &length); err != nil {
		return nil, err
	}
	response := make([]byte, length)
	return response, errorOf(io.ReadFull(socket, response))
}

// withLength frames a DNS message for TCP.
func withLength(message []byte) []byte {
	return append(binary.BigEndian.AppendUint16(nil, uint16(len(message))), message...)
}

func dnsQuery(service string, kind dnsmessage.Type) []byte {
	name := dnsmessage.MustNewName(service + ".service.folkmoot.")
	edns := dnsmessage.Resource{Body: &dnsmessage.OPTResource{}}
	edns.Header.SetEDNS0(dnsAnswerBytesMax, dnsmessage.RCodeSuccess, false)
	message := dnsmessage.Message{
		Questions:   []dnsmessage.Question{{Name: name, Type: kind, Class: dnsmessage.ClassINET}},
		Additionals: []dnsmessage.Resource{edns},
	}
	query, err := message.Pack()
	if err != nil {
		panic(err)
	}
	return query
}

// discover requests the endpoints of the stored service over xDS.
func (a agentAddresses) discover(ctx context.Context) error {
	connection, err := grpc.NewClient("passthrough:"+a.XDS, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy())
	if err != nil {
		return err
	}
	defer connection.Close()
	stream, err := connection.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, xdsMethod)
	if err != nil {
		return err
	}

	// An empty message carries any other as unknown fields, which saves the dependency on Envoy's API.
	var request, response emptypb.Empty
	request.ProtoReflect().SetUnknown(xdsRequest(xdsEndpoints, storedService))
	if err := errors.Join(stream.SendMsg(&request), stream.RecvMsg(&response)); err != nil {
		return err
	}
	if !bytes.Contains(response.ProtoReflect().GetUnknown(), []byte("10.0.0.1")) {
		return errors.New("the response lacks the healthy instance")
	}
	return nil
}

// xdsRequest encodes a DiscoveryRequest.
func xdsRequest(kind string, names ...string) (request []byte) {
	const resourceNamesField, typeURLField = 3, 4
	for _, name := range names {
		request = protowire.AppendTag(request, resourceNamesField, protowire.BytesType)
		request = protowire.AppendString(request, name)
	}
	request = protowire.AppendTag(request, typeURLField, protowire.BytesType)
	return protowire.AppendString(request, "type.googleapis.com/envoy.config."+kind)
}

// joined returns the texts of count numbered elements, with a separator between them.
func joined(count int, separator string, element func(number int) string) string {
	elements := make([]string, count)
	for number := range elements {
		elements[number] = element(number)
	}
	return strings.Join(elements, separator)
}
