package folkmoot

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	partitionsMax = 4096
	// claimBatch is the most partitions in one transaction. A store allows 128 operations by default.
	claimBatch = 64
	// restartDelay is the pause before the work of a partition starts again.
	restartDelay = time.Second
	// noMember stands for the owner of a free partition. No lease has this id.
	noMember = 0
)

// ShardsOption configures [Client.Shards]. [WithTTL] is the only one.
type ShardsOption interface {
	applyToShards(*shards)
}

func (o TTLOption) applyToShards(s *shards) { s.ttl = time.Duration(o) }

// Partition is an owned part of a group's work.
type Partition struct {
	*Fence
	// Index counts from 0.
	Index int
}

// Shards joins the group with this name, whose members share count partitions (1 to 4,096) evenly. It runs work in a
// goroutine for each partition that this member owns. It goes on through outages of any length, and returns after ctx and
// all work have ended. Its error is never nil.
//
// When a partition must move or is lost, its context is cancelled with the cause [ErrNotHeld] or [ErrSessionLost]. A
// move waits for the end of the work, which can still save its state with [Fence.Txn] and [context.WithoutCancel]. Work
// that returns by itself starts again after a second, and its error is logged.
//
// Shards fails with [ErrFailedPrecondition] if other members have another count.
func (c *Client) Shards(
	ctx context.Context, name string, count int, work func(context.Context, *Partition) error, options ...ShardsOption,
) error {
	if err := c.checkCall(ctx, name); err != nil {
		return err
	}
	if work == nil {
		return nilWork(name)
	}
	if count < 1 || count > partitionsMax {
		return store.Invalid("partitions must be between 1 and %d partitions=%d", partitionsMax, count)
	}

	s := &shards{client: c, name: name, count: strconv.Itoa(count), work: work}
	for index := range count {
		s.keys = append(s.keys, fmt.Sprintf("%s/partitions/%d", name, index))
		s.working = append(s.working, make(chan struct{}, 1))
	}
	for _, option := range options {
		if option != nil {
			option.applyToShards(s)
		}
	}

	if c.store.IsPassive() {
		return c.standBy(ctx, name)
	}

	err := c.persist(ctx, name, &s.acceptance, func() error { return s.serve(untraced(ctx)) })
	c.logEnd(ctx, name, err)
	s.leaving.Wait()
	return err
}

// shards is one member of a group, through all its sessions. A partition's key is created only while it is absent, which
// alone excludes two owners. Each member computes the same assignment from its view, so there is no coordinator.
type shards struct {
	client *Client
	name   string
	// count is the number of partitions, as each member states it in its key.
	count string
	keys  []string
	ttl   time.Duration
	work  func(context.Context, *Partition) error

	acceptance store.Acceptance

	// working is full for each partition whose work runs, also under a claim that is lost (G-3).
	working []chan struct{}
	// leaving counts the earlier sessions that wait for the end of their work.
	leaving sync.WaitGroup
}

// shardOwner holds the partitions of one session.
type shardOwner struct {
	*shards
	group   *group
	claims  map[int]*Fence
	workers sync.WaitGroup
	// fail ends the membership.
	fail context.CancelCauseFunc
}

// serve owns partitions in one session.
func (s *shards) serve(ctx context.Context) error {
	g, err := s.client.joinGroup(ctx, s.name, kindShards, s.count, s.ttl)
	if err != nil {
		return err
	}
	defer g.view.Close()
	s.acceptance.Record()

	claiming, cancel := store.Join(ctx, g.session.Context())
	defer cancel()
	claiming, fail := context.WithCancelCause(claiming)
	defer fail(nil)

	owner := &shardOwner{shards: s, group: g, claims: map[int]*Fence{}, fail: fail}
	for err == nil {
		var free change
		free, err = owner.rebalance(ctx)
		if len(free.then) > 0 {
			err = g.tryClaim(claiming, free)
		} else if err == nil {
			_, err = g.view.Next(claiming)
		}
	}

	// The session lasts as long as its work, but slow work does not delay the next session.
	for _, claim := range owner.claims {
		claim.end(err)
	}
	s.leaving.Go(func() {
		owner.workers.Wait()
		g.leave()
	})
	return err
}

// rebalance starts and stops work to match the view, and returns a transaction that claims free partitions.
func (o *shardOwner) rebalance(ctx context.Context) (change, error) {
	assignees, err := o.assignment()
	if err != nil {
		return change{}, err
	}

	var free change
	session := o.group.session
	for index, key := range o.keys {
		kv := o.group.view.Get(key)
		isAssigned := assignees[index] == int64(session.Lease())
		if err := o.follow(ctx, index, kv, isAssigned); err != nil {
			return change{}, err
		}
		if kv == nil && isAssigned && len(free.then) < claimBatch {
			free.when = append(free.when, absent(key))
			free.then = append(free.then, putLeased(session, key, session.Store().Process()))
		}
	}
	return free, nil
}

func (o *shardOwner) assignment() ([]int64, error) {
	members, err := o.group.members()
	if err != nil {
		return nil, err
	}

	// A job with the same name has members too, which would never claim their shares.
	var leases []int64
	for _, member := range members {
		if string(member.Value) == o.count {
			leases = append(leases, member.Lease)
		}
	}
	owners := make([]int64, len(o.keys))
	for index, key := range o.keys {
		owners[index] = o.group.view.Get(key).GetLease()
	}
	return assign(leases, owners), nil
}

// follow starts or stops the work of one partition, whose key is kv or absent.
func (o *shardOwner) follow(ctx context.Context, index int, kv *mvccpb.KeyValue, isAssigned bool) error {
	isOwn, err := o.group.owns(kv)
	if claim := o.claims[index]; claim != nil && (!isOwn || claim.created != kv.CreateRevision) {
		claim.end(claim.missingKey())
		delete(o.claims, index)
	}
	if !isOwn {
		return err
	}

	claim, isKnown := o.claims[index]
	if !isKnown {
		claim = newFence(o.group.session, kv, store.NotHeld)
		o.claims[index] = claim
	}
	if !isAssigned && claim.valid.Err() == nil {
		claim.end(store.Errorf(store.NotHeld, "partition is no longer assigned to this member index=%d", index))
	}
	if !isKnown {
		o.workers.Go(func() { o.own(ctx, &Partition{Fence: claim, Index: index}) })
	}
	return nil
}

// own runs the work of one claim, and releases it.
func (o *shardOwner) own(ctx context.Context, partition *Partition) {
	claim := partition.Fence
	defer claim.session.Hold("partition", o.name)()
	owning, cancel := store.Join(ctx, claim.valid)
	defer cancel()

	// After a loss or a move, the error only reports that the work was stopped.
	if err := o.runAlone(owning, partition); err != nil && ctx.Err() == nil && claim.Check() == nil {
		o.client.store.Logger().Error("work of a partition failed, will start again",
			"name", o.name, "index", partition.Index, "error", err)
	}
	_ = store.Sleep(owning, restartDelay)
	claim.end(claim.released())

	// A member that stops releases all partitions at once, with its lease.
	if ctx.Err() == nil {
		if _, err := claim.deleteKey(ctx); err != nil {
			o.fail(err)
		}
	}
}

// runAlone calls the work, once the earlier work for this partition has ended.
func (o *shardOwner) runAlone(ctx context.Context, partition *Partition) error {
	working := o.working[partition.Index]
	select {
	case working <- struct{}{}:
		defer func() { <-working }()
	case <-ctx.Done():
	}
	if err := cmp.Or(ctx.Err(), partition.Check()); err != nil {
		return err
	}
	return store.WithoutGoexit(func() error { return o.work(ctx, partition) })
}

// assign returns the member that should own each partition. members are leases, the oldest first. All SDKs must agree
// on the result.
//
// Owners keep partitions up to their share. The oldest members have the larger shares, so that a join raises no share
// and a departure lowers none (G-2).
func assign(members, owners []int64) []int64 {
	room := make(map[int64]int, len(members))
	for rank, member := range members {
		room[member] = len(owners) / len(members)
		if rank < len(owners)%len(members) {
			room[member]++
		}
	}

	assignees := make([]int64, len(owners))
	for index, owner := range owners {
		if room[owner] > 0 {
			room[owner]--
			assignees[index] = owner
		}
	}

	var vacancies []int64
	for _, member := range slices.Sorted(maps.Keys(room)) {
		vacancies = append(vacancies, slices.Repeat([]int64{member}, room[member])...)
	}
	for index, assignee := range assignees {
		if assignee == noMember && len(vacancies) > 0 {
			assignees[index] = vacancies[0]
			vacancies = vacancies[1:]
		}
	}
	return assignees
}
