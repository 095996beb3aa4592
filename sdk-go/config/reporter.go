package config

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	// reportTTL is the time for which the report of a dead reader remains.
	reportTTL     = 10 * time.Second
	withdrawalMax = time.Second
)

// progress is the state of a reader. Its lists have one element for each namespace, or none while they are unknown.
type progress struct {
	revisions []int64
	version   string
	// releases are those of the last accepted configuration.
	releases []int64
	proven   []int64

	// hasResponded is set once the reader has accepted or rejected the newest configuration.
	hasResponded bool
	rejection    *failure
	phase        phase
	trial        trialKind
	// turn numbers the requests for a turn.
	turn uint64
}

// turnNews is the reporter's response to the requests for a turn.
type turnNews struct {
	// granted is the number of the last request that has got its turn.
	granted uint64
	// stopped is the last version that another reader has stopped.
	stopped string
}

// reporter writes a reader's progress on a lease (CF-17), and requests its turns with these reports (CF-22).
type reporter struct {
	*settings
	progress latest[progress]
	news     latest[turnNews]
	// attempted is closed after the first attempt to report, and ended after the last one.
	attempted chan struct{}
	ended     chan struct{}

	session *store.Session
	// denied has the namespaces for which the missing right has caused a warning.
	denied   map[string]bool
	backoff  store.Backoff
	retryLog store.RetryLog

	turn     uint64
	standing standing
	wait     turnWait
}

func newReporter(s *settings) *reporter {
	return &reporter{
		settings:  s,
		attempted: make(chan struct{}),
		ended:     make(chan struct{}),
		denied:    map[string]bool{},
		wait:      turnWait{settings: s},
	}
}

func (r *reporter) run(ctx context.Context) {
	defer close(r.ended)
	defer r.withdraw(ctx)
	signalAttempt := sync.OnceFunc(func() { close(r.attempted) })

	for ctx.Err() == nil {
		now, validity := r.progress.get()
		// A standing is valid only for one request for a turn, and only while the reader waits.
		if now.turn != r.turn || now.phase != phaseWaiting {
			r.turn = now.turn
			r.standing = standing{}
		}

		position, err := r.write(ctx, now)
		if now.revisions != nil {
			signalAttempt()
		}
		if ctx.Err() == nil {
			r.untilDue(ctx, validity, now, position, err)
		}
	}
}

// untilDue handles the outcome of a report, and waits until the next one is due: after a failure, at the end of the
// progress's validity or of the lease, or when the reader's standing changes.
func (r *reporter) untilDue(ctx, validity context.Context, now progress, position int64, failed error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(validity, cancel)()

	if failed != nil {
		r.requeue()
		r.retryLog.Failed(r.store.Logger(), r.name, "release could not be reported", failed)
		_ = r.backoff.Wait(ctx) // New progress is reported at once.
		return
	}
	r.backoff.Reset()
	r.retryLog.Succeeded()
	if r.session != nil {
		defer context.AfterFunc(r.session.Context(), cancel)()
	}

	// The turn begins only now that the other readers can see it.
	news, _ := r.news.get()
	if r.standing.state == turnGranted {
		news.granted = r.turn
		r.news.set(news)
	}
	if r.turns == nil || now.phase != phaseWaiting || r.standing.state == turnGranted {
		r.wait.end()
		<-ctx.Done()
		return
	}

	next := r.wait.next(ctx, now.version, position, r.standing)
	if next.state == turnStopped && next != r.standing {
		news.stopped = now.version
		r.news.set(news)
		r.warn("release stopped, because another reader rejected it; publish another release, "+
			"or roll back twice to try it again", "reader", next.stoppedBy, "reason", next.reason)
	}
	r.standing = next
}

// requeue gives up a turn that has not begun, because the reader's place in the queue may be lost.
func (r *reporter) requeue() {
	if news, _ := r.news.get(); r.standing.state == turnGranted && news.granted != r.turn {
		r.standing = standing{}
	}
}

// withdraw writes a last report if others depend on it, and revokes the lease, which deletes the reports.
func (r *reporter) withdraw(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), withdrawalMax)
	defer cancel()
	r.wait.end()

	// A turn would outlast its report, and the rejection that ends a program must reach the others.
	last, _ := r.progress.get()
	if (r.turns != nil || last.rejection != nil) && r.session != nil && r.session.Check() == nil {
		r.standing = standing{}
		last.phase = phaseSettled
		_, _ = r.write(ctx, last) // If it fails, the turn ends at its limit.
	}
	r.closeSession(ctx)
}

func (r *reporter) closeSession(ctx context.Context) {
	if r.session != nil {
		_ = r.session.Close(ctx) // If it fails, the lease expires.
		r.session = nil
	}
}

// write puts the reports. It returns the revision of the one that counts for turns, or 0 if the reader has none.
func (r *reporter) write(ctx context.Context, now progress) (position int64, err error) {
	own := ownIndex(r.namespaces)
	if own < 0 || r.identity == nil || now.revisions == nil {
		return 0, nil
	}
	if r.session != nil && r.session.Check() != nil {
		// A restarted store renews all leases. If the old report outlasted the new one's creation, a publisher would
		// count it as a second reader that never confirms (CF-20).
		if _, err := r.store.Revoke(ctx, r.session.Lease()); store.IsOutage(err) {
			return 0, err
		}
		r.closeSession(ctx)
		r.requeue()
	}
	if r.session == nil {
		r.session, err = r.store.OpenSession(ctx, store.SessionOptions{TTL: reportTTL, Internal: true})
		if err != nil {
			return 0, err
		}
	}

	isPermitted := false
	for index, namespace := range r.namespaces {
		if isPlain(namespace) {
			continue
		}
		// The own namespace comes last, so its revision remains.
		position, err = r.put(ctx, namespace, r.describe(now, index))
		switch {
		case err == nil:
			isPermitted = true
		case !errors.Is(err, store.PermissionDenied):
			return 0, r.session.OrLost(err)
		case !r.denied[namespace]:
			r.denied[namespace] = true
			r.store.Logger().Warn("user may not report its release, so publishers do not wait for this reader; "+
				"grant role permit --config-report", "namespace", namespace)
		}
	}

	if !isPermitted {
		r.closeSession(ctx)
	}
	return position, nil
}

func (r *reporter) put(ctx context.Context, namespace string, entry report) (int64, error) {
	// A key that ends with a slash and its lease would count as a lock.
	key := keyOf(namespace, fmt.Sprintf("%s%x.json", readersFolder, uint64(r.session.Lease())))
	onLease := clientv3.WithLease(r.session.Lease())

	response, err := r.store.Put(ctx, key, string(encode(entry)), onLease)
	if err == nil && entry.Revision >= response.Header.GetRevision() {
		// The store was restored to an earlier revision, and publishers ignore a report about the future (CF-18).
		entry.Revision = response.Header.GetRevision()
		response, err = r.store.Put(ctx, key, string(encode(entry)), onLease)
	}
	if err != nil {
		return 0, err
	}
	return response.Header.GetRevision(), nil
}

// describe returns the report for the namespace with this index.
func (r *reporter) describe(now progress, index int) report {
	switch r.standing.state {
	case turnGranted:
		now.phase = phaseTrial
	case turnStopped:
		reason := "stopped, because reader " + r.standing.stoppedBy + " rejected the release: " + r.standing.reason
		now.phase = phaseStopped
		now.hasResponded = true
		now.rejection = &failure{reason: reason}
	}

	process := fmt.Sprintf("%s:%d", hostName(), os.Getpid())
	entry := report{identity: *r.identity, Process: process, Phase: now.phase, Trial: now.trial}
	if now.releases != nil {
		entry.Release = now.releases[index]
	}
	if now.hasResponded {
		entry.Revision = now.revisions[index]
	}
	if now.rejection != nil {
		entry.Rejection = new(shorten(now.rejection.reason, rejectionCharsMax))
		entry.StopsRelease = now.rejection.blamesRelease
	}
	if r.turns != nil {
		entry.Turns = &turnTerms{uint8(r.turns.Percent), uint64(r.turns.Limit.Milliseconds())}
	}
	if index == ownIndex(r.namespaces) {
		entry.Version = now.version
		// The other SDKs accept an empty list, but no null.
		entry.Proven = &proven{digest(encode(r.namespaces)), append([]int64{}, now.proven...)}
	}
	return entry
}
