package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const writtenPrefix = "others/written/"

// cluster describes the store of a plan.
type cluster struct {
	engine  string
	members int
}

func newCluster(random *rand.Rand) cluster {
	return cluster{engine: pick(random, "rocksdb", "btree", "memory"), members: pick(random, 1, 1, 3)}
}

// startCluster starts the members, and waits until they have a leader.
func (s *stage) startCluster(ctx context.Context, c cluster, flags ...string) error {
	flags = append(flags, "--storage-engine="+c.engine)
	if s.retry && c.members > 1 {
		flags = append(flags, "--election-timeout=2500")
	}
	var peers []string
	for number := range c.members {
		member, err := newServer(s.program, s.memoryBytes, s.takeAddresses(serverAddresses), flags...)
		if err != nil {
			return err
		}
		member.Name = fmt.Sprint("member", number+1)
		peers = append(peers, member.Name+"="+member.PeerURL)
		s.members = append(s.members, member)
		s.services = append(s.services, &service{name: member.Name, process: &member.Process, start: member.Start})
	}
	for _, member := range s.members {
		member.InitialCluster = strings.Join(peers, ",")
	}
	if err := s.launch(ctx, s.services...); err != nil {
		return err
	}
	for _, member := range s.members {
		if err := verify(ctx, member, nil); err != nil {
			return err
		}
	}

	// With the leader in a fixed place, a seed repeats which requests a follower forwards.
	client := s.connect(ctx, "")
	return eventually(ctx, func(ctx context.Context) error {
		for number, member := range s.members {
			status, err := client.Status(ctx, member.endpoint)
			if err == nil && status.Leader == status.Header.MemberId {
				s.members[0], s.members[number] = member, s.members[0]
				return nil
			}
		}
		return errors.New("the cluster has no leader")
	})
}

// connect returns a client of the first member, which is closed when ctx ends.
func (s *stage) connect(ctx context.Context, user string) *clientv3.Client {
	return s.connectTo(ctx, 0, user)
}

// connectTo is like connect, for the member with that index.
func (s *stage) connectTo(ctx context.Context, member int, user string) *clientv3.Client {
	client := connectAs(ctx, s.members[member].endpoint, user)
	context.AfterFunc(ctx, func() { client.Close() })
	return client
}

// userPermissions holds for each user the subcommand of `folkmoot role` that grants its permissions, without the name
// of the role.
type userPermissions map[string][]string

func mayWrite(prefix string) []string {
	return []string{"grant-permission", "readwrite", prefix, "--prefix", "--all-keys"}
}

// addUsers enables authentication with these users, root and the neighbour. Each has a role of its own name.
func (s *stage) addUsers(ctx context.Context, users userPermissions) error {
	ctx, cancel := context.WithTimeout(ctx, hang)
	defer cancel()
	enableUsers(ctx, s.members[0].endpoint)
	root := s.connect(ctx, "root")

	users[neighbour] = mayWrite("")
	for user, grant := range users {
		err := errors.Join(
			errorOf(root.UserAdd(ctx, user, user)),
			errorOf(root.RoleAdd(ctx, user)),
			errorOf(root.UserGrantRole(ctx, user, user)),
		)
		if err == nil && grant != nil {
			err = s.command(ctx, "root", nil, slices.Concat([]string{"role", grant[0], user}, grant[1:])...)
		}
		if err != nil {
			return err
		}
	}
	login = neighbour
	return nil
}

// measure runs attack beside the well-behaved clients, and reports the harm to them.
func (s *stage) measure(ctx context.Context, attack func() error) error {
	client := s.connect(ctx, login)
	termBefore, err := raftTerm(ctx, client)
	if err != nil {
		return err
	}
	others := s.startOthers(ctx)
	err = attack()
	// Cleaning up after the attackers must not delay the others either.
	pause(ctx, s.length/15)
	slowest, wait := others.stop()
	s.longestWait = wait.Round(time.Millisecond)
	s.note("others write %d keys", len(s.written))

	// The live data of every plan fits into its quota.
	if others.sawExpected {
		s.report(spaceRefused, "the store refused a small write for lack of space")
	}
	hasFailed := others.failure != nil && ctx.Err() == nil
	if hasFailed {
		s.report(unserved, "a call of another client failed: %v", others.failure)
	} else if wait > s.deadline() {
		s.report(unserved, "another client waited more than %v", s.deadline())
	}
	if hasFailed || wait > s.wait {
		s.report(slow, "the slowest call of another client took %v: %s", s.longestWait, slowest)
	}
	if err != nil || s.retry || len(s.members) == 1 {
		return err
	}

	termAfter, err := raftTerm(ctx, client)
	for term := termBefore + 1; term <= termAfter; term++ {
		s.report(election, "the cluster held an election term=%d", term)
	}
	return err
}

func raftTerm(ctx context.Context, client *clientv3.Client) (term uint64, err error) {
	err = eventually(ctx, func(ctx context.Context) error {
		response, err := client.Get(ctx, "others/put")
		if err == nil {
			term = response.Header.RaftTerm
		}
		return err
	})
	return term, err
}

func (s *stage) startOthers(ctx context.Context) *others {
	endpoint := s.members[s.seed.Number%uint64(len(s.members))].endpoint
	others := watchOthers(ctx, endpoint, patience{s.wait + waitMax, s.retry, rpctypes.ErrNoSpace})
	others.repeat(endpoint, "put of a new key", func(ctx context.Context, c *clientv3.Client) error {
		key := fmt.Sprint(writtenPrefix, len(s.written))
		_, err := c.Put(ctx, key, key)
		if err == nil {
			s.written = append(s.written, key)
		}
		return err
	})
	for _, member := range s.members {
		others.repeat(member.endpoint, "keepalive", s.leaseHolder())
		others.poll("/livez on a new connection", func(ctx context.Context) error {
			return errorOf(fetch(ctx, http.MethodGet, member.endpoint+"/livez", ""))
		})
	}
	for _, start := range s.bystanders {
		start(others)
	}
	return others
}

// leaseHolder returns a call that keeps one lease alive, and reports its expiry.
func (s *stage) leaseHolder() func(context.Context, *clientv3.Client) error {
	lease := clientv3.NoLease
	return func(ctx context.Context, c *clientv3.Client) error {
		if lease == clientv3.NoLease {
			granted, err := c.Grant(ctx, int64(s.deadline().Seconds()))
			if err != nil {
				return err
			}
			lease = granted.ID
		}
		_, err := c.KeepAliveOnce(ctx, lease)
		if errors.Is(err, rpctypes.ErrLeaseNotFound) {
			s.report(leaseExpired, "a lease of another client expired lease=%x", lease)
			lease = clientv3.NoLease
			return nil
		}
		return err
	}
}

// fetch sends an HTTP request on a new connection, and returns the body of a successful response.
func fetch(ctx context.Context, method, target, body string) (string, error) {
	request, err := http.NewRequestWithContext(ctx, method, "http://"+target, strings.NewReader(body))
	if err != nil {
		return "", err
	}
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s: %.200s", response.Status, strings.TrimSpace(string(text)))
	}
	return string(text), err
}

// verify waits until the member has replayed its log, and checks that it has the written keys.
func verify(ctx context.Context, member *server, written []string) error {
	ctx, cancel := context.WithTimeout(ctx, hang)
	defer cancel()
	if err := member.WaitUntilListening(ctx); err != nil {
		return err
	}
	client := connectUntil(ctx, member.endpoint)
	defer client.Close()

	// A new write is applied after all entries of the log. A member above its quota still accepts deletions.
	err := eventually(ctx, func(ctx context.Context) error { return errorOf(client.Delete(ctx, "others/put")) })
	if err != nil {
		return fmt.Errorf("the member accepts no write: %w", err)
	}

	response, err := client.Get(ctx, writtenPrefix, clientv3.WithPrefix())
	if err != nil {
		return err
	}
	values := map[string]string{}
	for _, pair := range response.Kvs {
		values[string(pair.Key)] = string(pair.Value)
	}
	for _, key := range written {
		if values[key] != key {
			return fmt.Errorf("an acknowledged write is lost key=%s", key)
		}
	}
	return nil
}

// quotaFor returns the flag for a quota that suits the engine. The memory engine keeps the whole history in memory.
func (s *stage) quotaFor(engine string) string {
	bytes := 2 << 30
	if engine == "memory" {
		bytes = s.memoryBytes / 4
	}
	return fmt.Sprint("--quota-backend-bytes=", bytes)
}
