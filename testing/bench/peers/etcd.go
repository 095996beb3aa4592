package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

func folkmoot(binary string) system {
	folkmoot := etcdCompatible("Folkmoot", binary, "serve")
	folkmoot.build = *buildName
	return folkmoot
}

func etcd(binary string) system { return etcdCompatible("etcd", binary) }

func etcdClientURL(member int) string { return "http://" + clientIP(member) + ":2379" }

func etcdPeerURL(member int) string { return "http://" + peerIP(member) + ":2380" }

func etcdCompatible(name string, program ...string) system {
	var peers []string
	for member := range members {
		peers = append(peers, fmt.Sprintf("m%d=%s", member, etcdPeerURL(member)))
	}

	return system{
		name:           name,
		versionCommand: []string{program[0], "--version"},
		clientModule:   "go.etcd.io/etcd/client/v3",
		warmUp:         *warmUp,
		configure: func(member int, folder string) ([]string, error) {
			return slices.Concat(program, []string{
				"--name", fmt.Sprint("m", member),
				"--data-dir", folder,
				"--listen-client-urls", etcdClientURL(member),
				"--advertise-client-urls", etcdClientURL(member),
				"--listen-peer-urls", etcdPeerURL(member),
				"--initial-advertise-peer-urls", etcdPeerURL(member),
				"--initial-cluster", strings.Join(peers, ","),
			}), nil
		},
		connect: func(member int) (client, error) {
			api, err := clientv3.New(clientv3.Config{Endpoints: []string{etcdClientURL(member)}, Logger: zap.NewNop()})
			return etcdClient{api}, err
		},
	}
}

type etcdClient struct{ api *clientv3.Client }

func (c etcdClient) write(ctx context.Context, key string, value []byte) error {
	_, err := c.api.Put(ctx, key, string(value))
	return err
}

func (c etcdClient) read(ctx context.Context, key string) ([]byte, error) {
	response, err := c.api.Get(ctx, key)
	if err != nil || len(response.Kvs) == 0 {
		return nil, err
	}
	return response.Kvs[0].Value, nil
}

func (c etcdClient) isLeader(ctx context.Context) (bool, error) {
	status, err := c.api.Status(ctx, c.api.Endpoints()[0])
	if err != nil {
		return false, err
	}
	if status.Leader == 0 {
		return false, errNoLeader
	}
	return status.Leader == status.Header.MemberId, nil
}

func (c etcdClient) close() { c.api.Close() }
