package folkmoot

import (
	"context"
	"errors"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

func TestM1_M4_GoroutinesExcludeEachOtherWhileWaitsTimeOut(t *testing.T) {
	r := newRecipeTest(t)
	sessions := []*Session{r.session(), r.session()}
	var holders atomic.Int32
	var goroutines sync.WaitGroup
	for seed := range 6 {
		dice := rand.New(rand.NewPCG(uint64(seed), 0))
		goroutines.Go(func() {
			for round := range 30 {
				timeout := time.Microsecond << dice.IntN(15)
				if round%3 == 0 {
					timeout = recipePatience
				}
				mutex := sessions[seed%2].Mutex("m", WithWaitTimeout(timeout), WithOwner(strconv.Itoa(round)))
				err := mutex.Run(r.ctx, func(ctx context.Context, guard *Guard) error {
					defer holders.Add(-1)
					if holders.Add(1) > 1 {
						return errors.New("two holders")
					}
					return guard.Put(ctx, "data", "")
				})
				if err != nil && (timeout == recipePatience || !errors.Is(err, ErrDeadlineExceeded)) {
					t.Error(err)
				}
			}
		})
	}
	goroutines.Wait()
	r.awaitKeys("m/", 0)
}

func TestM4_ARequestThatArrivesAfterItsCallLeavesNoKey(t *testing.T) {
	r := newRecipeTest(t)
	session := r.session()
	r.member.Pause()
	_, err := session.Mutex("m", WithWaitTimeout(time.Second)).Lock(r.ctx)
	r.member.Resume()
	r.expect(err, context.DeadlineExceeded)
	_, err = session.Mutex("m").Contenders(r.ctx)
	r.expect(err, nil)

	r.apply(putLeased(session.lease, sessionKey("m", session.lease), "delayed"))
	r.awaitKeys("m/", 0)
	r.expect(session.Check(), nil)
}

func TestM6_APanicAndACancelledUnlockRelease(t *testing.T) {
	r := newRecipeTest(t)
	mutex := r.session().Mutex("m")
	func() {
		defer func() { _ = recover() }()
		_ = mutex.Run(r.ctx, func(context.Context, *Guard) error { panic(errWorkBroke) })
	}()
	first, err := mutex.TryLock(r.ctx)
	r.expect(err, nil)

	ended, cancel := context.WithCancel(r.ctx)
	cancel()
	_, err = first.Unlock(ended)
	r.expect(err, context.Canceled)
	second, err := mutex.TryLock(r.ctx)
	r.expect(err, nil)

	_, err = first.Unlock(r.ctx)
	r.expect(err, nil)
	r.expect(second.Put(r.ctx, "data", ""), nil)
}

func TestS9_AFencedTransactionKeepsTheCallersConditions(t *testing.T) {
	r := newRecipeTest(t)
	guard, err := r.Lock(r.ctx, "m")
	r.expect(err, nil)
	create := guard.Txn(r.ctx).If(absent("data")).Then(clientv3.OpPut("data", "")).Else(clientv3.OpPut("else", ""))
	for _, isFirst := range []bool{true, false} {
		response, err := create.Commit()
		r.expect(err, nil)
		if response.Succeeded != isFirst || response.Responses[0].GetResponsePut() == nil {
			t.Errorf("first=%v: %v", isFirst, response)
		}
	}

	r.apply(clientv3.OpDelete(guard.key))
	_, err = create.Commit()
	r.expect(err, ErrNotHeld)
	if version := r.awaitKeys("else", 1)[0].Version; version != 1 {
		t.Errorf("the second branch ran %d times", version)
	}
}

func TestM13_ASeriesReusesALeaseUnlessItsIdWasRead(t *testing.T) {
	r := newRecipeTest(t)
	lockOnce := func(readsToken bool) (session *store.Session) {
		r.expect(r.WithLock(r.ctx, "m", func(_ context.Context, guard *Guard) error {
			if readsToken {
				guard.Token()
			}
			session = guard.session
			return nil
		}), nil)
		return session
	}

	r.until("a reused lease", func() bool { return lockOnce(false) == lockOnce(true) })
	exposed := lockOnce(true)
	spare := lockOnce(false)
	if exposed == spare {
		t.Error("a lease was reused after its id was read")
	}
	r.awaitOutput("no lease found", "lease", "list")
}

func TestM15_ALongWaitIsRecordedUntilItEnds(t *testing.T) {
	t.Parallel()
	r := newRecipeTest(t)
	_, err := r.Lock(r.ctx, "m")
	r.expect(err, nil)
	mutex := r.session().Mutex("m")
	stop := r.start(func(ctx context.Context) error {
		_, err := mutex.Lock(ctx)
		return err
	})

	r.awaitKeys(".folkmoot/recipes/m/lock", 1)
	r.expect(stop(), context.Canceled)
	r.awaitKeys(".folkmoot/", 0)
}

func TestE8_OnlyAnErrorWithoutAnOutageEndsALeader(t *testing.T) {
	r := newRecipeTest(t)
	runs := 0
	var token int64
	err := r.Lead(r.ctx, "e", func(ctx context.Context, leadership *Leadership) error {
		runs++
		token = leadership.created
		if runs == 1 {
			r.member.Stop()
			r.expect(leadership.WaitSuspended(ctx), nil)
			r.member.Start()
		}
		return errWorkBroke
	})
	r.expect(err, errWorkBroke)
	if runs < 2 {
		t.Error("a failure during an outage has ended the leader")
	}

	record, err := r.store.Watch(r.ctx, store.Key(".folkmoot/recipes/e/election"), store.WatchOptions{From: token, NoDelete: true})
	r.expect(err, nil)
	defer record.Close()
	r.until("the reason in the record", func() bool {
		batch, err := record.Next(r.ctx)
		return err == nil && string(batch.Events[len(batch.Events)-1].Kv.Value) == workFailed+"\n"+r.store.Process()
	})
}

func TestM4_CloseRemovesAWaiterThatIsStillJoining(t *testing.T) {
	r := newRecipeTest(t)
	_, err := r.Lock(r.ctx, "r")
	r.expect(err, nil)

	const rounds = 40
	for round := range rounds {
		client := r.connect()
		session, err := client.NewSession(r.ctx)
		r.expect(err, nil)
		ended := make(chan error, 1)
		go func() {
			_, err := session.Mutex("r").Lock(r.ctx)
			ended <- err
		}()

		// The pause moves the close across the first request of the call.
		time.Sleep(time.Duration(round*round) * time.Microsecond)
		r.expect(client.Close(), nil)
		r.expect(nextOf(r, ended), ErrClosed)
	}

	left, err := r.KV().Get(r.ctx, "r/", clientv3.WithPrefix())
	r.expect(err, nil)
	if left.Count != 1 {
		t.Fatalf("got %d keys, want only the holder's", left.Count)
	}
}

func TestM4_CloseRemovesTheWaitersButNotTheHolder(t *testing.T) {
	r := newRecipeTest(t)
	other := r.connect()
	_, err := r.Lock(r.ctx, "r")
	r.expect(err, nil)

	mutex := r.session().Mutex("r")
	election := r.session().Election("r")
	hold := func(context.Context, *Guard) error { return nil }
	lead := func(context.Context, *Leadership) error { return nil }
	waits := []func() error{
		func() error { return r.WithLock(r.ctx, "r", hold) },
		func() error { return r.Lead(r.ctx, "r", lead) },
		func() error { return mutex.Run(r.ctx, hold) },
		func() error { return election.Run(r.ctx, "", lead) },
	}
	ended := make(chan error, len(waits))
	for _, wait := range waits {
		go func() { ended <- wait() }()
	}
	r.awaitKeys("r/", 1+len(waits))

	r.expect(r.Close(), nil)
	for range waits {
		r.expect(nextOf(r, ended), ErrClosed)
	}
	left, err := other.KV().Get(r.ctx, "r/", clientv3.WithPrefix())
	r.expect(err, nil)
	if left.Count != 1 {
		t.Fatalf("got the keys %v, want only the holder's", left.Kvs)
	}
}
