package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// Number of stored leases. Their ids start at 1.
	leases = 32
	// The user that may read and write the attacked keys.
	tenant = "tenant"
	// The user without a role.
	guest = "guest"
)

func (s state) key(number int) string {
	return fmt.Sprintf("%s%0*d", attackedStart, s.keyBytes-len(attackedStart), number)
}

// batch returns the number of keys that store writes in one transaction.
func (s state) batch() int {
	return max(1, min(128, 1_000_000/(s.keyBytes+s.valueBytes)))
}

// revision returns the revision of the last put of store.
func (s state) revision() int {
	return 1 + s.versions*((s.keys+s.batch()-1)/s.batch())
}

// store writes the leases and the keys, one request at a time.
func (s state) store(ctx context.Context, c *clientv3.Client) error {
	for id := range int64(leases) {
		if _, err := clientv3.RetryLeaseClient(c).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id + 1, TTL: 3600}); err != nil {
			return err
		}
	}
	lease := clientv3.NoLease
	if s.leased {
		lease = 1
	}
	for range s.versions {
		for first := 0; first < s.keys; first += s.batch() {
			var puts []clientv3.Op
			for i := range min(s.batch(), s.keys-first) {
				value := noise[i*s.valueBytes:][:s.valueBytes]
				puts = append(puts, clientv3.OpPut(s.key(first+i), string(value), clientv3.WithLease(lease)))
			}
			if _, err := c.Txn(ctx).Then(puts...).Commit(); err != nil {
				return err
			}
		}
	}
	if s.deleted {
		return errorOf(c.Delete(ctx, attackedStart, clientv3.WithPrefix()))
	}
	return nil
}

// run writes the keys in eight rounds, and deletes them after each. It ends early if the member refuses their size.
func (h churn) run(ctx context.Context, c *clientv3.Client) error {
	const prefix, rounds = "churn/", 8
	random, batch := rand.NewChaCha8([32]byte{}), max(1, min(128, 1_000_000/max(1, h.keyBytes)))
	for round := 0; round < rounds && h.keys > 0; round++ {
		for first := 0; first < h.keys/rounds; first += batch {
			var puts []clientv3.Op
			for range batch {
				key := make([]byte, h.keyBytes-len(prefix))
				if h.zeros {
					random.Read(key[:8])
				} else {
					random.Read(key)
				}
				puts = append(puts, clientv3.OpPut(prefix+string(key), ""))
			}
			// Other refusals are temporary, as is a connection that the member closes above its memory limit.
			_, err := c.Txn(ctx).Then(puts...).Commit()
			if err != nil && strings.Contains(err.Error(), "key is too long") {
				return nil
			}
		}
		deletion, err := c.Delete(ctx, prefix, clientv3.WithPrefix())
		if err == nil && round == 0 && deletion.Deleted == 0 {
			return errors.New("the member stored no long key")
		}
		if err == nil && h.compacted {
			err = errorOf(c.Compact(ctx, deletion.Header.Revision))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// addAttackers creates the users of the attack, enables authentication, and returns the token of each user.
func addAttackers(ctx context.Context, c *clientv3.Client) (map[string]string, error) {
	if err := errors.Join(
		errorOf(c.UserAdd(ctx, guest, guest)),
		errorOf(c.UserAdd(ctx, tenant, tenant)),
		errorOf(c.RoleAdd(ctx, tenant)),
		errorOf(c.RoleGrantPermission(ctx, tenant, "a", attackedEnd, clientv3.PermissionType(clientv3.PermReadWrite))),
		errorOf(c.UserGrantRole(ctx, tenant, tenant)),
	); err != nil {
		return nil, err
	}
	enableUsers(ctx, c.Endpoints()[0])
	tokens := map[string]string{}
	for _, user := range []string{guest, tenant} {
		response, err := c.Authenticate(ctx, user, user)
		if err != nil {
			return nil, err
		}
		tokens[user] = response.Token
	}
	return tokens, nil
}

func errorOf[T any](_ T, err error) error { return err }
