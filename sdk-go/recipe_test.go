package folkmoot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/folkmoottest"
	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// recipePatience bounds each test of a recipe.
const recipePatience = time.Minute

var errWorkBroke = errors.New("the work broke")

// recipeTest is a store with one client.
type recipeTest struct {
	testing.TB
	*Client
	ctx    context.Context
	member *folkmoottest.Store
}

func newRecipeTest(t testing.TB) *recipeTest {
	ctx, cancel := context.WithTimeout(t.Context(), recipePatience)
	t.Cleanup(cancel)
	r := &recipeTest{TB: t, ctx: ctx, member: folkmoottest.New(t)}
	r.Client = r.connect()
	return r
}

func (r *recipeTest) connect() *Client {
	client, err := Connect(r.ctx, WithEndpoints(r.member.Endpoint()), WithLogger(slog.New(slog.DiscardHandler)))
	r.expect(err, nil)
	r.Cleanup(func() { _ = client.Close() })
	return client
}

func (r *recipeTest) expect(err, wanted error) {
	r.Helper()
	if !errors.Is(err, wanted) {
		r.Fatalf("got the error %v, want %v", err, wanted)
	}
}

func (r *recipeTest) session() *Session {
	session, err := r.NewSession(r.ctx)
	r.expect(err, nil)
	return session
}

func (r *recipeTest) apply(operation clientv3.Op) {
	r.Helper()
	_, err := r.KV().Do(r.ctx, operation)
	r.expect(err, nil)
}

// until polls for a state that has no event.
func (r *recipeTest) until(goal string, isReached func() bool) {
	r.Helper()
	for !isReached() {
		if store.Sleep(r.ctx, 20*time.Millisecond) != nil {
			r.Fatalf("timed out while waiting for %s", goal)
		}
	}
}

func (r *recipeTest) awaitKeys(prefix string, count int) (kvs []*mvccpb.KeyValue) {
	r.Helper()
	r.until(fmt.Sprint(count, " keys at ", prefix), func() bool {
		var err error
		kvs, _, err = r.store.List(r.ctx, store.Prefix(prefix), nil)
		return err == nil && len(kvs) == count
	})
	return kvs
}

// start runs a recipe until stop is called, which returns its error.
func (r *recipeTest) start(recipe func(context.Context) error) (stop func() error) {
	ctx, cancel := context.WithCancel(r.ctx)
	ended := make(chan error, 1)
	go func() { ended <- recipe(ctx) }()
	stop = sync.OnceValue(func() error {
		cancel()
		return <-ended
	})
	r.Cleanup(func() { _ = stop() })
	return stop
}

// command runs the command line, and returns its output. Some commands report findings by their status.
func (r *recipeTest) command(arguments ...string) string {
	command := exec.CommandContext(r.ctx, cmp.Or(os.Getenv("FOLKMOOT_BINARY"), "folkmoot"), arguments...)
	command.Env = append(os.Environ(), "FOLKMOOT_ENDPOINTS="+r.member.Endpoint())
	output, _ := command.CombinedOutput()
	return string(output)
}

func (r *recipeTest) awaitOutput(text string, arguments ...string) {
	r.Helper()
	r.until(fmt.Sprint(text, " in ", arguments), func() bool {
		output := r.command(arguments...)
		r.Log(output)
		return strings.Contains(output, text)
	})
}

func nextOf[T any](r *recipeTest, events <-chan T) (event T) {
	r.Helper()
	select {
	case event = <-events:
	case <-r.ctx.Done():
		r.Fatal("timed out while waiting for an event")
	}
	return event
}

// scopedRecipes adapt each recipe that runs work to one signature.
var scopedRecipes = map[string]func(context.Context, *Client, func(context.Context, *Fence) error) error{
	"lock": func(ctx context.Context, c *Client, work func(context.Context, *Fence) error) error {
		return c.WithLock(ctx, "r", func(ctx context.Context, it *Guard) error { return work(ctx, it.Fence) })
	},
	"election": func(ctx context.Context, c *Client, work func(context.Context, *Fence) error) error {
		return c.Lead(ctx, "r", func(ctx context.Context, it *Leadership) error { return work(ctx, it.Fence) })
	},
	"job": func(ctx context.Context, c *Client, work func(context.Context, *Fence) error) error {
		return c.Every(ctx, "r", "10ms", func(ctx context.Context, it *Tick) error { return work(ctx, it.Fence) })
	},
	"shards": func(ctx context.Context, c *Client, work func(context.Context, *Fence) error) error {
		return c.Shards(ctx, "r", 1, func(ctx context.Context, it *Partition) error { return work(ctx, it.Fence) })
	},
}

func TestM8_S9_C14_ALossCancelsTheWorkWithItsCause(t *testing.T) {
	for kind, recipe := range scopedRecipes {
		for _, cause := range []store.Code{recipeKind(kind).lossCode(), store.SessionLost, store.Closed} {
			t.Run(kind+"/"+string(cause), func(t *testing.T) {
				r := newRecipeTest(t)
				fences := make(chan *Fence, 2)
				causes := make(chan error, 2)
				ended := make(chan error, 1)
				r.start(func(ctx context.Context) error {
					ended <- recipe(ctx, r.Client, func(ctx context.Context, fence *Fence) error {
						fences <- fence
						<-ctx.Done()
						causes <- context.Cause(ctx)
						return nil
					})
					return nil
				})

				first := nextOf(r, fences)
				r.expect(first.Put(r.ctx, "data", "early"), nil)
				r.awaitOutput(strings.Replace(kind, "shards", "partition", 1), "locks")
				switch cause {
				case store.SessionLost:
					first.session.Lose(store.Expired)
				case store.Closed:
					r.expect(r.Close(), nil)
				default:
					r.apply(clientv3.OpDelete(first.key))
				}
				r.expect(nextOf(r, causes), cause)

				if kind == "lock" || cause == store.Closed {
					r.expect(nextOf(r, ended), cause)
				} else if second := nextOf(r, fences); second.created <= first.created {
					t.Errorf("token %v follows %v", second.Token(), first.Token())
				}
				if first.Put(r.ctx, "data", "late") == nil {
					t.Error("a former holder has written")
				}
			})
		}
	}
}

func TestC8_RecipesRejectBadArgumentsWithoutAWrite(t *testing.T) {
	r := newRecipeTest(t)
	var noContext context.Context
	for _, recipe := range scopedRecipes {
		r.expect(recipe(noContext, r.Client, nil), ErrInvalidArgument)
		r.expect(recipe(r.ctx, nil, nil), store.ErrNoClient)
		r.expect(recipe(r.ctx, new(Client), nil), store.ErrNoClient)
	}

	locked := func(context.Context, *Guard) error { return nil }
	tick := func(context.Context, *Tick) error { return nil }
	own := func(context.Context, *Partition) error { return nil }
	for index, err := range []error{
		r.WithLock(r.ctx, "r", nil),
		r.WithLock(r.ctx, "r\xff", locked),
		r.WithLock(r.ctx, "r", locked, nil, MutexOption(nil), WithLockDelay(-1)),
		r.WithLock(r.ctx, "r", locked, WithWaitTimeout(0)),
		r.WithLock(r.ctx, "r", locked, WithTTL(time.Second)),
		new(Mutex).Run(r.ctx, locked),
		r.Lead(r.ctx, "r", nil),
		r.Every(r.ctx, "r", "1s", nil),
		r.Every(r.ctx, "r", "1s", tick, nil, WithTimeLimit(0)),
		r.Every(r.ctx, "r", "1s", tick, WithGrace(-1)),
		r.Every(r.ctx, "r", "1s", tick, WithMissedTicks(MissedSkip+1)),
		r.Shards(r.ctx, "r", 1, nil),
		r.Shards(r.ctx, "r", 0, own),
		r.Shards(r.ctx, "r", partitionsMax+1, own),
		r.Shards(r.ctx, "r", 1, own, nil, WithTTL(-1)),
	} {
		if !errors.Is(err, ErrInvalidArgument) {
			t.Errorf("call %d: %v", index, err)
		}
	}
	r.awaitKeys("", 0)
}
