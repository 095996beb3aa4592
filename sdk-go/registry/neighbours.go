package registry

import (
	"context"
	"slices"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// neighbours follows the registrations of the other services in a namespace, which may take an expired instance's
// address. A reader of one service has it only while it keeps expired instances. It follows neighbours.rs of the
// Rust SDK.
type neighbours struct {
	// While news is full, the watch waits.
	news chan neighbourNews
	stop context.CancelFunc
}

// neighbourNews has records of other services, or the reason why they can't be read.
type neighbourNews struct {
	records []*store.KeyValue
	err     error
}

// followNeighbours starts after a revision, or for 0 with all records. It calls wake for each news.
func (r Registry) followNeighbours(ctx context.Context, service string, revision int64, wake func()) *neighbours {
	ctx, stop := context.WithCancel(ctx)
	n := &neighbours{make(chan neighbourNews, 1), stop}
	send := func(news neighbourNews) {
		select {
		case n.news <- news:
			wake()
		case <-ctx.Done():
		}
	}
	isOwn := func(kv *store.KeyValue) bool {
		name, _, ok := r.layout.names(string(kv.Key))
		return !ok || name == service
	}

	r.store.Go(func(storeCtx context.Context) {
		defer context.AfterFunc(storeCtx, stop)()
		var backoff store.Backoff
		for {
			err := r.readRegistrations(ctx, revision, func(records []*store.KeyValue) {
				send(neighbourNews{records: slices.DeleteFunc(records, isOwn)})
			})
			code := store.CodeOf(err)
			if ctx.Err() != nil || code == store.Closed {
				return
			}
			if code != store.Compacted && code != store.ClusterReset && !store.IsTransient(err) {
				send(neighbourNews{err: err})
				return
			}

			revision = 0
			_ = store.Sleep(ctx, backoff.NextAfter(err))
		}
	})
	return n
}

// readRegistrations passes the records that are put after a revision to visit, until an error. For 0, it begins with all.
func (r Registry) readRegistrations(ctx context.Context, revision int64, visit func([]*store.KeyValue)) error {
	keys := r.layout.allKeys()
	if revision == 0 {
		selection := r.layout.selection()
		selection.Whole = true
		records, current, err := r.store.List(ctx, keys, selection)
		if err != nil {
			return err
		}
		visit(records)
		revision = current
	}

	watch, err := r.store.Watch(ctx, keys, store.WatchOptions{From: revision + 1, NoDelete: true, FollowsRead: true})
	if err != nil {
		return err
	}
	defer watch.Close()
	for {
		batch, err := watch.Next(ctx)
		if err != nil {
			return err
		}
		var records []*store.KeyValue
		for _, event := range batch.Events {
			records = append(records, event.Kv)
		}
		visit(records)
	}
}
