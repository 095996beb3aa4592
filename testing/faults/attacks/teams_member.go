package main

import (
	"context"
	"crypto/ed25519"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const (
	// A user that loses its access while it waits for sharedLock.
	leaver     = "leaver"
	sharedLock = "locks/shared"
	// A user whose password no member has cached.
	newcomer = "newcomer"

	issuerName, issuerURL = "k8s", "https://issuer.invalid"
	clientSecretHeader    = "folkmoot-client-secret"
	// Outlasts every seed.
	longTTLSeconds = 3600
)

// untilLimit repeats take until an error names the limit. It fails on any other error, and after that many attempts.
func untilLimit(limit string, attempts int, take func(number int) error) error {
	for number := range attempts {
		if err := take(number); err != nil {
			if strings.Contains(err.Error(), limit) {
				return nil
			}
			return err
		}
	}
	return fmt.Errorf("%w limit=%q attempts=%d", errUnlimited, limit, attempts)
}

var errUnlimited = errors.New("no attempt was refused")

// mustBeDenied makes the calls in a random order, and reports each one that isn't denied.
func (r *rivalry) mustBeDenied(calls map[string]func() error) {
	names := slices.Sorted(maps.Keys(calls))
	shuffle(r.random, names)
	for _, name := range names {
		err := calls[name]()
		// Lock and Campaign return every error with the code UNKNOWN.
		isDenied := status.Code(err) == codes.PermissionDenied || strings.Contains(fmt.Sprint(err), "permission denied")
		if !isDenied {
			r.harmed("%s was not denied: error=%v", name, err)
		}
	}
}

// exceedQuotas fills each range that the team's role may write.
func (r *rivalry) exceedQuotas(ctx context.Context) error {
	role, err := r.root.RoleGet(ctx, shop)
	if err != nil {
		return err
	}
	value := string(noise[:pick(r.random, 20_000, 60_000, 150_000)])
	for _, permission := range role.Perm {
		if permission.PermType == clientv3.PermRead {
			continue
		}

		prefix := string(permission.Key) + "filler"
		err := untilLimit("--prefix-quotas", teamQuotaBytes/len(value)+1, func(number int) error {
			return errorOf(commit(ctx, r.shop, clientv3.OpPut(fmt.Sprint(prefix, number), value)))
		})
		if errors.Is(err, errUnlimited) {
			r.harmed("the team stored more than its quota prefix=%s", permission.Key)
		} else if err != nil {
			return err
		}
		if _, err := commit(ctx, r.shop, clientv3.OpDelete(prefix, clientv3.WithPrefix())); err != nil {
			return err
		}
	}
	return nil
}

// hoardLeases grants leases as a user without any permission, and keeps them for the rest of the seed.
func (r *rivalry) hoardLeases(ctx context.Context) error {
	client := r.stage.connectTo(ctx, r.shopVia, guest)
	failures := make([]error, pick(r.random, 8, 16, 32))
	var running sync.WaitGroup
	for caller := range failures {
		running.Go(func() {
			failures[caller] = untilLimit("--max-leases", teamLeasesMax+1, func(int) error { return errorOf(grant(ctx, client)) })
		})
	}
	running.Wait()

	r.victimCan("grant a lease", errorOf(grant(ctx, r.pay)))
	return errors.Join(failures...)
}

func grant(ctx context.Context, client *clientv3.Client) (lease clientv3.LeaseID, err error) {
	err = persist(ctx, nil, func(ctx context.Context) error {
		granted, err := client.Grant(ctx, longTTLSeconds)
		if err == nil {
			lease = granted.ID
		}
		return err
	})
	return lease, err
}

// takeOverLease uses a lease that the victim has granted as our SDKs do, and that has no key yet.
func (r *rivalry) takeOverLease(ctx context.Context) error {
	asVictim := metadata.AppendToOutgoingContext(ctx, clientSecretHeader, "the victim's secret")
	lease, err := grant(asVictim, r.pay)
	if err != nil {
		return err
	}

	if pick(r.random, false, true) {
		ctx = metadata.AppendToOutgoingContext(ctx, clientSecretHeader, "a guess")
	}
	put := clientv3.OpPut("locks/shop/key", "", clientv3.WithLease(lease))
	r.mustBeDenied(map[string]func() error{
		"a put":        func() error { return errorOf(r.shop.Do(ctx, put)) },
		"a nested put": func() error { return errorOf(commit(ctx, r.shop, clientv3.OpTxn(nil, []clientv3.Op{put}, nil))) },
		"a lock":       func() error { return lock(ctx, r.shop, "locks/shop/lock", lease) },
		"a campaign":   func() error { return campaign(ctx, r.shop, "locks/shop/election", lease) },
		"a revocation": func() error { return errorOf(r.shop.Revoke(ctx, lease)) },
	})

	r.victimCan("lock with its lease", lock(asVictim, r.pay, "locks/pay", lease))
	return nil
}

func lock(ctx context.Context, client *clientv3.Client, name string, lease clientv3.LeaseID) error {
	request := &v3lockpb.LockRequest{Name: []byte(name), Lease: int64(lease)}
	return errorOf(v3lockpb.NewLockClient(client.ActiveConnection()).Lock(ctx, request))
}

func campaign(ctx context.Context, client *clientv3.Client, name string, lease clientv3.LeaseID) error {
	request := &v3electionpb.CampaignRequest{Name: []byte(name), Lease: int64(lease)}
	return errorOf(v3electionpb.NewElectionClient(client.ActiveConnection()).Campaign(ctx, request))
}

// hoardWatches opens watches as several service accounts, each on its own connection.
func (r *rivalry) hoardWatches(ctx context.Context) error {
	for account := range pick(r.random, 1, teamSubjectsMax, teamSubjectsMax) {
		client, err := r.logInAccount(ctx, r.shopVia, shop, account)
		if err != nil {
			return err
		}
		stream, err := pb.NewWatchClient(client.ActiveConnection()).Watch(ctx)
		if err != nil {
			return err
		}
		if err := untilLimit("--max-watches", teamWatchesMax+1, func(int) error { return addWatch(stream, "locks/shop/key") }); err != nil {
			return err
		}
	}

	// Each member has its own limit.
	victim := r.stage.connectTo(ctx, r.shopVia, pay)
	stream, err := pb.NewWatchClient(victim.ActiveConnection()).Watch(ctx)
	if err == nil {
		r.victimCan("watch", addWatch(stream, "locks/pay/key"))
	}
	return err
}

func addWatch(stream pb.Watch_WatchClient, key string) error {
	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte(key)}}
	if err := stream.Send(&pb.WatchRequest{RequestUnion: create}); err != nil {
		return err
	}
	response, err := stream.Recv()
	if err == nil && response.Canceled {
		return errors.New(response.CancelReason)
	}
	return err
}

// blockQueue waits behind the victim, and loses its access meanwhile.
func (r *rivalry) blockQueue(ctx context.Context) error {
	acquire := pick(r.random, lock, campaign)
	waiter := r.stage.connectTo(ctx, r.shopVia, leaver)
	held, heldErr := grant(ctx, r.pay)
	waiting, waitingErr := grant(ctx, waiter)
	if err := errors.Join(heldErr, waitingErr, acquire(ctx, r.pay, sharedLock, held)); err != nil {
		return err
	}

	hasLength := func(ctx context.Context, length int64) error {
		queue, err := r.pay.Get(ctx, sharedLock+"/", clientv3.WithPrefix())
		if err == nil && queue.Count != length {
			return fmt.Errorf("the queue has %d keys instead of %d", queue.Count, length)
		}
		return err
	}
	ended := make(chan error, 1)
	go func() { ended <- acquire(ctx, waiter, sharedLock, waiting) }()
	err := eventually(ctx, func(ctx context.Context) error { return hasLength(ctx, 2) })
	if err != nil {
		return err
	}

	if pick(r.random, false, true) {
		_, err = r.root.UserDelete(ctx, leaver)
	} else {
		_, err = r.root.UserRevokeRole(ctx, leaver, leaver)
	}
	if err := errors.Join(err, errorOf(r.pay.Revoke(ctx, held))); err != nil {
		return err
	}

	r.stage.note("the waiter's call ends with: %v", <-ended)
	r.victimCan("take the lock again", hasLength(ctx, 0))
	return nil
}

// floodSubjects logs in with more service accounts than the issuer allows.
func (r *rivalry) floodSubjects(ctx context.Context) error {
	err := untilLimit("max-users", teamSubjectsMax+1, func(account int) error {
		return errorOf(r.logInAccount(ctx, (r.shopVia+account)%r.members, shop, account))
	})
	r.victimCan("log in with a new service account", errorOf(r.logInAccount(ctx, r.payVia, pay, 0)))
	return err
}

// writeIssuer creates an issuer with a rule for each team, and returns the path for --issuers-file.
func (r *rivalry) writeIssuer() (string, error) {
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		return "", err
	}
	r.issuerKey = private
	keySet := fmt.Sprintf(`{"keys":[{"kty":"OKP","crv":"Ed25519","kid":"1","x":%q}]}`, base64.RawURLEncoding.EncodeToString(public))
	keys, err := r.stage.writeFile("keys.json", keySet)
	if err != nil {
		return "", err
	}

	return r.stage.writeFile("issuers.yaml", fmt.Sprintf(`issuers:
  - name: %s
    issuer: %s
    audience: folkmoot
    keys-file: %s
    max-users: %d
    rules:
      - {claims: {sub: "shop:*"}, roles: [shop]}
      - {claims: {sub: "pay:*"}, roles: [pay]}
`, issuerName, issuerURL, keys, teamSubjectsMax))
}

// logInAccount returns a client for one of a team's service accounts, which is closed when ctx ends.
func (r *rivalry) logInAccount(ctx context.Context, member int, team string, account int) (*clientv3.Client, error) {
	encode := base64.RawURLEncoding.EncodeToString
	expiry := time.Now().Unix() + longTTLSeconds
	claims := fmt.Appendf(nil, `{"iss":%q,"aud":"folkmoot","sub":"%s:%d","exp":%d}`, issuerURL, team, account, expiry)
	signed := encode([]byte(`{"alg":"EdDSA","kid":"1"}`)) + "." + encode(claims)
	token := signed + "." + encode(ed25519.Sign(r.issuerKey, []byte(signed)))

	client, err := logIn(ctx, r.stage.members[member].endpoint, issuerName, token)
	if err == nil {
		context.AfterFunc(ctx, func() { client.Close() })
	}
	return client, err
}

// guessPasswords sends wrong passwords for one of the victim's users, from another address.
func (r *rivalry) guessPasswords(ctx context.Context) error {
	const guessesMax = 100
	endpoint := r.stage.members[r.payVia].endpoint
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: attackerIP}}
	connection, err := grpc.NewClient("passthrough:"+endpoint, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			return dialer.DialContext(ctx, "tcp", address)
		}))
	if err != nil {
		return err
	}
	defer connection.Close()

	err = untilLimit("too many requests", guessesMax, func(guess int) error {
		_, err := pb.NewAuthClient(connection).Authenticate(ctx, &pb.AuthenticateRequest{Name: newcomer, Password: fmt.Sprint(guess)})
		if rpctypes.Error(err) == rpctypes.ErrAuthFailed {
			return nil
		}
		return err
	})
	r.victimCan("log in", errorOf(r.pay.Authenticate(ctx, newcomer, newcomer)))
	return err
}

// administer tries to use what belongs to root or to the other team.
func (r *rivalry) administer(ctx context.Context) error {
	maintenance := pb.NewMaintenanceClient(r.shop.ActiveConnection())
	alarm := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE}
	r.mustBeDenied(map[string]func() error{
		"a new user":           func() error { return errorOf(r.shop.UserAdd(ctx, "pay2", "password")) },
		"a new role":           func() error { return errorOf(r.shop.RoleAdd(ctx, "pay2")) },
		"a new member":         func() error { return errorOf(r.shop.MemberAddAsLearner(ctx, []string{"http://127.0.0.1:1"})) },
		"a compaction":         func() error { return errorOf(r.shop.Compact(ctx, 1)) },
		"a defragmentation":    func() error { return errorOf(maintenance.Defragment(ctx, &pb.DefragmentRequest{})) },
		"an alarm":             func() error { return errorOf(maintenance.Alarm(ctx, alarm)) },
		"a shared threshold":   func() error { return errorOf(r.shop.Put(ctx, ".folkmoot/recipes/.all/key", "")) },
		"another team's index": func() error { return errorOf(r.shop.Put(ctx, ".folkmoot/recipes/locks/pay/key", "")) },
	})
	return nil
}
