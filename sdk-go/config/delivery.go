package config

import (
	"cmp"
	"context"
	"reflect"
	"slices"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// keyFileInterval is the time between two looks at the key file, while a release with secrets is invalid.
const keyFileInterval = time.Second

// failure is the reason why the program does not run a configuration.
type failure struct {
	reason error
	// blamesRelease is set if the program has worked until the newest release, which is therefore the likely cause.
	blamesRelease bool
}

// delivery decides which configuration the program receives, and which one counts as accepted (CF-4, CF-22, CF-23).
//
// A valid configuration from the store is the target. It is delivered in the reader's batch, is checked during the
// change callback, and is then accepted. Only an accepted configuration is cached, and reported as running. One
// goroutine owns all fields.
type delivery[T any] struct {
	*loader[T]
	state[T]
	reader   *Reader[T]
	reporter *reporter
	meters   *meters
	// opened receives nil when the first configuration is accepted, or the error after which none is left to try.
	opened chan error

	// newest is nil until the store has responded. It yields either the target or the error invalid.
	newest     *received
	target     *candidate[T]
	invalid    error
	isTooLarge bool
	keyDigest  string

	accepted *candidate[T]
	// rejection is the callback's rejection of the target.
	rejection *failure
	// isRetrying is set if the program has taken its rejection back, and may try again although the release has failed.
	isRetrying bool
	// ticket numbers the requests for a slot. A grant is valid only for its request.
	ticket uint64
	checkPeriod[T]
}

func newDelivery[T any](l *loader[T], reader *Reader[T], reporter *reporter, start beginning[T]) *delivery[T] {
	d := &delivery[T]{loader: l, reader: reader, reporter: reporter, opened: make(chan error, 1), newest: start.newest}
	d.isStale = start.newest == nil
	d.earlier = start.earlier
	d.deliver(start.first)
	d.isRoutineStart = start.isRoutine
	return d
}

func (d *delivery[T]) run(ctx context.Context, updates <-chan update) {
	d.meters = newMeters(d.settings, d.delivered.releases)
	defer d.meters.close()
	if d.newest != nil {
		d.receive(ctx, d.newest)
	}

	isOpen := false
	// A validator or a callback that fails because the reader closes has not rejected the release.
	for ctx.Err() == nil {
		granted, validity := d.reporter.granted.get()
		d.advance(granted == d.ticket)
		d.publish()

		if d.accepted == nil && d.failing != nil && !d.isChecking {
			d.opened <- d.failing.reason
			return
		}
		if d.accepted != nil && !isOpen {
			isOpen = true
			d.opened <- nil
		}
		d.startCallback()

		select {
		case message := <-updates:
			d.handleUpdate(ctx, message)
		case err := <-d.outcome:
			d.endCallback(ctx, err)
		case <-d.overdue:
			d.warn("change callback is still running, so the release is not reported", "since", d.calledAt)
		case <-d.reader.retries:
			d.retry()
		case <-d.nextLookAtKey():
			if keyFileDigest(d.keyFile) != d.keyDigest {
				d.isRetrying = true
				d.receive(ctx, d.newest)
			}
		case <-validity.Done():
		case <-ctx.Done():
		}
	}
}

// nextLookAtKey returns nil unless another key could make the newest release valid. A key may arrive after its release.
func (d *delivery[T]) nextLookAtKey() <-chan time.Time {
	if d.invalid == nil || d.isTooLarge || d.keyFile == "" || !d.newest.layers.mayHaveCiphertext() {
		return nil
	}
	return time.After(keyFileInterval)
}

func (d *delivery[T]) handleUpdate(ctx context.Context, message update) {
	d.isStale = message.isStale
	if message.received != nil {
		d.receive(ctx, message.received)
	}
	if message.tooLarge != nil && !d.isTooLarge {
		d.isTooLarge = true
		// The revision that made it too large is unknown.
		d.announceRejection(d.delivered.revision, message.tooLarge)
	}
}

// receive makes the store's content the target, or announces that it is invalid.
func (d *delivery[T]) receive(ctx context.Context, newest *received) {
	d.hasSeenSecrets = d.hasSeenSecrets || newest.mayHaveSecrets

	hasSameItems := d.newest != nil && d.newest.layers.equal(newest.layers)
	// Another reader has only changed the state of the release, which needs neither a validation nor a new response.
	if hasSameItems && !d.isTooLarge && newest.differsOnlyInState(d.newest) {
		d.newest.statuses = newest.statuses
		return
	}

	// A new release ends the rejection of the previous one, and needs a new slot.
	if !hasSameItems || d.newest.version != newest.version {
		d.rejection = nil
		d.isRetrying = false
		d.ticket++
		// A failure that began before this release is not its fault.
		if d.failing != nil {
			d.failing = &failure{reason: d.failing.reason}
		}
	}

	isAnnounced := hasSameItems && d.invalid != nil && !d.isTooLarge
	isOneRelease := d.isOneRelease(newest)
	d.newest = newest
	d.isTooLarge = false
	d.keyDigest = keyFileDigest(d.keyFile)
	d.target, d.invalid = d.loadTarget(ctx, isOneRelease)

	switch {
	case ctx.Err() != nil:
	case d.invalid != nil && !isAnnounced:
		d.announceRejection(newest.revision, d.invalid)
	case d.invalid == nil && d.rejection == nil:
		d.rejected = nil
	case d.invalid == nil && d.rejected == nil:
		d.announceRejection(newest.revision, d.rejection.reason)
	}
}

func (d *delivery[T]) loadTarget(ctx context.Context, isOneRelease bool) (*candidate[T], error) {
	// A release for other readers, or the return to the running one, needs no validation.
	lastGood := cmp.Or(d.accepted, d.delivered)
	for _, known := range []*candidate[T]{d.delivered, lastGood} {
		if known.source == Live && known.layers.equal(d.newest.layers) {
			return &candidate[T]{known.parsed, d.newest.content}, nil
		}
	}
	target, err := d.load(ctx, d.newest.content, Live, lastGood)
	if err == nil && isOneRelease {
		if err := checkRenames(lastGood.parsed, target.parsed); err != nil {
			return nil, d.fault(d.newest.content, store.Rejected, d.name, err)
		}
	}
	return target, err
}

// isOneRelease reports whether next differs from the last good configuration by one release, and by rejected ones.
// Several releases may each be right although they look wrong together. A retry says that the release is meant.
func (d *delivery[T]) isOneRelease(next *received) bool {
	if d.target == nil && d.invalid == nil {
		return false
	}
	if d.newest.layers.equal(next.layers) {
		return d.invalid != nil && d.newest.version == next.version
	}
	var steps int64
	for index, release := range next.releases {
		steps += release - d.newest.releases[index]
	}
	wasRejected := d.invalid != nil || d.newest.statuses.state(d.newest.version) == stateFailed
	return steps == 1 && (wasRejected || cmp.Or(d.accepted, d.delivered).hasValuesOf(d.target))
}

func (d *delivery[T]) announceRejection(revision int64, reason error) {
	d.store.Logger().Warn("configuration rejected, keeping the last valid one", "error", reason)
	d.rejected = &Event[T]{Kind: Rejected, Revision: revision, Err: reason}
}

// usableTarget returns nil if the newest configuration is invalid, or if the program has rejected it.
func (d *delivery[T]) usableTarget() *candidate[T] {
	if d.rejection != nil {
		return nil
	}
	return d.target
}

func (d *delivery[T]) isTargetDelivered() bool { return d.delivered.hasValuesOf(d.usableTarget()) }

// advance delivers the target, if the program may receive it now.
func (d *delivery[T]) advance(hasSlot bool) {
	target := d.usableTarget()
	isUnchanged := d.isTargetDelivered()
	switch {
	case target == nil:
	case isUnchanged && d.delivered.source == Live:
		d.renumber(target.content)
	case d.isChecking:
		// Only a rollback follows a health check period without a slot.
		if !isUnchanged && target.hasValuesOf(d.accepted) {
			d.deliver(target)
		}
	// Equal values need no slot: they only replace those from the cache or a fallback.
	case isUnchanged || (hasSlot || d.restart == nil) && !d.isStopped():
		d.deliver(target)
	}
}

// renumber takes over a release with the delivered values. The cache takes its items too, because it must keep neither
// a secret in the clear nor a ciphertext for a retired key.
func (d *delivery[T]) renumber(stored content) {
	if slices.Equal(stored.releases, d.delivered.releases) && stored.layers.equal(d.delivered.layers) {
		return
	}
	d.delivered = &candidate[T]{d.delivered.parsed, stored}
	if d.accepted != nil && d.accepted.parsed == d.delivered.parsed {
		d.accepted = d.delivered
		d.save(d.accepted, false)
	}
}

// deliver passes a configuration to the program. Without a change callback, it is accepted at once.
func (d *delivery[T]) deliver(next *candidate[T]) {
	d.delivered = next
	d.isRoutineStart = false
	d.ticket++
	if d.apply == nil {
		d.accept()
		return
	}
	d.isChecking = true
	d.needsCall = true
}

func (d *delivery[T]) accept() {
	d.accepted = d.delivered
	d.isChecking = false
	d.failing = nil
	d.earlier = nil
	d.save(d.accepted, d.rejection != nil)
}

// publish passes the state to the program, and then to the meters and the reporter.
func (d *delivery[T]) publish() {
	d.reader.current.Store(d.delivered.value)
	d.reader.state.set(d.state)
	d.meters.update(d.delivered.releases, d.isStale)
	if d.newest == nil {
		return
	}

	// A needless report would cost the reader its place in the queue.
	now := d.progress()
	if before, _ := d.reporter.progress.get(); !reflect.DeepEqual(before, now) {
		if now.phase == phaseStopped && before.phase != phaseStopped {
			d.warn("release stopped", "reason", now.rejection)
		}
		d.reporter.progress.set(now)
	}
}

// progress returns the response to the newest configuration, as far as there is evidence.
func (d *delivery[T]) progress() progress {
	now := progress{revisions: d.newest.revisions, version: d.newest.version, ticket: d.ticket}
	now.statuses = d.newest.statuses.withFailuresOnly()
	if d.accepted != nil {
		now.releases = d.accepted.releases
	}

	hasTriedTarget := d.isTargetDelivered() && !d.isChecking
	objection := d.rejection
	if d.invalid != nil {
		objection = &failure{reason: d.invalid, blamesRelease: true}
	} else if hasTriedTarget {
		objection = d.failing
	}
	if objection != nil {
		// Each reason that reaches the store passes here, whether it ends up in a report or in a release's state.
		now.rejection = reasonForStore(objection.reason, d.hasSeenSecrets)
		// The failure of a program that has never worked is no evidence against a release.
		if objection.blamesRelease && d.accepted != nil {
			now.outcome = outcomeRejected
		}
	} else if hasTriedTarget {
		now.outcome = outcomeAccepted
		now.unused = d.delivered.unused
	}

	switch {
	case d.isChecking:
		now.phase = phaseChecking
	case objection != nil || hasTriedTarget:
		now.phase = phaseSettled
	case d.isStopped():
		now.phase = phaseStopped
		now.rejection = d.newest.statuses.stopReason(d.newest.version)
	default:
		now.phase = phaseWaiting
	}

	switch {
	case !d.isRoutineStart || !d.isChecking:
		now.check = checkChange
	case d.isTargetDelivered():
		now.check = checkRepeatsNewest
	default:
		now.check = checkRepeatsEarlier
	}
	return now
}

// isStopped reports whether the program must not try the newest release.
func (d *delivery[T]) isStopped() bool {
	return !d.isRetrying && !mayTry(d.newest.statuses.state(d.newest.version), d.accepted != nil)
}
