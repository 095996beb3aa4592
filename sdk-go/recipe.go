package folkmoot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode/utf8"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.opentelemetry.io/otel/trace"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const nameBytesMax = 1024

// The parts in this file serve locks, elections, jobs and groups alike.

// withdrawalMax is the time for which a call that has failed waits for the deletion of its key (M-4).
const withdrawalMax = 500 * time.Millisecond

// checkCall rejects the arguments with which no recipe can run.
func (c *Client) checkCall(ctx context.Context, name string) error {
	switch {
	case c == nil || c.store == nil:
		return store.ErrNoClient
	case ctx == nil:
		return store.ErrNoContext
	case name == "" || strings.HasSuffix(name, "/"):
		return store.Invalid("name must not be empty or end with a slash name=%q", name)
	case len(name) > nameBytesMax:
		return store.Invalid("name is too long, shorten or hash it bytes=%d limit=%d", len(name), nameBytesMax)
	case !utf8.ValidString(name):
		return store.Invalid("name must be valid UTF-8 name=%q", name)
	}
	return nil
}

func nilWork(name string) error {
	return store.Invalid("work is nil, pass a function name=%q", name)
}

// persist repeats attempt after each loss and each outage, until ctx ends or the client is closed (C-14).
func (c *Client) persist(ctx context.Context, name string, acceptance *store.Acceptance, attempt func() error) error {
	var backoff store.Backoff
	var retries store.RetryLog
	for {
		started := time.Now()
		err := attempt()
		if err == nil {
			acceptance.Record()
		}
		if !acceptance.Outlasts(err) {
			return err
		}
		if ctx.Err() != nil {
			return store.ContextError(ctx)
		}

		if time.Since(started) >= stableAfter {
			backoff.Reset()
			retries.Succeeded()
		}
		retries.Failed(c.store.Logger(), name, "wait was interrupted", err)
		if err := c.pause(ctx, backoff.NextAfter(err)); err != nil {
			return err
		}
	}
}

// pause sleeps, unless ctx ends or the client is closed.
func (c *Client) pause(ctx context.Context, length time.Duration) error {
	ctx, cancel := store.Join(ctx, c.store.Context())
	defer cancel()
	return store.Sleep(ctx, length)
}

// standBy is the part of a passive process in a recipe: it waits like a replica that never gets its turn (C-24).
func (c *Client) standBy(ctx context.Context, name string) error {
	c.store.Logger().Warn("FOLKMOOT_PASSIVE is set, so this process leaves the work to others", "name", name)
	ctx, cancel := store.Join(ctx, c.store.Context())
	defer cancel()
	<-ctx.Done()
	return store.ContextError(ctx)
}

// logEnd logs the error that ends a long-running recipe, because its goroutine often has no reader for it (C-14).
func (c *Client) logEnd(ctx context.Context, name string, err error) {
	if code := store.CodeOf(err); ctx.Err() == nil && code != store.Closed && code != store.InvalidArgument {
		c.store.Logger().Error("recipe has ended, fix the cause and start it again", "name", name, "error", err)
	}
}

// cleanUp runs task in the background, and waits briefly for it. A cancelled call does not wait (M-4).
func cleanUp(ctx context.Context, connection *store.Store, task func(context.Context)) {
	done := make(chan struct{})
	isStarted := connection.Cleanup(func(ctx context.Context) {
		defer close(done)
		task(ctx)
	})
	if !isStarted || errors.Is(ctx.Err(), context.Canceled) {
		return
	}

	select {
	case <-done:
	case <-time.After(withdrawalMax):
	}
}

// closeBriefly revokes a session's lease as in cleanUp.
func closeBriefly(ctx context.Context, session *store.Session) {
	cleanUp(ctx, session.Store(), func(ctx context.Context) { _ = session.Close(ctx) })
}

// outlasting returns a context with the values and the cause of ctx, which ends a given time later.
func outlasting(ctx context.Context, extra time.Duration) (context.Context, context.CancelFunc) {
	if extra == 0 {
		return context.WithCancel(ctx)
	}

	later, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		_ = store.Sleep(later, extra)
		cancel(context.Cause(ctx))
	})
	return later, func() {
		stop()
		cancel(nil)
	}
}

// untraced keeps the requests of a loop out of the caller's trace, because the loop outlives its span (C-16).
func untraced(ctx context.Context) context.Context {
	return trace.ContextWithSpanContext(ctx, trace.SpanContext{})
}

// change is a transaction whose conditions make it safe to apply twice (C-4).
type change struct {
	when   []clientv3.Cmp
	then   []clientv3.Op
	orElse []clientv3.Op
}

func when(conditions ...clientv3.Cmp) change {
	return change{when: conditions}
}

func (c change) do(operations ...clientv3.Op) change {
	c.then = append(c.then, operations...)
	return c
}

func (c change) otherwise(operations ...clientv3.Op) change {
	c.orElse = append(c.orElse, operations...)
	return c
}

// commit repeats the transaction until the store responds, or ctx or the session ends.
func (c change) commit(ctx context.Context, session *store.Session) (*clientv3.TxnResponse, error) {
	response, err := session.Do(ctx, clientv3.OpTxn(c.when, c.then, c.orElse))
	return response.Txn(), err
}

// commitAs is like commit, for the owner of a key. The store has accepted it, so a refusal is an outage (C-17).
func (c change) commitAs(ctx context.Context, owner *Fence) (*clientv3.TxnResponse, error) {
	response, err := owner.session.DoThroughRefusals(ctx, owner.key, clientv3.OpTxn(c.when, c.then, c.orElse))
	return response.Txn(), err
}

// commitInTime gives up after the request timeout.
func (c change) commitInTime(ctx context.Context, session *store.Session) (*clientv3.TxnResponse, error) {
	response, err := session.Store().Do(store.Idempotent(ctx), clientv3.OpTxn(c.when, c.then, c.orElse))
	if err != nil {
		return nil, session.OrLost(err)
	}
	return response.Txn(), nil
}

func absent(key string) clientv3.Cmp {
	return createdAt(key, 0)
}

func createdAt(key string, revision int64) clientv3.Cmp {
	return clientv3.Compare(clientv3.CreateRevision(key), "=", revision)
}

func modifiedAt(key string, revision int64) clientv3.Cmp {
	return clientv3.Compare(clientv3.ModRevision(key), "=", revision)
}

func putLeased(session *store.Session, key, value string) clientv3.Op {
	return clientv3.OpPut(key, value, clientv3.WithLease(session.Lease()))
}

func isLeasedBy(session *store.Session, kv *mvccpb.KeyValue) bool {
	return kv.GetLease() == int64(session.Lease())
}

// sessionKey returns the key of a session in a queue or group, as etcd's clients name it (M-2).
func sessionKey(folder string, session *store.Session) string {
	return fmt.Sprintf("%s/%x", folder, uint64(session.Lease()))
}

// rangeAt returns the response to one read of a transaction, or nil.
func rangeAt(response *clientv3.TxnResponse, index int) *etcdserverpb.RangeResponse {
	if index >= len(response.Responses) {
		return nil
	}
	return response.Responses[index].GetResponseRange()
}

// firstKeyAt returns the first key that one read of a transaction has found, or nil.
func firstKeyAt(response *clientv3.TxnResponse, index int) *mvccpb.KeyValue {
	if kvs := rangeAt(response, index).GetKvs(); len(kvs) > 0 {
		return kvs[0]
	}
	return nil
}

func byCreation(a, b *mvccpb.KeyValue) int {
	return cmp.Compare(a.CreateRevision, b.CreateRevision)
}

// awaitDeletion returns when a key was deleted after a revision, or a compaction may have hidden that.
func awaitDeletion(ctx context.Context, session *store.Session, key string, after int64) error {
	watch, err := session.Store().Watch(ctx, store.Key(key), store.WatchOptions{From: after + 1, NoPut: true, FollowsRead: true})
	if err != nil {
		return session.OrLost(err)
	}
	defer watch.Close()

	for {
		batch, err := watch.Next(ctx)
		if len(batch.Events) > 0 || errors.Is(err, store.Compacted) {
			return nil
		}
		if err != nil {
			return session.OrLost(err)
		}
	}
}

// blockedBy returns the error for a key that would never expire (M-5).
func blockedBy(kv *mvccpb.KeyValue) error {
	return store.Errorf(store.Conflict,
		"a key without a lease blocks the queue, delete it or choose another name key=%q", kv.Key)
}
