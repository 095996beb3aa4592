package main

import (
	"context"
	"fmt"
	"net/http"
	"strings"

	"github.com/hashicorp/consul/api"
)

// HTTP/1.1 needs a connection for each request in flight. Further requests of a client wait for a free connection.
const connectionsPerClientMax = 16

func consul(binary string) system {
	return system{
		name:           "Consul",
		versionCommand: []string{binary, "version"},
		clientModule:   "github.com/hashicorp/consul/api",
		warmUp:         *warmUp,
		configure: func(member int, folder string) ([]string, error) {
			command := []string{
				binary, "agent", "-server",
				"-bootstrap-expect", fmt.Sprint(members),
				"-node", fmt.Sprint("m", member),
				"-data-dir", folder,
				"-bind", peerIP(member),
				"-client", clientIP(member),
				"-retry-interval", "200ms",
				"-hcl", "disable_update_check = true",
				"-hcl", "performance { raft_multiplier = 1 }",
				// All clients have the same address.
				"-hcl", "limits { http_max_conns_per_client = 10000 }",
			}
			return append(command, "-retry-join", peerIP((member+1)%members)), nil
		},
		connect: func(member int) (client, error) {
			transport := &http.Transport{
				MaxConnsPerHost:     connectionsPerClientMax,
				MaxIdleConnsPerHost: connectionsPerClientMax,
				// The other systems do not compress their responses either.
				DisableCompression: true,
			}
			connected, err := api.NewClient(&api.Config{Address: clientIP(member) + ":8500", Transport: transport})
			return consulClient{connected, transport, member}, err
		},
	}
}

type consulClient struct {
	api       *api.Client
	transport *http.Transport
	member    int
}

func (c consulClient) write(ctx context.Context, key string, value []byte) error {
	_, err := c.api.KV().Put(&api.KVPair{Key: key, Value: value}, new(api.WriteOptions).WithContext(ctx))
	return err
}

func (c consulClient) read(ctx context.Context, key string) ([]byte, error) {
	options := api.QueryOptions{RequireConsistent: true}
	pair, _, err := c.api.KV().Get(key, options.WithContext(ctx))
	if pair == nil {
		return nil, err
	}
	return pair.Value, err
}

func (c consulClient) isLeader(ctx context.Context) (bool, error) {
	leader, err := c.api.Status().LeaderWithQueryOptions(new(api.QueryOptions).WithContext(ctx))
	if err == nil && leader == "" {
		return false, errNoLeader
	}
	return strings.HasPrefix(leader, peerIP(c.member)+":"), err
}

func (c consulClient) close() { c.transport.CloseIdleConnections() }
