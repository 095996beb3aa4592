package folkmoot

import (
	"context"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// Leader is the candidate with the oldest key.
type Leader struct {
	Key string
	// Value is the value that the leader has published.
	Value string
	// Token is the revision of its fencing token.
	Token int64
	// Revision is the revision at which it published the value.
	Revision int64
}

// leaderAmong returns the zero Leader if there is no candidate.
func leaderAmong(candidates []*mvccpb.KeyValue) Leader {
	if len(candidates) == 0 {
		return Leader{}
	}
	kv := slices.MinFunc(candidates, byCreation)
	return Leader{Key: string(kv.Key), Value: string(kv.Value), Token: kv.CreateRevision, Revision: kv.ModRevision}
}

// Leader returns the leader of the election with this name, or nil. The read is linearizable.
func (c *Client) Leader(ctx context.Context, name string) (*Leader, error) {
	if err := c.checkCall(ctx, name); err != nil {
		return nil, err
	}
	response, err := c.store.Do(ctx, oldestKey(name))
	if err != nil || len(response.Get().Kvs) == 0 {
		return nil, err
	}
	return new(leaderAmong(response.Get().Kvs)), nil
}

// LeaderEventKind is the kind of a [LeaderEvent].
type LeaderEventKind string

const (
	// LeaderElected means that there is a new leader.
	LeaderElected LeaderEventKind = "elected"
	// LeaderUpdated means that the leader has proclaimed a value.
	LeaderUpdated LeaderEventKind = "updated"
	// LeaderVacant means that there is no leader.
	LeaderVacant LeaderEventKind = "vacant"
)

// LeaderEvent is a change in an election.
type LeaderEvent struct {
	Kind LeaderEventKind
	// Leader is zero for [LeaderVacant].
	Leader Leader
}

// Observer follows the leader of an election. Only one goroutine at a time may call Next.
type Observer struct {
	view *store.View
	// last is nil before the first event.
	last *Leader
}

// Observe follows an election without becoming a candidate. ctx limits only the first read. The caller must call
// [Observer.Close].
func (c *Client) Observe(ctx context.Context, name string) (*Observer, error) {
	if err := c.checkCall(ctx, name); err != nil {
		return nil, err
	}
	view, err := c.store.OpenView(ctx, store.Prefix(name+"/"), nil)
	if err != nil {
		return nil, err
	}
	return &Observer{view: view}, nil
}

// Next returns the present state first, and then waits for each change. After an outage it may skip states, but never
// the last one. No event is lost when ctx ends.
func (o *Observer) Next(ctx context.Context) (LeaderEvent, error) {
	if o == nil || o.view == nil {
		return LeaderEvent{}, errNoObserver
	}
	if ctx == nil {
		return LeaderEvent{}, store.ErrNoContext
	}

	leader := leaderAmong(o.view.Values())
	for o.last != nil && *o.last == leader {
		if _, err := o.view.Next(ctx); err != nil {
			return LeaderEvent{}, err
		}
		leader = leaderAmong(o.view.Values())
	}

	kind := LeaderElected
	if leader == (Leader{}) {
		kind = LeaderVacant
	} else if o.last != nil && o.last.Key == leader.Key && o.last.Token == leader.Token {
		kind = LeaderUpdated
	}
	o.last = &leader
	return LeaderEvent{Kind: kind, Leader: leader}, nil
}

// Close ends the observer's watch.
func (o *Observer) Close() {
	if o != nil && o.view != nil {
		o.view.Close()
	}
}
