package folkmoot

import (
	"context"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// orphanTime is the time for which a request without a response may still arrive. It is longer than the kernel
// retransmits the data of a closed socket (M-4).
const orphanTime = 5 * time.Minute

// withdraw deletes the key that a request without a response may have created, or may yet create.
func (q *queue) withdraw(ctx context.Context, ticket *ticket) {
	if q.private != nil {
		// The revocation of the lease deletes the key, and makes a delayed request fail.
		return
	}

	ticket.giveUp()
	cleanUp(ctx, q.session.Store(), func(ctx context.Context) {
		defer ticket.discard()
		defer q.watchForOrphans()
		if response, err := when().do(clientv3.OpGet(q.key())).commit(ctx, q.session); err == nil {
			// The orphan cleanup repeats a deletion that has failed.
			_, _ = q.deleteIfOwn(ctx, firstKeyAt(response, 0))
		}
	})
}

// deleteIfOwn compares the create revision, so that a delayed deletion cannot remove the key of a later call.
func (q *queue) deleteIfOwn(ctx context.Context, kv *mvccpb.KeyValue) (wasDeleted bool, err error) {
	if !isLeasedBy(q.session, kv) {
		return false, nil
	}
	response, err := when(createdAt(q.key(), kv.CreateRevision)).do(clientv3.OpDelete(q.key())).commit(ctx, q.session)
	return err == nil && response.Succeeded, err
}

// watchForOrphans deletes the keys that delayed requests create from now on. Each would block the queue.
func (q *queue) watchForOrphans() {
	if q.private != nil || !q.gates.extendOrphanCleanup(q.name) {
		return
	}

	q.session.Store().Go(func(context.Context) {
		var backoff store.Backoff
		for q.session.Check() == nil {
			left := q.gates.orphanCleanupLeft(q.name)
			if left <= 0 {
				return
			}

			// Each error is retried, because even a missing permission may be temporary.
			ctx, cancel := context.WithTimeout(q.session.Context(), left)
			err := q.deleteOrphans(ctx)
			q.session.Store().Logger().Debug("orphan cleanup was interrupted", "name", q.name, "error", err)
			_ = backoff.Wait(ctx)
			cancel()
		}
	})
}

func (q *queue) deleteOrphans(ctx context.Context) error {
	view, err := q.session.Store().OpenView(ctx, store.Key(q.key()), nil)
	if err != nil {
		return err
	}
	defer view.Close()

	for {
		if kv := view.Get(q.key()); kv != nil {
			if err := q.deleteOrphan(ctx, kv); err != nil {
				return err
			}
		}
		if _, err := view.Next(ctx); err != nil {
			return err
		}
	}
}

// deleteOrphan waits at the gate, because a goroutine that is in the queue adopts the key as its own.
func (q *queue) deleteOrphan(ctx context.Context, kv *mvccpb.KeyValue) error {
	const isContender = false
	ticket, _ := q.gates.draw(q.name, isContender)
	defer ticket.discard()
	if err := ticket.enter(ctx, q.session); err != nil {
		return err
	}

	// The gate stays shut until the store responds. Otherwise the deletion could hit a key that was adopted since.
	wasDeleted, err := q.deleteIfOwn(q.session.Context(), kv)
	if wasDeleted {
		q.session.Store().Logger().Warn("deleted a queue key that a delayed request had put", "name", q.name)
	}
	return err
}

// extendOrphanCleanup reports whether the caller must start the cleanup of a queue.
func (g *gates) extendOrphanCleanup(name string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.orphansUntil == nil {
		g.orphansUntil = map[string]time.Time{}
	}

	_, isRunning := g.orphansUntil[name]
	g.orphansUntil[name] = time.Now().Add(orphanTime)
	return !isRunning
}

// orphanCleanupLeft returns the remaining time of a cleanup, and forgets one that has none.
func (g *gates) orphanCleanupLeft(name string) time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	left := time.Until(g.orphansUntil[name])
	if left <= 0 {
		delete(g.orphansUntil, name)
	}
	return left
}
