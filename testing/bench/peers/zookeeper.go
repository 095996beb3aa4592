package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/go-zookeeper/zk"
)

const (
	zookeeperPort  = "2181"
	sessionTimeout = 10 * time.Second
	anyVersion     = -1
)

func zookeeper(classPath string) system {
	return system{
		name:           "ZooKeeper",
		versionCommand: []string{"java", "-cp", classPath, "org.apache.zookeeper.version.VersionInfoMain"},
		runtimeCommand: []string{"java", "--version"},
		clientModule:   "github.com/go-zookeeper/zk",
		warmUp:         *jvmWarmUp,
		configure: func(member int, folder string) ([]string, error) {
			// The timers are those of the sample configuration.
			settings := []string{
				"tickTime=2000", "initLimit=10", "syncLimit=5", "forceSync=yes", "admin.enableServer=false",
				"dataDir=" + folder, "clientPortAddress=" + clientIP(member), "clientPort=" + zookeeperPort,
			}
			for peer := range members {
				settings = append(settings, fmt.Sprintf("server.%d=%s:2888:3888", peer+1, peerIP(peer)))
			}

			file := filepath.Join(folder, "zoo.cfg")
			err := errors.Join(
				os.WriteFile(file, []byte(strings.Join(settings, "\n")), ownerOnly),
				os.WriteFile(filepath.Join(folder, "myid"), fmt.Append(nil, member+1), ownerOnly),
			)
			// A killed JVM would leave its file of counters in /tmp.
			return []string{
				"java", "-XX:-UsePerfData", "-cp", classPath, "org.apache.zookeeper.server.quorum.QuorumPeerMain", file,
			}, err
		},
		connect: func(member int) (client, error) {
			address := net.JoinHostPort(clientIP(member), zookeeperPort)
			api, _, err := zk.Connect([]string{address}, sessionTimeout, zk.WithLogger(log.New(io.Discard, "", 0)))
			return zookeeperClient{api, address}, err
		},
	}
}

type zookeeperClient struct {
	api     *zk.Conn
	address string
}

// withContext abandons a call when its context ends, because the library has no timeout for a request.
func withContext[T any](ctx context.Context, call func() (T, error)) (T, error) {
	var response, none T
	done := make(chan error, 1)
	go func() {
		var err error
		response, err = call()
		done <- err
	}()

	select {
	case err := <-done:
		return response, err
	case <-ctx.Done():
		return none, ctx.Err()
	}
}

func (c zookeeperClient) write(ctx context.Context, key string, value []byte) error {
	_, err := withContext(ctx, func() (*zk.Stat, error) { return c.api.Set("/"+key, value, anyVersion) })
	// This happens only while the keys are loaded, before the measurements.
	if errors.Is(err, zk.ErrNoNode) {
		_, err = withContext(ctx, func() (string, error) {
			return c.api.Create("/"+key, value, zk.FlagPersistent, zk.WorldACL(zk.PermAll))
		})
	}
	return err
}

func (c zookeeperClient) read(ctx context.Context, key string) ([]byte, error) {
	return withContext(ctx, func() ([]byte, error) {
		if _, err := c.api.Sync("/" + key); err != nil {
			return nil, err
		}
		value, _, err := c.api.Get("/" + key)
		return value, err
	})
}

func (c zookeeperClient) isLeader(ctx context.Context) (bool, error) {
	socket, err := new(net.Dialer).DialContext(ctx, "tcp", c.address)
	if err != nil {
		return false, err
	}
	defer socket.Close()

	if _, err := io.WriteString(socket, "srvr"); err != nil {
		return false, err
	}
	status, err := withContext(ctx, func() ([]byte, error) { return io.ReadAll(socket) })
	_, mode, found := strings.Cut(string(status), "Mode: ")
	if !found {
		return false, errors.Join(errNoLeader, err)
	}
	return strings.HasPrefix(mode, "leader"), nil
}

func (c zookeeperClient) close() { c.api.Close() }
