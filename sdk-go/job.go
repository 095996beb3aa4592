package folkmoot

import (
	"context"
	"fmt"
	"log/slog"
	"strconv"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/schedule"
	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	// lateMaxMs is the most delay of a tick under MissedSkip.
	lateMaxMs = 10_000
	// sleepMaxMs is the longest time between two readings of the wall clock, which can be set.
	sleepMaxMs = 1000
)

// MissedTicks is the treatment of ticks that passed during a long run, during an outage, or without a live replica.
type MissedTicks int

const (
	// MissedLatest runs only the newest of them. It is the default.
	MissedLatest MissedTicks = iota
	// MissedAll runs each of them, in order.
	MissedAll
	// MissedSkip runs the newest only if it is at most 10 s late.
	MissedSkip
)

// JobOption configures [Client.Every]. [WithTTL] is one too.
type JobOption interface {
	applyToJob(*job)
}

type jobOption func(*job)

func (o jobOption) applyToJob(j *job) { o(j) }
func (o TTLOption) applyToJob(j *job) { j.ttl = time.Duration(o) }

// WithTimeZone sets the IANA time zone of a cron expression, such as "Europe/Berlin". The default is UTC.
func WithTimeZone(name string) JobOption {
	return jobOption(func(j *job) { j.timeZone = name })
}

// WithMissedTicks sets the treatment of missed ticks.
func WithMissedTicks(missed MissedTicks) JobOption {
	return jobOption(func(j *job) { j.missed = missed })
}

// WithRepeat runs a tick again if it was interrupted, or has failed during an outage of the store. By default,
// each tick starts at most once.
func WithRepeat() JobOption {
	return jobOption(func(j *job) { j.repeats = true })
}

// WithRetries runs a failed tick again, up to this many times. Later ticks wait for these retries.
func WithRetries(retries int) JobOption {
	return jobOption(func(j *job) { j.retries = retries })
}

// WithRetryDelay sets the delay before the first retry, which is 1 s by default and at most a day. It doubles with each
// further one, until it has reached 5 minutes.
func WithRetryDelay(delay time.Duration) JobOption {
	return jobOption(func(j *job) { j.retryDelay = delay })
}

// WithTimeLimit cancels a run's context after this time, with the cause [ErrDeadlineExceeded]. The run has then failed.
// Work that has not ended 10 s later loses its claim, and can overlap with the runs of other replicas.
func WithTimeLimit(limit time.Duration) JobOption {
	return jobOption(func(j *job) { j.timeLimit = &limit })
}

// WithGrace lets a running tick continue for this time after the context of [Client.Every] has ended. A tick that was
// being claimed at that moment still runs.
func WithGrace(grace time.Duration) JobOption {
	return jobOption(func(j *job) { j.grace = grace })
}

// Tick is a claimed run of a job.
type Tick struct {
	*Fence
	// Time is the scheduled time, which identifies the tick.
	Time time.Time
	// Attempt counts from 1. [WithRepeat] and [WithRetries] cause further attempts.
	Attempt int
}

// Every runs work once for each tick among all replicas of the job with this name. It goes on through outages of any
// length, and returns after ctx and the work have ended. Its error is never nil.
//
// spec is an interval such as "30s", or a cron expression: five fields as in Debian, or six as in Spring. An error of the
// work is logged and recorded, and the job goes on. A loss of the claim cancels the work's context with the cause
// [ErrNotHeld] or [ErrSessionLost]. A run whose context was cancelled never counts as a success.
//
// Every fails with [ErrInvalidArgument] if the schedule is invalid or never fires, and with [ErrConflict] if other data
// occupies a key of the job.
func (c *Client) Every(
	ctx context.Context, name, spec string, work func(context.Context, *Tick) error, options ...JobOption,
) error {
	if err := c.checkCall(ctx, name); err != nil {
		return err
	}
	j := &job{client: c, name: name, keys: keysOfJob(name), work: work, logger: c.store.Logger().With("name", name)}
	if err := j.configure(spec, options); err != nil {
		return err
	}
	if c.store.IsPassive() {
		return c.standBy(ctx, name)
	}
	announceJob(c.store, name)

	err := c.persist(ctx, name, &j.acceptance, func() error { return j.serve(untraced(ctx)) })
	c.logEnd(ctx, name, err)
	return err
}

// job is one replica. One transaction claims a tick: it creates the runner's key, and advances the record. A second one
// records the end and deletes the claim. Clocks decide only when a replica tries. Times are milliseconds since 1970.
type job struct {
	client *Client
	logger *slog.Logger
	name   string
	keys   jobKeys
	work   func(context.Context, *Tick) error

	acceptance store.Acceptance

	schedule  *schedule.Schedule
	timeZone  string
	missed    MissedTicks
	repeats   bool
	ttl       time.Duration
	timeLimit *time.Duration
	grace     time.Duration

	retries    int
	retryDelay time.Duration

	// createdMs is the time from which ticks count before the first run.
	createdMs int64
	// warning is the last logged reason for which this replica runs nothing.
	warning string
	// hasProbed is set between the read that precedes a claim and the next decision.
	hasProbed bool
	// inFlight is a claim that was sent, until the view has shown its outcome.
	inFlight *change
	// runStarted is the start of the latest run.
	runStarted time.Time
}

// nextRun is a run that may be claimed once its time has come.
type nextRun struct {
	tickMs int64
	// dueMs is the earliest time of the claim.
	dueMs   int64
	attempt uint32
	doneMs  *int64
	// request is the operator's request that this run fulfils.
	request *mvccpb.KeyValue
}

func (j *job) configure(spec string, options []JobOption) (err error) {
	j.retryDelay = retryDelayDefault
	for _, option := range options {
		if option != nil {
			option.applyToJob(j)
		}
	}

	switch {
	case j.work == nil:
		return nilWork(j.name)
	case j.timeLimit != nil && *j.timeLimit <= 0:
		return store.Invalid("time limit must be greater than 0, omit it for no limit time_limit=%v", *j.timeLimit)
	case j.grace < 0:
		return store.Invalid("grace must not be negative grace=%v", j.grace)
	case j.retries < 0:
		return store.Invalid("retries must not be negative retries=%d", j.retries)
	case j.retryDelay < 0 || j.retryDelay > retryDelayMax:
		return store.Invalid("retry delay must be from 0 to 24 h retry_delay=%v", j.retryDelay)
	case j.missed < MissedLatest || j.missed > MissedSkip:
		return store.Invalid("missed ticks must be MissedLatest, MissedAll or MissedSkip missed=%d", j.missed)
	}
	if j.schedule, err = schedule.Parse(spec, j.timeZone, time.Now().UnixMilli()); err != nil {
		return store.Invalid("%v", err)
	}
	return nil
}

// serve claims and runs ticks in one session.
func (j *job) serve(ctx context.Context) error {
	g, err := j.client.joinGroup(ctx, j.name, kindJob, j.schedule.String(), j.ttl)
	if err != nil {
		return err
	}
	defer g.leave()
	defer g.view.Close()
	j.acceptance.Record()

	j.inFlight = nil
	err = j.runTicks(ctx, g)
	if ctx.Err() != nil && j.inFlight != nil && j.grace > 0 {
		if err := j.runClaimInFlight(ctx, g); err != nil {
			j.logger.Warn("a tick that was claimed during the stop may not have run", "error", err)
		}
	}
	return err
}

// runClaimInFlight runs the tick that this replica was about to win when ctx ended. The store counts a tick as started
// once it is claimed, so no other replica would run it (J-11).
func (j *job) runClaimInFlight(ctx context.Context, g *group) error {
	waiting, cancel := outlasting(ctx, recordWait)
	defer cancel()

	// The cancelled request may still be on its way. Only one of the two can succeed.
	if _, err := j.inFlight.commit(waiting, g.session); err != nil {
		return err
	}
	response, err := when().do(clientv3.OpGet(j.keys.runner), clientv3.OpGet(j.keys.last)).commit(waiting, g.session)
	if err != nil {
		return err
	}

	claim := firstKeyAt(response, 0)
	stored := firstKeyAt(response, 1)
	if !isLeasedBy(g.session, claim) || stored == nil {
		return nil
	}
	record, err := parseRunRecord(stored)
	if err != nil || record == nil {
		return err
	}
	return j.run(ctx, newFence(g.session, claim, store.NotHeld), *record)
}

// runTicks claims and runs ticks until ctx or the session ends.
func (j *job) runTicks(ctx context.Context, g *group) error {
	claiming, cancel := store.Join(ctx, g.session.Context())
	defer cancel()

	// The view still shows a claim for a moment after its release.
	var lastToken int64
	for ctx.Err() == nil {
		if err := j.checkClock(claiming, g); err != nil {
			return err
		}
		members, err := g.members()
		if err != nil {
			return err
		}
		last, err := j.readRecord(g)
		if err != nil {
			return err
		}
		claim := g.view.Get(j.keys.runner)
		isOwn, err := g.owns(claim)
		if err != nil {
			return err
		}

		switch {
		case !isOwn || claim.CreateRevision == lastToken:
			err = j.claimOrWait(claiming, g, last, string(members[0].Value))
		case last == nil:
			err = store.Errorf(store.NotHeld, "record of the job was deleted key=%q", j.keys.last)
		default:
			j.inFlight = nil
			lastToken = claim.CreateRevision
			err = j.run(ctx, newFence(g.session, claim, store.NotHeld), *last)
		}
		if err != nil {
			return err
		}
	}
	return store.ContextError(ctx)
}

// checkClock waits through an outage, which must not cost the session (J-8).
func (j *job) checkClock(ctx context.Context, g *group) error {
	if stored := g.view.Get(j.keys.last); stored != nil {
		if last, err := parseRunRecord(stored); err == nil && last != nil {
			j.client.store.WitnessTime(last.StartedMs)
		}
	}

	check := func() error { return j.client.store.CheckClock(ctx, j.keys.last) }
	return j.client.persist(ctx, j.name, &j.acceptance, check)
}

// readRecord returns the last run, or nil.
func (j *job) readRecord(g *group) (*runRecord, error) {
	stored := g.view.Get(j.keys.last)
	if stored == nil {
		return nil, nil
	}
	return parseRunRecord(stored)
}

// readCreation reports whether the job has been created. A time from before a deletion of the record doesn't count.
func (j *job) readCreation(g *group) (exists bool) {
	record := g.view.Get(j.keys.last)
	created := g.view.Get(j.keys.created)
	var err error
	j.createdMs, err = strconv.ParseInt(string(created.GetValue()), 10, 64)
	return err == nil && record != nil && created.ModRevision >= record.CreateRevision
}

// claimOrWait sends the claim of a run that is due, or else waits for a change or for the next tick.
func (j *job) claimOrWait(ctx context.Context, g *group, last *runRecord, scheduleInForce string) error {
	now := j.client.store.NowMs()
	wake := now + sleepMaxMs
	isStoreUp := j.hasProbed
	j.hasProbed = false

	switch {
	case last == nil && !j.readCreation(g):
		// A claim that only required a missing record would repeat a tick after an operator has deleted it.
		create := when(modifiedAt(j.keys.last, g.view.Get(j.keys.last).GetModRevision()))
		created := clientv3.OpPut(j.keys.created, strconv.FormatInt(now, 10))
		return g.tryClaim(ctx, create.do(clientv3.OpPut(j.keys.last, noRecord), created))
	case scheduleInForce != j.schedule.String():
		j.warn("job stands by until the replicas with another schedule have stopped",
			"own", j.schedule.String(), "theirs", fmt.Sprintf("%.*s", shownCharsMax, scheduleInForce))
	case j.recordedDone(last) > now+store.SkewMaxMs:
		j.warn("last tick of the job is in the future, check the clocks, or delete its record", "key", j.keys.last)
	case g.view.Get(j.keys.runner) == nil:
		j.warning = ""
		next, exists := j.nextRun(g, last, now)
		isDue := exists && next.dueMs <= now
		switch {
		case isDue && isStoreUp:
			j.inFlight = new(j.claim(g, last, next))
			return g.tryClaim(ctx, *j.inFlight)
		case isDue:
			// A claim that waits in a stalled store can take effect after its session is lost, which would cost the tick.
			// So let a read wait instead, and then decide again.
			_, err := g.session.DoThroughRefusals(ctx, j.name, clientv3.OpGet(j.keys.runner))
			j.hasProbed = err == nil
			return err
		case exists:
			wake = min(wake, next.dueMs)
		}
	}

	j.inFlight = nil
	return g.awaitChange(ctx, time.Duration(wake-now)*time.Millisecond)
}

func (j *job) warn(reason string, attributes ...any) {
	if j.warning != reason {
		j.warning = reason
		j.logger.Warn(reason, attributes...)
	}
}

// nextRun returns the repetition of the last run, else an operator's request, else the next tick (J-4, J-13).
func (j *job) nextRun(g *group, last *runRecord, now int64) (next nextRun, exists bool) {
	request, requestedMs := j.request(g, now)
	if request == nil && g.view.Get(j.keys.paused) != nil {
		return nextRun{}, false
	}

	if dueMs, isRepeated := j.repeatAt(last, now); isRepeated {
		next = nextRun{tickMs: last.TickMs, dueMs: dueMs, attempt: oneMore(last.Attempt), doneMs: last.DoneMs}
		// A request for this tick is one for its retry, without the delay.
		if next.request = g.view.Get(j.keys.requestedTicks + strconv.FormatInt(last.TickMs, 10)); next.request != nil {
			next.dueMs = now
		}
		return next, true
	}
	if request != nil {
		return nextRun{tickMs: requestedMs, dueMs: now, attempt: 1, doneMs: new(j.recordedDone(last)), request: request}, true
	}
	tick, exists := j.nextTick(last, now)
	return nextRun{tickMs: tick, dueMs: tick, attempt: 1}, exists
}

// request returns the operator's request with the earliest tick, and that tick. An extra run has the current time.
func (j *job) request(g *group, now int64) (request *mvccpb.KeyValue, tickMs int64) {
	request = g.view.Get(j.keys.requested)
	tickMs = now
	for _, kv := range g.view.Below(j.keys.requestedTicks) {
		requested, err := strconv.ParseInt(string(kv.Key[len(j.keys.requestedTicks):]), 10, 64)
		if err == nil && (request == nil || requested < tickMs) {
			request = kv
			tickMs = requested
		}
	}
	return request, tickMs
}

// repeatAt returns when the tick of last runs again, given that its claim is gone (J-4).
func (j *job) repeatAt(last *runRecord, now int64) (dueMs int64, isRepeated bool) {
	switch {
	case last == nil || !j.repeats && j.retries == 0:
		return 0, false
	case last.State == RunRunning:
		// A tick that has failed before is safe to run again, so an interruption doesn't end its retries.
		hasRetry := last.IsStopped || int64(last.countedAttempt()) <= int64(j.retries)
		return now, j.repeats || last.Attempt > 1 && hasRetry
	}
	return last.retryAt(now)
}

// recordedDone returns the time of the last tick, whatever its schedule was, or else that of the job's creation (J-3).
func (j *job) recordedDone(last *runRecord) int64 {
	if last == nil {
		return j.createdMs
	}
	return last.done()
}

// done returns the time up to which the ticks are done, by this replica's rules for the time zone.
func (j *job) done(last *runRecord) int64 {
	if offset := j.offsetIn(last); offset != nil {
		return j.schedule.DoneAfter(last.done(), *offset)
	}
	return j.recordedDone(last)
}

// offsetIn returns the offset in a record, if it's that of this schedule's zone.
func (j *job) offsetIn(record *runRecord) *int32 {
	if record == nil || record.Schedule != j.schedule.String() {
		return nil
	}
	return record.OffsetS
}

// nextTick returns the tick to run next, in the past or in the future (J-3).
func (j *job) nextTick(last *runRecord, now int64) (tick int64, exists bool) {
	first, exists := j.schedule.After(j.done(last))
	if !exists || first > now || j.missed == MissedAll {
		return first, exists
	}

	newest, exists := j.schedule.Until(now)
	newest = max(newest, first)
	if j.missed == MissedSkip && now-newest > lateMaxMs {
		return j.schedule.After(now)
	}
	return newest, exists
}

// recordOf returns the record with which next starts. modified is the revision of last.
func (j *job) recordOf(next nextRun, last *runRecord, modified, now int64) runRecord {
	record := runRecord{
		Schedule:  j.schedule.String(),
		DoneMs:    next.doneMs,
		OffsetS:   j.offsetIn(last),
		TickMs:    next.tickMs,
		Attempt:   next.attempt,
		State:     RunRunning,
		StartedMs: now,
	}
	isNewTick := next.attempt == 1 && next.request == nil
	if isNewTick {
		record.OffsetS = j.schedule.OffsetAt(next.tickMs)
		record.Skipped = j.schedule.CountBetween(j.done(last), next.tickMs)
		record.SkippedTotal = uint64(record.Skipped)
	}
	if last == nil {
		return record
	}

	record.Number = last.Number + 1
	if next.attempt > 1 {
		record.Stops = last.Stops
		if last.IsStopped {
			record.Stops = oneMore(last.Stops)
		}
	}
	record.Failing = last.withoutClaim().failures(modified)
	record.SkippedTotal += last.SkippedTotal
	if last.Schedule == record.Schedule && j.missed != MissedAll {
		record.Overruns = last.Overruns
		if isNewTick {
			record.Overruns = last.overrunsAt(j.schedule, modified, next.tickMs)
		}
	}
	return record
}

// claim returns the transaction that starts a run, if the keys are still as the view shows them (J-1).
func (j *job) claim(g *group, last *runRecord, next nextRun) change {
	keys := j.keys
	modified := g.view.Get(keys.last).ModRevision
	paused := g.view.Get(keys.paused).GetCreateRevision()
	record := j.recordOf(next, last, modified, j.client.store.NowMs())
	record.Runner = j.client.store.Process()

	txn := when(absent(keys.runner), modifiedAt(keys.last, modified), createdAt(keys.paused, paused))
	txn = txn.do(putLeased(g.session, keys.runner, record.Runner), record.put(keys.last))
	if last != nil {
		txn = txn.do(last.archive(keys))
	} else {
		txn = txn.do(clientv3.OpDelete(keys.created))
	}
	if next.request != nil {
		key := string(next.request.Key)
		txn.when = append(txn.when, modifiedAt(key, next.request.ModRevision))
		txn = txn.do(clientv3.OpDelete(key))
	}
	return txn
}
