package folkmoot

import (
	"context"
	"errors"
	"fmt"
	"math/bits"
	"sync"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	// stopMax is the time in which work must end after its time limit. Other replicas then go on without it (J-10).
	stopMax = 10 * time.Second
	// recordWait is the longest time for which a replica that stops waits for the record of its last run.
	recordWait = 2 * time.Second

	// On a slow link every run seems to meet an outage. The retries must end, or a bug would hold up all later ticks.
	outageRetries = 7

	retryDelayDefault = time.Second
	retryDelayMax     = 24 * time.Hour
	// retryDelayDoublesUpTo is the delay at which the doubling ends.
	retryDelayDoublesUpTo = 5 * time.Minute
)

// run does the work of a claimed tick, and records its end. After an error, the caller's session ends the claim.
func (j *job) run(ctx context.Context, claim *Fence, record runRecord) error {
	defer claim.session.Hold("tick", j.name)()
	defer claim.end(claim.released())
	defer claim.watchKey().Stop()
	j.runStarted = time.Now()
	state := RunInterrupted
	endMeter := jobRunMetrics.start(j.client.store, j.name)
	defer func() { endMeter(string(state)) }()

	graceful, cancelGrace := outlasting(ctx, j.grace)
	defer cancelGrace()
	failure := j.superviseWork(graceful, claim, record)

	recording, cancel := outlasting(ctx, recordWait)
	defer cancel()
	switch loss := claim.Check(); {
	case j.timeLimit != nil && errors.Is(loss, store.DeadlineExceeded):
		// Work that was stopped may return nil, or an error that hides the reason.
		failure = errors.New(j.overdueText())
	case errors.Is(loss, store.NotHeld):
		j.logger.Warn("claim was gone at the end of the run", "tick_ms", record.TickMs, "error", failure)
		return nil
	case loss != nil:
		return loss
	case graceful.Err() != nil:
		return j.recordStop(recording, claim, record)
	}

	record = j.conclude(recording, claim, record, failure)
	state = record.State
	return j.recordEnd(recording, claim, record)
}

// conclude returns the record of a run whose work has returned failure, which may be nil.
func (j *job) conclude(ctx context.Context, claim *Fence, record runRecord, failure error) runRecord {
	record = record.ended(failure, j.client.store.NowMs())
	if failure == nil {
		return record
	}

	// A longer outage would have interrupted the run, and the tick would run again.
	number := record.countedAttempt()
	mayOutlast := j.repeats && number <= outageRetries
	if int64(number) <= int64(j.retries) || mayOutlast && j.hasMetOutage(ctx, claim, failure) {
		record.RetryMs = new(*record.EndedMs + j.delayAfter(number).Milliseconds())
	}
	return record
}

// delayAfter returns the delay before the retry of the attempt with this number.
func (j *job) delayAfter(attempt uint32) time.Duration {
	delay := j.retryDelay
	for ; attempt > 1 && 0 < delay && delay < retryDelayDoublesUpTo; attempt-- {
		delay = min(2*delay, retryDelayDoublesUpTo)
	}
	return delay
}

// hasMetOutage reports whether an outage can explain the failure of the latest run.
func (j *job) hasMetOutage(ctx context.Context, claim *Fence, failure error) bool {
	if !isExplainedByOutage(failure, j.runStarted) {
		// The work may have given up early, or have used a client that this one can't see. A write that changes nothing
		// reveals an outage that still lasts.
		never := createdAt(j.keys.runner, -1)
		_, _ = when(never).do(putLeased(claim.session, j.keys.runner, "")).commitInTime(ctx, claim.session)
	}
	return isExplainedByOutage(failure, j.runStarted)
}

// superviseWork calls the work, beside the goroutines that watch its duration.
func (j *job) superviseWork(ctx context.Context, claim *Fence, record runRecord) error {
	var supervisors sync.WaitGroup
	defer supervisors.Wait()
	running, stop := context.WithCancel(claim.session.Context())
	defer stop()
	supervisors.Go(func() { j.warnOfPassingTicks(running) })
	if j.timeLimit != nil {
		supervisors.Go(func() { j.enforceTimeLimit(running, claim, record) })
	}

	ctx, cancel := store.Join(ctx, claim.valid)
	defer cancel()
	return j.work(ctx, &Tick{Fence: claim, Time: time.UnixMilli(record.TickMs), Attempt: int(record.Attempt)})
}

// warnOfPassingTicks warns of the first tick that passes, and then of the second, the fourth and so on.
func (j *job) warnOfPassingTicks(ctx context.Context) {
	started := time.Now()
	previous := j.client.store.NowMs()
	for passed := uint(1); ; passed++ {
		tick, exists := j.schedule.After(previous)
		if !exists || store.Sleep(ctx, time.UnixMilli(tick).Sub(time.UnixMilli(previous))) != nil {
			return
		}
		previous = tick
		if bits.OnesCount(passed) == 1 {
			j.logger.Warn("ticks pass while the job is still running", "passed", passed, "running_for", time.Since(started))
		}
	}
}

func (j *job) overdueText() string {
	return fmt.Sprintf("run exceeded its time limit time_limit=%v", *j.timeLimit)
}

func (j *job) enforceTimeLimit(ctx context.Context, claim *Fence, record runRecord) {
	if store.Sleep(ctx, *j.timeLimit) != nil {
		return
	}
	overdue := store.Errorf(store.DeadlineExceeded, "%s", j.overdueText())
	overdue.Cause = context.DeadlineExceeded
	claim.end(overdue)

	if store.Sleep(ctx, stopMax) != nil {
		return
	}
	j.logger.Error("work ignores its time limit, and only other replicas run ticks until it ends")
	failure := errors.New("work did not stop: " + j.overdueText())
	// If this fails, the end of the work tries again.
	_ = j.recordEnd(ctx, claim, j.conclude(ctx, claim, record, failure))
}

// recordStop marks a run as given up in an orderly stop, so that it does not count as a crash (J-5).
func (j *job) recordStop(ctx context.Context, claim *Fence, record runRecord) error {
	if j.grace > 0 {
		j.logger.Warn("run has not ended within the grace, and was interrupted", "grace", j.grace)
	}
	record.IsStopped = true
	_, err := claim.deleteKey(ctx, record.put(j.keys.last))
	return err
}

// recordEnd stores the end of a run and deletes its claim, in one transaction.
func (j *job) recordEnd(ctx context.Context, claim *Fence, record runRecord) error {
	logger := j.logger.With("tick_ms", record.TickMs)
	if record.RetryMs != nil && record.Error != nil {
		logger.Warn("job failed, the tick will run again", "error", *record.Error)
	} else if record.Error != nil {
		logger.Error("job failed", "error", *record.Error)
	}

	var backoff store.Backoff
	var retries store.RetryLog
	wasHeld, err := claim.deleteKey(ctx, record.put(j.keys.last))
	// A release without the result would make finished work run again.
	for isFull(err) && j.client.pause(ctx, backoff.Next()) == nil {
		retries.Failed(j.client.store.Logger(), j.name, "result of the work was not stored", err)
		wasHeld, err = claim.deleteKey(ctx, record.put(j.keys.last))
	}

	switch {
	case errors.Is(err, store.SessionLost):
		// The session has logged the loss of the tick.
	case err != nil:
		logger.Warn("end of the run was not recorded", "error", err)
	case !wasHeld:
		logger.Warn("claim was gone at the end of the run")
	}
	return err
}
