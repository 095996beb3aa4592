package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// Number of stored leases. Their ids start at 1.
	leases = 32
	// The user that may read and write the attacked keys.
	tenant = "tenant"
	// The user without a role.
	guest = "guest"
	// The user of the well-behaved clients. It may use all keys, but lacks the reserves of root.
	neighbour = "neighbour"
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

// persist repeats a write that stores the state. A member may refuse it or time out while its engine is behind, and
// close the connection above its memory limit. The error `repeated` shows that an earlier attempt has taken effect.
func persist(ctx context.Context, repeated error, write func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, hang)
	defer cancel()
	for {
		err := rpctypes.Error(write(ctx))
		if errors.Is(err, repeated) {
			return nil
		}
		temporary := err == rpctypes.ErrTimeout || err == rpctypes.ErrTooManyRequests || status.Code(err) == codes.Unavailable
		if !temporary || ctx.Err() != nil {
			return err
		}
		pause(ctx, 100*time.Millisecond)
	}
}

// commit persists a transaction, and returns its revision.
func commit(ctx context.Context, c *clientv3.Client, ops ...clientv3.Op) (revision int64, err error) {
	err = persist(ctx, nil, func(ctx context.Context) error {
		response, err := c.Txn(ctx).Then(ops...).Commit()
		if err == nil {
			revision = response.Header.Revision
		}
		return err
	})
	return revision, err
}

// store writes the leases and the keys, one request at a time.
func (s state) store(ctx context.Context, c *clientv3.Client) error {
	for id := range int64(leases) {
		if err := persist(ctx, rpctypes.ErrLeaseExist, func(ctx context.Context) error {
			return errorOf(clientv3.RetryLeaseClient(c).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id + 1, TTL: 3600}))
		}); err != nil {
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
			if _, err := commit(ctx, c, puts...); err != nil {
				return err
			}
		}
	}
	if s.deleted {
		return errorOf(commit(ctx, c, clientv3.OpDelete(attackedStart, clientv3.WithPrefix())))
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
			// A member whose memory is full of keys refuses more until the deletion.
			_, err := commit(ctx, c, puts...)
			if err != nil && strings.Contains(err.Error(), "key is too long") {
				return nil
			}
			if err != nil && status.Code(err) != codes.ResourceExhausted {
				return err
			}
		}
		revision, err := commit(ctx, c, clientv3.OpDelete(prefix, clientv3.WithPrefix()))
		if err == nil && revision == 1 {
			return errors.New("the member stored no long key")
		}
		if err == nil && h.compacted {
			err = persist(ctx, rpctypes.ErrCompacted, func(ctx context.Context) error { return errorOf(c.Compact(ctx, revision)) })
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func errorOf[T any](_ T, err error) error { return err }
