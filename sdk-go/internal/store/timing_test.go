package store

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.opentelemetry.io/otel/propagation"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

func TestC1_C2_ASilentMemberFailsOneWriteAndReturnsWhenItResponds(t *testing.T) {
	withCluster(t, 3, Options{}, func(t *testing.T, c *fakeCluster) {
		paused := c.members[0]
		paused.delay.Store(forever)
		for range 30 {
			if err := c.put(); err != nil {
				equal(t, fails(t, err, Ambiguous).MaybeApplied, true)
			}
			time.Sleep(time.Second)
		}
		equal(t, paused.puts.Swap(0), 1)
		equal(t, c.members[1].puts.Load()+c.members[2].puts.Load(), 29)
		equal(t, c.LostResponses(), 1)

		paused.delay.Store(0)
		time.Sleep(time.Minute)
		for range 30 {
			equal(t, c.put(), nil)
		}
		equal(t, paused.puts.Load(), 10)
		equal(t, c.warnings(), `["member does not respond, using other members first" "member responds again"]`)
	})
}

func TestC5_AViewReportsARestoredStoreWithoutAnotherCall(t *testing.T) {
	withCluster(t, 1, Options{}, func(t *testing.T, c *fakeCluster) {
		c.revision.Store(9)
		view := must(c.OpenView(t.Context(), Key("k"), nil))
		session := c.session(false)
		c.members[0].stop()
		c.revision.Store(3)
		c.members[0].start()

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for must(view.Next(ctx)).Kind != Reset {
		}
		equal(t, must(view.Next(ctx)).Put[0].ModRevision, 3)
		fails(t, session.Check(), SessionLost)
	})
}

func TestC6_S2b_W7_StreamsFindTheOnlyWorkingMember(t *testing.T) {
	withCluster(t, 3, Options{}, func(t *testing.T, c *fakeCluster) {
		session := c.session(false)
		watch := must(c.Watch(t.Context(), Key("k"), WatchOptions{}))
		for round := range 9 {
			for i, m := range c.members {
				role := (i + round) % len(c.members)
				m.isLeaderless.Store(role == 2)
				m.delay.Store(map[int]int64{1: forever}[role])
			}
			c.watchedFrom.Store(0)
			time.Sleep(time.Minute)

			equal(t, session.Check(), nil)
			// The member that has worked in the last round is silent now.
			equal(t, round == 0 || c.watchedFrom.Load() != 0, true)
		}
		watch.Close()
	})
}

func TestC7_EachCallThatWaitsForALoginGetsTheMembersReason(t *testing.T) {
	t.Setenv("FOLKMOOT_USER", "ci")
	t.Setenv("FOLKMOOT_PASSWORD", unverifiableToken)

	for _, size := range []int{1, 3} {
		withCluster(t, size, Options{}, func(t *testing.T, c *fakeCluster) {
			c.password.Store(new("other"))
			results := make(chan error, 3)
			for range cap(results) {
				go func() { results <- c.put() }()
			}

			for range cap(results) {
				equal(t, fails(t, <-results, Unavailable).Message, keysUnavailable)
			}
		})
	}
}

func TestC7_C12_LoginsAreSharedAndFollowThePasswordFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "password")
	write := func(text string) { equal(t, os.WriteFile(path, []byte(text), 0o600), nil) }
	t.Setenv("FOLKMOOT_USER", "app")
	t.Setenv("FOLKMOOT_PASSWORD_FILE", path)

	withCluster(t, 1, Options{}, func(t *testing.T, c *fakeCluster) {
		write("first\r\nrest")
		c.password.Store(new("first"))
		var calls sync.WaitGroup
		for range 20 {
			calls.Go(func() { must(c.Put(t.Context(), "k", "")) })
		}
		calls.Wait()
		equal(t, c.logins.Swap(0), 1)

		c.password.Store(new("second"))
		write("")
		equal(t, fails(t, c.put(), Unavailable).MaybeApplied, false)

		write("wrong")
		fails(t, c.put(), AuthFailed)
		fails(t, c.put(), AuthFailed)
		equal(t, c.logins.Load(), 1)

		write("second")
		equal(t, c.put(), nil)
	})
}

func TestC7_AnExpiringTokenIsLoggedOncePerLogin(t *testing.T) {
	for password, warnings := range map[string]string{"fresh": `[]`, "expiring": `["the API token expires soon, replace it"]`} {
		t.Setenv("FOLKMOOT_USER", "token:"+password)
		withCluster(t, 1, Options{}, func(t *testing.T, c *fakeCluster) {
			c.password.Store(&password)
			equal(t, c.put(), nil)
			equal(t, c.put(), nil)
			equal(t, c.warnings(), warnings)
		})
	}
}

func TestC7_AWatchOnEtcdOutlastsSeveralOutdatedTokensInARow(t *testing.T) {
	options := Options{User: "app", Password: func(context.Context) (string, error) { return "secret", nil }}
	for count := range int64(renewalsMax) {
		withCluster(t, 1, options, func(t *testing.T, c *fakeCluster) {
			c.password.Store(new("secret"))
			view := must(c.OpenView(t.Context(), Key("k"), nil))
			time.Sleep(time.Second)

			c.outdatedLogins.Store(c.logins.Load() + count)
			c.members[0].stop()
			c.members[0].start()
			start := time.Now()
			for must(view.Next(t.Context())).Kind != Fresh {
			}
			equal(t, time.Since(start) < loginInterval/2, true)
		})
	}
}

func TestC17_ARefusedPasswordIsAnOutageOnlyAfterALogin(t *testing.T) {
	path := filepath.Join(t.TempDir(), "password")
	equal(t, os.WriteFile(path, []byte("first"), 0o600), nil)
	var options Options
	options.SetPasswordFile("app", path)

	withCluster(t, 1, options, func(t *testing.T, c *fakeCluster) {
		c.password.Store(new("other"))
		equal(t, IsOutage(fails(t, c.put(), AuthFailed)), false)
		c.password.Store(new("first"))
		time.Sleep(refusedPauseMin)
		equal(t, c.put(), nil)

		c.password.Store(new("second"))
		c.logins.Store(0)
		for range 180 {
			equal(t, IsOutage(fails(t, c.put(), AuthFailed)), true)
			time.Sleep(time.Second)
		}
		// After 0, 10, 20, 40, 80 and 140 s.
		equal(t, c.logins.Load(), 6)

		// The store may also follow the file.
		c.password.Store(new("first"))
		time.Sleep(refusedPauseMax)
		equal(t, c.put(), nil)
	})
}

func TestS18_OnlyARevokedTokenEndsALongSessionBeforeItsTTL(t *testing.T) {
	for user, isLost := range map[string]bool{"token": true, "app": false} {
		t.Setenv("FOLKMOOT_USER", user+":first")
		withCluster(t, 1, Options{}, func(t *testing.T, c *fakeCluster) {
			c.password.Store(new("first"))
			session := must(c.OpenSession(t.Context(), SessionOptions{TTL: time.Hour}))

			c.password.Store(new("second"))
			c.members[0].stop()
			c.members[0].start()
			time.Sleep(afterRevocation - time.Second)
			equal(t, session.Check(), nil)
			time.Sleep(revokedLeaseTTL - afterRevocation)
			equal(t, session.Check() != nil, isLost)
		})
	}
}

func TestS18_ASlowPasswordDoesNotDelayTheLossOfASession(t *testing.T) {
	var delay atomic.Int64
	password := func(ctx context.Context) (string, error) { return "first", Sleep(ctx, time.Duration(delay.Load())) }
	withCluster(t, 1, Options{User: "token", Password: password}, func(t *testing.T, c *fakeCluster) {
		c.password.Store(new("first"))
		session := must(c.OpenSession(t.Context(), SessionOptions{TTL: time.Hour}))

		delay.Store(int64(time.Minute))
		c.password.Store(new("second"))
		c.members[0].stop()
		c.members[0].start()
		time.Sleep(revokedLeaseTTL - time.Second)

		equal(t, CodeOf(session.Check()), SessionLost)
	})
}

func TestS18_ACallersClientLosesItsSessionIfTheTokenIsRevokedWhileTheStreamIsDown(t *testing.T) {
	withCluster(t, 1, Options{}, func(t *testing.T, c *fakeCluster) {
		c.password.Store(new("first"))
		dial := []grpc.DialOption{grpc.WithContextDialer(c.options.Dial)}
		etcd := must(clientv3.New(clientv3.Config{Endpoints: []string{"m0:1"}, Username: "token", Password: "first", DialOptions: dial}))
		defer etcd.Close()
		s := must(New(Options{Etcd: etcd, Logger: slog.New(slog.DiscardHandler)}))
		defer s.Close()
		session := must(s.OpenSession(t.Context(), SessionOptions{TTL: time.Hour}))

		c.password.Store(new("second"))
		c.members[0].stop()
		c.members[0].start()
		time.Sleep(revokedLeaseTTL)

		equal(t, CodeOf(session.Check()), SessionLost)
	})
}

func TestS18_ALongLeaseWithoutASessionIsRenewedBeforeARevocationCanEndIt(t *testing.T) {
	withCluster(t, 1, Options{}, func(t *testing.T, c *fakeCluster) {
		lease, _, err := c.Grant(t.Context(), time.Hour)
		equal(t, err, nil)
		ctx, cancel := context.WithTimeout(t.Context(), revokedLeaseTTL-time.Second)
		defer cancel()

		c.Renew(ctx, lease, time.Hour)

		equal(t, c.keepalives.Load(), 3)
	})
}

func TestC8_AResponseThatDoesNotMatchItsRequestIsAnError(t *testing.T) {
	withCluster(t, 1, Options{}, func(t *testing.T, c *fakeCluster) {
		read := clientv3.OpGet("k")
		fails(t, errorOf(c.Get(t.Context(), "other")), Internal)
		fails(t, errorOf(c.Txn(t.Context()).Then(read).Commit()), Internal)
		fails(t, errorOf(c.Txn(t.Context()).Then(read, read).Commit()), Internal)
		fails(t, errorOf(c.Txn(t.Context()).If(clientv3.Cmp{}).Commit()), InvalidArgument)
	})
}

func TestC14_C15_ALongOutageIsLoggedOnceAndDelaysNoLaterCall(t *testing.T) {
	withCluster(t, 1, Options{}, func(t *testing.T, c *fakeCluster) {
		view := must(c.OpenView(t.Context(), Key("k"), nil))
		c.session(false).Hold("lock", "report")
		c.members[0].stop()
		equal(t, must(view.Next(t.Context())).Kind, Stale)
		time.Sleep(10 * time.Minute)

		c.members[0].start()
		back := time.Now()
		equal(t, c.put(), nil)
		equal(t, time.Since(back) < time.Second, true)
		equal(t, must(view.Next(t.Context())).Kind, Fresh)
		equal(t, time.Since(back) <= backoffMax, true)
		equal(t, c.warnings(), `["store unavailable, retrying" "lock lost" "store available again"]`)
	})
}

func TestC16_OnlyTheRequestsOfACallCarryItsTrace(t *testing.T) {
	const parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	withCluster(t, 1, Options{}, func(t *testing.T, c *fakeCluster) {
		ctx := propagation.TraceContext{}.Extract(t.Context(), propagation.MapCarrier{"traceparent": parent})
		ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "for another server")
		must(c.OpenSession(ctx, SessionOptions{}))
		equal(t, c.headers.Load().Get("traceparent")[0], parent)
		equal(t, len(c.headers.Load().Get("authorization")), 0)

		time.Sleep(time.Second)
		equal(t, len(c.headers.Load().Get("traceparent")), 0)
	})
}

func TestS2_W9_SessionsAndWatchesShareStreamsAndLeaveNone(t *testing.T) {
	withCluster(t, 1, Options{}, func(t *testing.T, c *fakeCluster) {
		var closers []func()
		for range streamLeasesMax + 1 {
			closers = append(closers, c.session(false).Detach)
		}
		for range streamWatchesMax + 1 {
			closers = append(closers, must(c.Watch(t.Context(), Key("k"), WatchOptions{From: 2})).Close)
		}
		time.Sleep(fakeTTL / 2)
		equal(t, c.streams.Load(), 4)
		equal(t, c.keepalives.Load(), 2*(streamLeasesMax+1))

		for _, end := range closers {
			end()
		}
		time.Sleep(3 * linger)
		equal(t, c.streams.Load(), 0)
		equal(t, c.revokes.Load(), 0)
	})
}

func TestS2b_ARepeatedKeepaliveUsesANewConnection(t *testing.T) {
	// The repeat of this TTL is due before a ping can find a dead connection.
	const ttl = 6 * time.Second
	for _, size := range []int{1, 3} {
		withCluster(t, size, Options{}, func(t *testing.T, c *fakeCluster) {
			for range size {
				equal(t, c.put(), nil)
			}
			session := must(c.OpenSession(t.Context(), SessionOptions{TTL: ttl}))
			time.Sleep(time.Second)
			c.natResets.Add(1)
			c.keepalives.Store(0)

			time.Sleep(2500 * time.Millisecond)
			equal(t, c.keepalives.Load(), 1)
			time.Sleep(time.Minute)
			equal(t, session.Check(), nil)
		})
	}
}

func TestS3_S5_S7_TheDeadlineCountsFromTheSendingAndIsFinal(t *testing.T) {
	withCluster(t, 1, Options{}, func(t *testing.T, c *fakeCluster) {
		session := c.session(false)
		sent := time.Now().Add(connectDelay)
		c.members[0].delay.Store(int64(3 * time.Second))
		time.Sleep(time.Second)
		c.members[0].delay.Store(forever)

		time.Sleep(fakeTTL / 2)
		state, _ := session.State()
		equal(t, state, StateSuspended)
		<-session.Context().Done()
		equal(t, time.Since(sent), 29400*time.Millisecond)

		session.acknowledged(instantNow(), fakeTTL)
		fails(t, session.Check(), SessionLost)
		synctest.Wait()
		equal(t, c.revokes.Load(), 1)
	})
}

func TestS4_TheSleepOfTheMachineCounts(t *testing.T) {
	withCluster(t, 1, Options{}, func(t *testing.T, c *fakeCluster) {
		session := c.session(false)
		session.mu.Lock()
		session.renewed.boot -= fakeTTL
		session.mu.Unlock()
		fails(t, session.Check(), SessionLost)
	})
}

func TestS5_ALeaseThatWasGivenUpIsRevokedAfterAnOutageOfAnyLength(t *testing.T) {
	for _, length := range []time.Duration{fakeTTL, 3 * fakeTTL, 10 * fakeTTL} {
		for _, opensSession := range []bool{false, true} {
			withCluster(t, 1, Options{}, func(t *testing.T, c *fakeCluster) {
				lost := c.session(false)
				closed := c.session(false)
				c.members[0].stop()
				equal(t, IsOutage(closed.Close(t.Context())), true)
				time.Sleep(length)
				fails(t, lost.Check(), SessionLost)

				c.members[0].start()
				if opensSession {
					c.session(false)
				} else {
					time.Sleep(2 * revocationPauseMax)
				}
				equal(t, c.revokes.Load() >= 2, true)
			})
		}
	}
}

func TestJ8_OneWrongClockIsOutvoted(t *testing.T) {
	const day = 24 * time.Hour
	// The error of the client's clock, and those of the members.
	for _, clocks := range [][]time.Duration{
		{day, 0}, {11 * time.Second, 0}, {day, 0, 0, 0}, {-day, 0, 0, 0}, {0, day}, {0, day, 0, 0}, {0, -day, 0, 0},
	} {
		var step time.Duration
		options := Options{WallClock: func() time.Time { return time.Now().Add(step) }}
		withCluster(t, len(clocks)-1, options, func(t *testing.T, c *fakeCluster) {
			for i, m := range c.members {
				m.clockErrorMs.Store(clocks[1+i].Milliseconds())
			}
			for _, step = range []time.Duration{clocks[0], 0, clocks[0]} {
				equal(t, c.CheckClock(t.Context(), "k"), nil)
				// The age of an instant includes real time, which goes on during this test.
				equal(t, abs(c.NowMs()-time.Now().UnixMilli()) < SkewMaxMs, true)
			}
		})
	}
}

func TestJ8_AStoredTimeBreaksTheTieWithALoneMember(t *testing.T) {
	const day = 24 * time.Hour
	for _, wrong := range []struct{ own, member, record time.Duration }{
		{member: -day}, {own: day}, {own: day, record: 2 * day},
	} {
		options := Options{WallClock: func() time.Time { return time.Now().Add(wrong.own) }}
		withCluster(t, 1, options, func(t *testing.T, c *fakeCluster) {
			c.members[0].clockErrorMs.Store(wrong.member.Milliseconds())
			c.WitnessTime(time.Now().Add(wrong.record).UnixMilli())
			equal(t, c.CheckClock(t.Context(), "k"), nil)
			equal(t, abs(c.NowMs()-time.Now().UnixMilli()) < SkewMaxMs, true)
		})
	}
}

func TestC17_RefusedRevocationsBackOffToAMinute(t *testing.T) {
	options := Options{User: "app", Password: func(context.Context) (string, error) { return "first", nil }}
	withCluster(t, 1, options, func(t *testing.T, c *fakeCluster) {
		c.password.Store(new("first"))
		equal(t, c.put(), nil)
		c.password.Store(new("second"))
		c.Abandon(1)
		time.Sleep(15 * time.Minute)

		c.revokes.Store(0)
		time.Sleep(10 * time.Minute)
		equal(t, c.revokes.Load() >= 10 && c.revokes.Load() <= 20, true)
	})
}

func TestS11_ACancelledOpeningRevokesItsLeaseBeforeTheClose(t *testing.T) {
	withCluster(t, 1, Options{}, func(t *testing.T, c *fakeCluster) {
		open := c.session(false)
		c.members[0].delay.Store(int64(cleanupMax / 2))
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		fails(t, errorOf(c.OpenSession(ctx, SessionOptions{})), DeadlineExceeded)

		c.Close()
		equal(t, c.revokes.Load(), 1)
		fails(t, context.Cause(open.Context()), Closed)
		fails(t, c.put(), Closed)
	})
}

func TestS13_ABoundLeaseIsRenewedTwiceASecondAfterItsConnectionBroke(t *testing.T) {
	withCluster(t, 1, Options{}, func(t *testing.T, c *fakeCluster) {
		c.session(true)
		equal(t, len(c.headers.Load().Get("folkmoot-bind")), 1)
		equal(t, c.keepalives.Swap(0), 1)

		c.members[0].stop()
		c.members[0].start()
		for range hurryFor / hurryInterval {
			time.Sleep(hurryInterval)
			equal(t, c.keepalives.Swap(0), 1)
		}
		time.Sleep(hurryFor)
		equal(t, c.keepalives.Load(), 1)
	})
}

func TestW6_TheRevisionOfAQuietWatchAdvances(t *testing.T) {
	withCluster(t, 1, Options{}, func(t *testing.T, c *fakeCluster) {
		must(c.Watch(t.Context(), Key("k"), WatchOptions{}))
		synctest.Wait()
		c.revision.Store(50)
		time.Sleep(progressInterval + time.Second)

		c.members[0].stop()
		c.members[0].start()
		time.Sleep(time.Second)
		equal(t, c.watchedFrom.Load(), 51)
	})
	for version, isOrdered := range map[string]bool{"3.4.30": false, "3.4.31": true, "3.5.12": false, "3.5.13": true, "": false} {
		equal(t, hasOrderedProgress(version), isOrdered)
	}
}

func TestW8_ASlowConsumerIsBoundedAndMissesNothing(t *testing.T) {
	const revisions = 3 * queuedBatchesMax
	withCluster(t, 1, Options{}, func(t *testing.T, c *fakeCluster) {
		c.revision.Store(revisions)
		slow := must(c.Watch(t.Context(), Key("k"), WatchOptions{From: 1}))
		fast := must(c.Watch(t.Context(), Key("k"), WatchOptions{From: 1}))
		synctest.Wait()
		equal(t, len(slow.queue), queuedBatchesMax)

		for _, watch := range []*Watch{fast, slow} {
			for before := range int64(revisions) {
				equal(t, must(watch.Next(t.Context())).Revision, before+1)
			}
		}
	})
}
