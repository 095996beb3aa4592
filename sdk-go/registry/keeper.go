package registry

import (
	"cmp"
	"context"
	"errors"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/healthcheck"
	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	deregisterTimeout = 4 * time.Second
	// reasonInterval is the shortest time between two writes that change only the reason.
	reasonInterval = time.Minute
	// earlierLeasesMax bounds the leases that wait for their revocation. Further ones expire by themselves.
	earlierLeasesMax = 16
)

// keeper is the goroutine behind a Registration.
type keeper struct {
	*Registration
	*settings
	prefix string
	// epoch counts the sessions in which the record was written.
	epoch    uint64
	retryLog store.RetryLog
	// reasonDue is the earliest time for a write that changes only the reason.
	reasonDue time.Time

	// tenure is nil without a session.
	tenure *tenure
	// earlierLeases may still hold the record. To revoke one before it has moved would remove a live instance.
	earlierLeases []clientv3.LeaseID
	// renewals has a function for each earlier lease that is kept alive, which ends that.
	renewals []context.CancelFunc
	// unconfirmed has the start of each health that a write without a response may have stored.
	unconfirmed map[Health]int64
}

// tenure is the state of the record within one session.
type tenure struct {
	session *store.Session
	// revision is the last known modification of the key, or 0 if it counts as absent.
	revision   int64
	wasWritten bool
	wasDeleted bool
}

func (k *keeper) name() string { return k.instance.Service + "/" + k.instance.ID }
func (k *keeper) key() string  { return k.prefix + k.name() }

// start runs the keeper. The channel receives the result of Register.
func (k *keeper) start() <-chan error {
	life, stop := context.WithCancelCause(k.store.Context())
	k.stop = stop
	k.unconfirmed = map[Health]int64{}
	begun := make(chan error, 1)

	isRunning := k.store.Go(func(clientLife context.Context) {
		removeHook := k.store.OnClose(func(ctx context.Context) { _ = k.Deregister(ctx) })
		defer removeHook()

		err := k.begin(life)
		k.id = k.instance.ID
		begun <- err
		if err == nil {
			k.store.Go(func(context.Context) { k.runChecks(life) })
			k.run(life)
		}
		stop(nil)

		k.endError = k.deregister(clientLife, context.Cause(life))
		if k.endError != nil && err == nil {
			k.store.Logger().Warn("deregistration not confirmed, the record expires after its TTL",
				"name", k.name(), "error", k.endError)
		}
		close(k.events)
		close(k.ended)
	})
	if !isRunning {
		begun <- store.Errorf(store.Closed, "client is closed")
	}
	return begun
}

// begin makes the first attempt, the only one that follows onConflict. An outage is no error.
func (k *keeper) begin(ctx context.Context) error {
	err := k.register(ctx, k.onConflict)
	if ctx.Err() != nil {
		// A caller that has cancelled the registration does not receive this error.
		return store.Errorf(store.Closed, "client is closed")
	}
	if !store.IsOutage(err) && !errors.Is(err, store.SessionLost) {
		return err
	}

	if k.onConflict == Suffix {
		// The caller receives the id now, so it must be free later. The attempt may have put a record under the old one.
		k.leaveSession()
		k.addSuffix()
	}
	k.store.Logger().Warn("instance not registered yet, retrying in the background", "name", k.name(), "error", err)
	return nil
}

// run keeps the instance registered until ctx ends, or until another client takes or deletes its record.
func (k *keeper) run(ctx context.Context) {
	// After an outage of the store, the record must move before its old lease expires.
	backoff := store.BackoffWithin(k.ttl)
	isRegistered := k.epoch > 0
	for {
		var err error
		if isRegistered {
			err = k.keep(ctx)
		} else {
			err = k.registerAgain(ctx)
		}
		isRegistered = err == nil

		switch {
		case ctx.Err() != nil:
			return
		// After a start without the store, the id may belong to an earlier process until its lease expires.
		case errors.Is(err, store.AlreadyRegistered) && k.epoch > 0:
			k.store.Logger().Warn("registration lost, another client has taken or deleted its record", "name", k.name())
			k.events <- RegistrationEvent{Kind: Conflict, Epoch: k.epoch}
			return
		case errors.Is(err, store.SessionLost):
			backoff.Reset()
			_ = backoff.Wait(ctx)
		case err != nil:
			k.retryLog.Failed(k.store.Logger(), k.name(), "registration failed", err)
			_ = store.Sleep(ctx, backoff.NextAfter(err))
		}
	}
}

func (k *keeper) registerAgain(ctx context.Context) error {
	before := k.epoch
	err := k.register(ctx, Fail)
	// The last place in the queue is for a conflict.
	if k.epoch > before && len(k.events) < eventsMax {
		k.events <- RegistrationEvent{Kind: Reregistered, Epoch: k.epoch}
	}
	return err
}

// register writes the record with a live session.
func (k *keeper) register(ctx context.Context, onConflict OnConflict) error {
	if k.tenure == nil || k.tenure.session.Check() != nil {
		k.renewLostLease(ctx)
		k.leaveSession()
		session, err := k.store.OpenSession(ctx, store.SessionOptions{
			TTL:             k.ttl,
			AllowShortTTL:   true,
			Bind:            k.store.Binding() != store.BindNone,
			KeepLeaseOnLoss: true,
		})
		if err != nil {
			return err
		}
		k.tenure = &tenure{session: session}
	}

	if err := k.write(ctx, onConflict); err != nil {
		return err
	}
	if !k.tenure.wasWritten {
		k.tenure.wasWritten = true
		k.tenure.session.Hold("session of the registration", k.name())
		k.epoch++
		k.retryLog.Succeeded()
		k.revokeEarlierLeases()
	}
	return nil
}

// renewLostLease keeps the record alive until it has moved, or until ctx ends. The lease outlives its session if the
// store was down, and a full store grants no other.
func (k *keeper) renewLostLease(ctx context.Context) {
	if k.tenure == nil || len(k.renewals) >= earlierLeasesMax {
		return
	}
	lost := k.tenure.session
	ctx, cancel := context.WithCancel(ctx)
	k.renewals = append(k.renewals, cancel)
	k.store.Go(func(context.Context) { k.store.Renew(ctx, lost.Lease(), lost.TTL()) })
}

func (k *keeper) leaveSession() {
	if k.tenure == nil {
		return
	}
	k.tenure.session.Detach()
	if len(k.earlierLeases) < earlierLeasesMax {
		k.earlierLeases = append(k.earlierLeases, k.tenure.session.Lease())
	}
	k.tenure = nil
}

func (k *keeper) revokeEarlierLeases() {
	for _, cancel := range k.renewals {
		cancel()
	}
	k.renewals = nil

	for _, lease := range k.earlierLeases {
		k.store.Abandon(lease)
	}
	k.earlierLeases = nil
}

// keep writes each new health and repairs each edit of the record, until it meets an error.
func (k *keeper) keep(ctx context.Context) error {
	view, err := k.store.OpenView(ctx, store.Key(k.key()), nil)
	if err != nil {
		return err
	}
	defer view.Close()

	for {
		if err := k.awaitDifference(ctx, view); err != nil {
			return err
		}
		if err := k.write(ctx, Fail); err != nil {
			return err
		}
		k.retryLog.Succeeded()
	}
}

// awaitDifference returns nil when the record needs a write.
func (k *keeper) awaitDifference(ctx context.Context, view *store.View) error {
	session := k.tenure.session
	for {
		_, hasEvent, err := view.Poll()
		if err := cmp.Or(ctx.Err(), session.Check(), err); err != nil {
			return err
		}
		if hasEvent {
			continue
		}

		// A view that is behind the last write shows no edit.
		if view.Revision() > k.tenure.revision && view.Get(k.key()).GetModRevision() != k.tenure.revision {
			return nil
		}
		state, changed := k.state()
		if state.wanted.health != k.instance.Health || state.sinceMs != k.instance.SinceMs {
			k.reasonDue = time.Time{}
			return nil
		}
		var reasonIsDue <-chan time.Time
		if state.wanted.reason != k.instance.Reason {
			reasonIsDue = time.After(time.Until(k.reasonDue))
		}

		select {
		case <-reasonIsDue:
			k.reasonDue = time.Now().Add(reasonInterval)
			return nil
		case <-changed:
		case <-view.Ready():
		case <-session.Context().Done():
		case <-ctx.Done():
		}
	}
}

func (k *keeper) runChecks(ctx context.Context) {
	if k.checker == nil {
		return
	}
	for ctx.Err() == nil {
		if result := k.checker.run(ctx); ctx.Err() == nil {
			k.update(func(state *healthState) { k.checker.count(result, state) })
		}
		_ = store.Sleep(ctx, healthcheck.Interval)
	}

	// Close waits for a check that respects its context, and does not hang on any other.
	patience, cancel := context.WithTimeout(context.WithoutCancel(ctx), cancelledCheckWait)
	defer cancel()
	k.checker.runner.AwaitOpenCall(patience)
}

// deregister removes the record and the leases. cause is that of the registration's end.
func (k *keeper) deregister(ctx context.Context, cause error) error {
	ctx, cancel := context.WithTimeout(ctx, deregisterTimeout)
	defer cancel()

	leases := k.earlierLeases
	if k.tenure != nil {
		leases = append(leases, k.tenure.session.Lease())
		// A keepalive after the revocation would be logged as a loss.
		k.tenure.session.Detach()
	}
	hasLastState := k.setLastState(cause)

	var firstError error
	for _, lease := range leases {
		removeError := k.remove(ctx, lease, hasLastState)
		// The revocation also stops a write that is still on its way.
		_, revokeError := k.store.Revoke(ctx, lease)
		if revokeError != nil {
			k.store.Abandon(lease)
		}
		firstError = cmp.Or(firstError, removeError, revokeError)
	}
	return firstError
}

// setLastState reports whether a write must precede the deletion: the last record is Down exactly after a crash.
func (k *keeper) setLastState(cause error) bool {
	state, _ := k.state()
	failure, hasCrashed := errors.AsType[crash](cause)
	isPausedByOperator := state.wanted.health.isDeliberate() && state.wanted.by == byOperator
	_, mayBeDown := k.unconfirmed[Down]

	switch {
	case hasCrashed && !isPausedByOperator:
		state.set(failure.report)
	case state.written == Down || mayBeDown:
		state.set(shuttingDown)
	default:
		return false
	}
	k.instance.setReport(state.wanted, state.sinceMs)
	return true
}
