package folkmoot

import (
	"context"
	"errors"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	// claimInterval is the longest wait after a claim. A compaction can hide a key that made it fail and is gone again.
	claimInterval = time.Second
	// shownCharsMax is the most characters that a message shows of the value of another member.
	shownCharsMax = 100
	// catchUpMax is the most changes between two decisions, so that a busy prefix cannot starve a member.
	catchUpMax = 10_000
)

// group is the membership of one session in a job or among the owners of partitions: the key NAME/members/LEASE, and a
// view of all keys below the name.
//
// A member claims keys with conditional transactions, but finds its claims only in the view. So a lost response or a
// delayed request needs no handling of its own.
type group struct {
	name    string
	session *store.Session
	view    *store.View

	// backoff and retries belong to the claims that the store rejects.
	backoff store.Backoff
	retries store.RetryLog
}

// joinGroup opens a session, and puts its key with value. The caller must close the view and the session.
func (c *Client) joinGroup(ctx context.Context, name string, kind recipeKind, value string, ttl time.Duration) (*group, error) {
	session, err := c.store.OpenSession(ctx, store.SessionOptions{TTL: ttl, Internal: true})
	if err != nil {
		return nil, err
	}
	recordGroup(ctx, session, name, kind)

	g := &group{name: name, session: session}
	if err = g.putMember(ctx, kind, value); err == nil {
		g.view, err = c.store.OpenView(ctx, store.Prefix(name+"/"), nil)
	}
	if err != nil {
		closeBriefly(ctx, session)
		return nil, err
	}
	return g, nil
}

func (g *group) membersPrefix() string {
	return g.name + "/members/"
}

func (g *group) memberKey() string {
	return sessionKey(g.name+"/members", g.session)
}

func (g *group) putMember(ctx context.Context, kind recipeKind, value string) error {
	for {
		txn := when().do(putLeased(g.session, g.memberKey(), value))
		// The replicas of a job may differ in their schedules (J-7).
		if kind == kindShards {
			stillAgreed, err := g.agreeOnCount(ctx, value)
			if err != nil {
				return err
			}
			txn.when = append(txn.when, stillAgreed)
		}

		if response, err := txn.commit(ctx, g.session); err != nil || response.Succeeded {
			return err
		}
	}
}

// agreeOnCount fails if a member states another number of partitions (G-4). The condition excludes that such a member
// joins after the read.
func (g *group) agreeOnCount(ctx context.Context, count string) (stillAgreed clientv3.Cmp, err error) {
	others, _, err := g.session.Store().List(ctx, store.Prefix(g.membersPrefix()), nil)
	if err != nil {
		return stillAgreed, err
	}
	for _, other := range others {
		if string(other.Value) != count {
			const text = "number of partitions differs from that of other clients, stop them first or choose another name"
			return stillAgreed, store.Errorf(store.FailedPrecondition,
				"%s name=%q own=%s theirs=%.*q", text, g.name, count, shownCharsMax, other.Value)
		}
	}

	if len(others) == 0 {
		return absent(g.membersPrefix()).WithPrefix(), nil
	}
	return clientv3.Compare(clientv3.Value(g.membersPrefix()), "=", count).WithPrefix(), nil
}

// members applies the changes that have arrived, and returns all members, the oldest first. It fails unless this session
// is one of them.
func (g *group) members() ([]*mvccpb.KeyValue, error) {
	for range catchUpMax {
		_, hasChanged, err := g.view.Poll()
		if err != nil {
			return nil, err
		}
		if !hasChanged {
			break
		}
	}
	if err := g.session.Check(); err != nil {
		return nil, err
	}
	if !isLeasedBy(g.session, g.view.Get(g.memberKey())) {
		return nil, store.Errorf(store.NotHeld, "key of this member was deleted key=%q", g.memberKey())
	}

	members := slices.DeleteFunc(g.view.Below(g.membersPrefix()), func(kv *mvccpb.KeyValue) bool { return kv.Lease == 0 })
	slices.SortStableFunc(members, byCreation)
	return members, nil
}

// owns reports whether a claim, which may be nil, belongs to this member. It fails for one that would never be free.
func (g *group) owns(claim *mvccpb.KeyValue) (bool, error) {
	if claim != nil && claim.Lease == 0 {
		return false, blockedBy(claim)
	}
	return isLeasedBy(g.session, claim), nil
}

// tryClaim sends a claim, and waits for a change: its own, or the one that made it fail.
func (g *group) tryClaim(ctx context.Context, claim change) error {
	_, err := claim.commit(ctx, g.session)
	// Neither a full store nor a refusal may cost the claims that are held.
	if isFull(err) || store.IsRefusal(err) {
		g.retries.Failed(g.session.Store().Logger(), g.name, "tick or partition was not claimed", err)
		return g.awaitChange(ctx, g.backoff.NextAfter(err))
	}
	if err != nil {
		return err
	}

	g.backoff.Reset()
	g.retries.Succeeded()
	return g.awaitChange(ctx, claimInterval)
}

// awaitChange returns after a change in the view, or after limit.
func (g *group) awaitChange(ctx context.Context, limit time.Duration) error {
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	_, err := g.view.Next(limited)
	if ctx.Err() == nil && errors.Is(err, context.DeadlineExceeded) {
		return nil
	}
	return err
}

// leave ends all claims at once. It waits briefly also for a cancelled call, whose program often exits next.
func (g *group) leave() {
	closeBriefly(context.Background(), g.session)
}

func isFull(err error) bool {
	return errors.Is(err, store.ResourceExhausted) && store.IsOutage(err)
}
