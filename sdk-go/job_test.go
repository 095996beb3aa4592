package folkmoot

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/folkmoot/folkmoot/sdk-go/internal/schedule"
	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

func TestJ3_TheOptionSelectsAmongMissedTicks(t *testing.T) {
	const minute = 60_000
	eachMinute, _ := schedule.Parse("1m", "", 0)
	for _, test := range []struct {
		missed   MissedTicks
		recorded string
		lateMs   int64
		minute   int64
	}{
		{MissedAll, "60s", 30_000, 2},
		{MissedLatest, "60s", 30_000, 9},
		{MissedSkip, "60s", 10_001, 10},
		{MissedSkip, "60s", 10_000, 9},
		{MissedAll, "1s", 30_000, 2},
	} {
		now := 9*minute + test.lateMs
		j := job{schedule: eachMinute, missed: test.missed, createdMs: now}
		if tick, _ := j.nextTick(&runRecord{Schedule: test.recorded, TickMs: minute}, now); tick != test.minute*minute {
			t.Errorf("%+v: got %d", test, tick)
		}
	}
}

func TestJ14_SkippedTicksAreRecordedAsInRust(t *testing.T) {
	var vectors []struct {
		Schedule string
		Missed   MissedTicks
		Records  []runRecord
	}
	file, err := os.ReadFile("testdata/skips.json")
	if err := errors.Join(err, json.Unmarshal(file, &vectors)); err != nil || len(vectors) == 0 {
		t.Fatalf("no vectors: %v", err)
	}

	for _, vector := range vectors {
		ticks, _ := schedule.Parse(vector.Schedule, "", 0)
		j := job{schedule: ticks, missed: vector.Missed}
		var last *runRecord
		for revision, wanted := range vector.Records {
			got := j.recordOf(nextRun{tickMs: wanted.TickMs, attempt: 1}, last, int64(revision), wanted.StartedMs)
			got = got.ended(nil, *wanted.EndedMs)
			if !reflect.DeepEqual(got, wanted) {
				t.Errorf("got %s, wanted %s", got.put("").ValueBytes(), wanted.put("").ValueBytes())
			}
			last = &wanted
		}
	}
}

func TestJ14_AfterAChangeEachTickOfTheNewScheduleRunsOrIsCounted(t *testing.T) {
	const minute = 60_000
	dice := rand.New(rand.NewPCG(1, 0))
	periods := map[string]int64{"1m": 1, "0 * * * * *": 1, "*/2 * * * *": 2, "0 0/5 * * * *": 5, "7m": 7}
	texts := slices.Sorted(maps.Keys(periods))
	var last *runRecord
	var now, done int64
	for range 1000 {
		text := texts[dice.IntN(len(texts))]
		ticks, _ := schedule.Parse(text, "", 0)
		j := job{schedule: ticks, missed: MissedTicks(dice.IntN(3))}
		now += dice.Int64N(15 * minute)
		tick, _ := j.nextTick(last, now)
		now = max(now, tick)
		last = new(j.recordOf(nextRun{tickMs: tick, attempt: 1}, last, 0, now))

		period := periods[text] * minute
		between := tick/period - done/period - 1
		if int64(last.Skipped) != between || j.missed == MissedAll && between != 0 {
			t.Fatalf("%d ticks lie between %d and %+v", between, done, last)
		}
		done = tick
	}
}

func TestC21_AnErrorIsStoredWithoutItsPassword(t *testing.T) {
	stored := runRecord{}.ended(errors.New("cannot connect to postgres://app:hunter2@db/shop"), 0)
	if *stored.Error != "cannot connect to postgres://***@db/shop" {
		t.Error(*stored.Error)
	}
}

func TestJ5_FailuresKeepTheirStartUntilARunSucceeds(t *testing.T) {
	dice := rand.New(rand.NewPCG(1, 0))
	states := []RunState{RunSucceeded, RunFailed, RunRunning}
	var streak *failureStreak
	var failedAt []int64
	for revision := range int64(1000) {
		run := runRecord{Failing: streak, State: states[dice.IntN(len(states))], IsStopped: dice.IntN(2) == 0, StartedMs: revision}
		streak = run.withoutClaim().failures(revision)
		if run.State == RunSucceeded {
			failedAt = nil
		} else if run.State == RunFailed || !run.IsStopped {
			failedAt = append(failedAt, revision)
		}

		if (streak == nil) != (failedAt == nil) ||
			streak != nil && (streak.Revision != failedAt[0] || streak.SinceMs != failedAt[0] || int(streak.Runs) != len(failedAt)) {
			t.Fatalf("got %+v after failures at %v", streak, failedAt)
		}
	}
}

func TestJ5_OtherDataIsNoRecord(t *testing.T) {
	valid := string(runRecord{State: RunRunning}.put("").ValueBytes())
	for value, wanted := range map[string]error{
		valid:    nil,
		noRecord: nil,
		"":       ErrConflict,
		"{}":     ErrConflict,
		strings.Replace(valid, `"tick_ms":0`, `"tick_ms":null`, 1): ErrConflict,
		strings.Replace(valid, "running", "sleeping", 1):           ErrConflict,
		valid + strings.Repeat(" ", recordBytesMax):                ErrConflict,
	} {
		if _, err := parseRunRecord(&mvccpb.KeyValue{Value: []byte(value)}); !errors.Is(err, wanted) {
			t.Errorf("%.200s: %v", value, err)
		}
	}
}

func TestJ4_ATickThatFailsInAShortOutageRunsAgain(t *testing.T) {
	r := newRecipeTest(t)
	ctx, stop := context.WithCancel(r.ctx)
	var ticks []*Tick
	r.expect(r.Every(ctx, "j", "10ms", func(ctx context.Context, tick *Tick) error {
		if ticks = append(ticks, tick); len(ticks) > 1 {
			stop()
			return nil
		}
		r.member.Stop()
		defer r.member.Start()
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		return tick.Put(ctx, "data", "")
	}, WithRepeat()), context.Canceled)

	if !ticks[1].Time.Equal(ticks[0].Time) || ticks[1].Attempt != 2 {
		t.Errorf("%+v follows %+v", ticks[1], ticks[0])
	}
}

func TestJ8_AReplicaWhoseClockIsAheadRunsNoTickEarly(t *testing.T) {
	r := newRecipeTest(t)
	withWrongClock := func(s *clientSettings) {
		s.WallClock = func() time.Time { return time.Now().Add(24 * time.Hour) }
	}
	replica, err := Connect(r.ctx, WithEndpoints(r.member.Endpoint()), WithLogger(r.store.Logger()), withWrongClock)
	r.expect(err, nil)
	defer replica.Close()

	ctx, stop := context.WithCancel(r.ctx)
	r.expect(replica.Every(ctx, "j", "10ms", func(_ context.Context, tick *Tick) error {
		if early := time.Until(tick.Time); early.Milliseconds() > store.SkewMaxMs {
			t.Errorf("the tick is %v early", early)
		}
		stop()
		return nil
	}), context.Canceled)
}

func TestJ11_TheGraceCountsFromTheStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		started := time.Now()
		ctx, cancel := context.WithTimeoutCause(t.Context(), time.Hour, errWorkBroke)
		defer cancel()
		graceful, cancel := outlasting(ctx, time.Minute)
		defer cancel()

		<-graceful.Done()
		if time.Since(started) != time.Hour+time.Minute || context.Cause(graceful) != errWorkBroke {
			t.Errorf("ended after %v with %v", time.Since(started), context.Cause(graceful))
		}
	})
}

func TestJ5_J11_AStopLetsTheRunFinishOrMarksIt(t *testing.T) {
	for grace, wanted := range map[time.Duration]RunState{0: RunInterrupted, time.Hour: RunSucceeded} {
		r := newRecipeTest(t)
		ctx, stop := context.WithCancel(r.ctx)
		r.expect(r.Every(ctx, "j", "10ms", func(ctx context.Context, tick *Tick) error {
			stop()
			return tick.Put(ctx, "data", "")
		}, WithGrace(grace)), context.Canceled)

		record, err := parseRunRecord(r.awaitKeys("j/", 1)[0])
		r.expect(err, nil)
		if last := record.withoutClaim(); last.State != wanted || last.failures(0) != nil {
			t.Errorf("grace %v: %+v", grace, last)
		}
	}
}

// claimDetector calls onClaim just before it sends a job's claim.
type claimDetector struct {
	net.Conn
	onClaim func()
}

func (d claimDetector) Write(data []byte) (int, error) {
	if strings.Contains(string(data), `"tick_ms"`) {
		d.onClaim()
	}
	return d.Conn.Write(data)
}

func TestJ11_ATickThatIsClaimedDuringTheStopStillRuns(t *testing.T) {
	r := newRecipeTest(t)
	ctx, stop := context.WithCancel(r.ctx)
	dial := func(_ context.Context, address string) (net.Conn, error) {
		conn, err := net.Dial("tcp", address)
		return claimDetector{conn, stop}, err
	}
	replica, err := Connect(r.ctx, WithEndpoints(r.member.Endpoint()), WithDialer(dial))
	r.expect(err, nil)
	defer replica.Close()

	runs := 0
	r.expect(replica.Every(ctx, "j", "10ms", func(ctx context.Context, tick *Tick) error {
		runs++
		return tick.Put(ctx, "data", "")
	}, WithGrace(time.Hour)), context.Canceled)

	if run, err := r.LastRun(r.ctx, "j"); runs != 1 || err != nil || run.State != RunSucceeded {
		t.Errorf("runs=%d last=%+v error=%v", runs, run, err)
	}
}

func TestJ10_WorkThatIgnoresItsTimeLimitLosesItsClaim(t *testing.T) {
	if os.Getenv("FOLKMOOT_NIGHTLY") == "" {
		t.Skip("waits for 10 s, set FOLKMOOT_NIGHTLY=1")
	}
	r := newRecipeTest(t)
	ctx, stop := context.WithCancel(r.ctx)
	r.expect(r.Every(ctx, "j", "10ms", func(ctx context.Context, tick *Tick) error {
		defer stop()
		r.awaitKeys("j/runner", 0)
		r.expect(context.Cause(ctx), ErrDeadlineExceeded)
		r.expect(tick.Put(r.ctx, "data", ""), ErrNotHeld)
		return nil
	}, WithTimeLimit(time.Millisecond)), context.Canceled)

	if run, err := r.LastRun(r.ctx, "j"); err != nil || !strings.HasPrefix(run.Error, "work did not stop") {
		t.Errorf("%+v, %v", run, err)
	}
}

func TestJ12_J13_M15_AnOperatorSeesAndSteersAJob(t *testing.T) {
	t.Parallel()
	r := newRecipeTest(t)
	var runs atomic.Int32
	r.start(func(ctx context.Context) error {
		return r.Every(ctx, "nightly", "10ms", func(context.Context, *Tick) error {
			runs.Add(1)
			return errWorkBroke
		})
	})
	r.until("a full ring", func() bool { return runs.Load() > runsKept+1 })
	r.awaitKeys("nightly/runs/", runsKept-1)
	r.awaitOutput("nightly", "problems")

	r.command("job", "pause", "nightly")
	r.awaitKeys("nightly/paused", 1)
	r.awaitKeys("nightly/runner", 0)
	before, _ := parseRunRecord(r.awaitKeys("nightly/last", 1)[0])
	r.awaitOutput(errWorkBroke.Error(), "job", "runs", "nightly")

	r.command("job", "run", "nightly")
	r.awaitKeys("nightly/requested", 0)
	r.awaitKeys("nightly/runner", 0)
	after, _ := parseRunRecord(r.awaitKeys("nightly/last", 1)[0])
	if after.Number != before.Number+1 || after.done() != before.TickMs {
		t.Errorf("the requested run %+v follows %+v", after, before)
	}

	paused := runs.Load()
	r.command("job", "resume", "nightly")
	r.until("a further tick", func() bool { return runs.Load() > paused })
}
