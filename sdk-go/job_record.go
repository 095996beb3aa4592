package folkmoot

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/redaction"
	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	// runsKept is the number of runs that a job keeps, including the last one (J-12).
	runsKept = 20
	// recordBytesMax bounds the work of the parser. A runner writes far less.
	recordBytesMax = 64 << 10
	// errorCharsMax is the most characters of a work's error that the store keeps.
	errorCharsMax = 1000
	// noRecord is the value of a job's record before its first run.
	noRecord = "null"

	// Clocks differ by less than futureMaxMs. A run that has ended further in the future was recorded with a wrong one.
	futureMaxMs = 60_000
)

// RunState is the state of a [JobRun].
type RunState string

const (
	// RunRunning means that the runner holds the claim.
	RunRunning RunState = "running"
	// RunSucceeded means that the work has returned nil.
	RunSucceeded RunState = "succeeded"
	// RunFailed means that the work has returned an error, or has exceeded its time limit.
	RunFailed RunState = "failed"
	// RunInterrupted means that the runner died, stopped or lost the claim. The work may be done in part, or whole.
	RunInterrupted RunState = "interrupted"
)

// JobRun is one run of a job. Its times come from the runner's clock.
type JobRun struct {
	// Tick is the scheduled time. For an extra run that an operator has requested, it is the time of the claim.
	Tick time.Time
	// Attempt counts the attempts at this tick, from 1.
	Attempt int
	// Runner is the replica, as instance:pid.
	Runner string
	State  RunState
	// Error is the first 1,000 characters of the work's error, with *** in place of secrets.
	Error   string
	Started time.Time
	// Ended is zero unless the end was recorded.
	Ended time.Time
	// Skipped counts the ticks that were skipped just before this run, up to 1,000 for a cron expression.
	Skipped int64
}

// LastRun returns the newest run of a job, or nil before the first. It fails with [ErrConflict] if other data occupies
// the job's record.
func (c *Client) LastRun(ctx context.Context, name string) (*JobRun, error) {
	if err := c.checkCall(ctx, name); err != nil {
		return nil, err
	}

	keys := keysOfJob(name)
	response, err := c.store.Txn(ctx).Then(clientv3.OpGet(keys.last), clientv3.OpGet(keys.runner)).Commit()
	if err != nil {
		return nil, err
	}
	stored := firstKeyAt(response, 0)
	if stored == nil {
		return nil, nil
	}
	last, err := parseRunRecord(stored)
	if last == nil {
		return nil, err
	}

	if isClaimed := firstKeyAt(response, 1) != nil; !isClaimed {
		return last.withoutClaim().public(), nil
	}
	return last.public(), nil
}

// jobKeys are the keys below the name of a job.
type jobKeys struct {
	last           string // the record of the last run
	created        string // the time of the job's creation, until its first run
	runner         string // the claim, on the lease of the runner
	runs           string // prefix of the ring of earlier records
	paused         string // exists while an operator has paused the job
	requested      string // exists from an operator's request for a run until its claim
	requestedTicks string // prefix of the requests for given ticks; each key ends with its tick
}

func keysOfJob(name string) jobKeys {
	return jobKeys{
		last:           name + "/last",
		created:        name + "/created",
		runner:         name + "/runner",
		runs:           name + "/runs/",
		paused:         name + "/paused",
		requested:      name + "/requested",
		requestedTicks: name + "/requested/",
	}
}

// runRecord is the JSON of a run, which all SDKs share. Times are in milliseconds since 1970.
type runRecord struct {
	Schedule string `json:"schedule"`
	// Number counts the runs, and selects the place in the ring.
	Number uint64 `json:"number"`
	// DoneMs is set for a requested run: the time up to which the schedule's ticks were done before it.
	DoneMs *int64 `json:"done_ms,omitempty"`
	// OffsetS is the seconds by which the runner took the schedule's zone to be ahead of UTC, at the time of done.
	OffsetS *int32 `json:"offset_s,omitempty"`
	// Failing holds the failures before this run.
	Failing *failureStreak `json:"failing,omitempty"`
	// SkippedTotal is the sum of Skipped over all runs of the job.
	SkippedTotal uint64 `json:"skipped_total"`
	// Overruns holds the overruns before this run, unless the job has recovered from them.
	Overruns *overrunStreak `json:"overruns,omitempty"`
	// Stops counts the earlier attempts at this tick that ended with an orderly stop. They cost no retry.
	Stops uint32 `json:"stops,omitempty"`
	// RetryMs is set for a failed run that is retried: the time from which its tick may run again.
	RetryMs *int64 `json:"retry_ms,omitempty"`
	// IsStopped distinguishes an orderly stop of the replica from a crash.
	IsStopped bool     `json:"is_stopped,omitempty"`
	TickMs    int64    `json:"tick_ms"`
	Attempt   uint32   `json:"attempt"`
	Runner    string   `json:"runner"`
	State     RunState `json:"state"`
	Error     *string  `json:"error"`
	StartedMs int64    `json:"started_ms"`
	EndedMs   *int64   `json:"ended_ms"`
	Skipped   uint32   `json:"skipped"`
}

// failureStreak describes the runs that have failed or crashed since the last success.
type failureStreak struct {
	SinceMs  int64   `json:"since_ms"`
	Revision int64   `json:"revision"`
	Runs     uint32  `json:"runs"`
	Error    *string `json:"error"` // of the last run; nil after a crash
}

// parseRunRecord returns nil before the first run, and fails if the key holds other data.
func parseRunRecord(kv *mvccpb.KeyValue) (*runRecord, error) {
	var record *runRecord
	isParsed := len(kv.Value) <= recordBytesMax && json.Unmarshal(kv.Value, &record) == nil
	if isParsed && record == nil {
		return nil, nil
	}

	states := []RunState{RunRunning, RunSucceeded, RunFailed, RunInterrupted}
	if isParsed && slices.Contains(states, record.State) && hasRequiredFields(kv.Value) {
		return record, nil
	}
	return nil, store.Errorf(store.Conflict, "key holds no record of a job, delete it or choose another name key=%q", kv.Key)
}

// hasRequiredFields keeps a missing tick from counting as 1970, after which a job would catch up on decades.
func hasRequiredFields(record []byte) bool {
	var fields map[string]*json.RawMessage
	if json.Unmarshal(record, &fields) != nil {
		return false
	}
	required := []string{"schedule", "tick_ms", "attempt", "runner", "state", "started_ms"}
	return !slices.ContainsFunc(required, func(name string) bool { return fields[name] == nil })
}

// done returns the time up to which the ticks of the schedule are done.
func (r runRecord) done() int64 {
	if r.DoneMs != nil {
		return *r.DoneMs
	}
	return r.TickMs
}

// withoutClaim returns the record as it stands when its claim is gone.
func (r runRecord) withoutClaim() runRecord {
	if r.State == RunRunning {
		r.State = RunInterrupted
	}
	return r
}

// ended returns the record of a run whose work has returned failure, which may be nil.
func (r runRecord) ended(failure error, nowMs int64) runRecord {
	r.EndedMs = &nowMs
	r.State = RunSucceeded
	if failure != nil {
		r.State = RunFailed
		r.Error = new(fmt.Sprintf("%.*s", errorCharsMax, redaction.Redact(failure.Error())))
	}
	return r
}

// countedAttempt returns the number of this attempt among those that count towards the retries.
func (r runRecord) countedAttempt() uint32 {
	return r.Attempt - min(r.Stops, r.Attempt)
}

// retryAt returns when the tick of a failed run may run again (J-4).
func (r runRecord) retryAt(nowMs int64) (dueMs int64, isRetried bool) {
	switch {
	case r.State != RunFailed || r.RetryMs == nil:
		return 0, false
	case r.EndedMs == nil || *r.EndedMs > nowMs+futureMaxMs:
		return nowMs, true
	}
	return *r.RetryMs, true
}

// failures returns the failures up to and including this run, whose record has the given revision (J-5).
func (r runRecord) failures(revision int64) *failureStreak {
	switch {
	case r.State == RunSucceeded:
		return nil
	case r.State == RunRunning, r.State == RunInterrupted && r.IsStopped:
		return r.Failing
	}

	streak := failureStreak{SinceMs: r.StartedMs, Revision: revision}
	if r.Failing != nil {
		streak = *r.Failing
	} else if r.EndedMs != nil {
		streak.SinceMs = *r.EndedMs
	}

	streak.Runs = oneMore(streak.Runs)
	streak.Error = nil
	if r.State == RunFailed {
		streak.Error = new(fmt.Sprintf("%.*s", errorCharsMax, r.public().Error))
	}
	return &streak
}

func (r runRecord) put(key string) clientv3.Op {
	// A record consists of numbers and text, so encoding cannot fail.
	value, _ := json.Marshal(r)
	return clientv3.OpPut(key, string(value))
}

// archive returns the put that keeps this record when the next run begins.
func (r runRecord) archive(keys jobKeys) clientv3.Op {
	// The last run has a key of its own.
	place := r.Number % (runsKept - 1)
	return r.withoutClaim().put(fmt.Sprint(keys.runs, place))
}

func (r runRecord) public() *JobRun {
	run := &JobRun{
		Tick:    time.UnixMilli(r.TickMs),
		Attempt: int(r.Attempt),
		Runner:  r.Runner,
		State:   r.State,
		Started: time.UnixMilli(r.StartedMs),
		Skipped: int64(r.Skipped),
	}
	if r.Error != nil {
		run.Error = *r.Error
	}
	if r.EndedMs != nil {
		run.Ended = time.UnixMilli(*r.EndedMs)
	}
	return run
}

// oneMore increments a stored counter without overflow.
func oneMore(count uint32) uint32 {
	return min(count, math.MaxUint32-1) + 1
}
