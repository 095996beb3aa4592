package registry

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/healthcheck"
	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	deregisterTimeout = 4 * time.Second
	// earlierLeasesMax bounds the leases that wait for their revocation. Further ones expire by themselves.
	earlierLeasesMax = 16
)

// keeper is the goroutine behind a Registration.
type keeper struct {
	*Registration
	*settings
	upkeep
	writer *recordWriter

	// epoch counts the sessions in which the record was written.
	epoch    uint64
	retryLog store.RetryLog

	// tenure is nil without a session.
	tenure *tenure
	// earlierLeases may still hold the record. To revoke one before it has moved would remove a live instance.
	earlierLeases []clientv3.LeaseID
	// renewals has the leases that are kept alive until the record has moved, each with the function that ends that.
	renewals map[clientv3.LeaseID]context.CancelFunc
}

// tenure is one session of a registration.
type tenure struct {
	session    *store.Session
	wasWritten bool
}

func (r Registry) newKeeper(registration *Registration, chosen *settings) *keeper {
	state := workerState{
		layout: r.layout,
		own:    newWorker(),
		last:   newSharedRecord(*chosen.instance, r.store.InstanceID().Text),
		dead:   map[clientv3.LeaseID]bool{},
	}
	return &keeper{
		Registration: registration,
		settings:     chosen,
		writer:       &recordWriter{workerState: state, store: r.store},
		renewals:     map[clientv3.LeaseID]context.CancelFunc{},
	}
}

func (k *keeper) name() string { return k.instance.Service + "/" + k.id }

func (k *keeper) service() serviceName { return serviceName{k.instance.Namespace, k.instance.Service} }

// start runs the keeper. The channel receives the result of Register.
func (k *keeper) start() <-chan error {
	life, stop := context.WithCancelCause(k.store.Context())
	k.stop = stop
	begun := make(chan error, 1)

	isRunning := k.store.Go(func(clientLife context.Context) {
		removeHook := k.store.OnClose(func(ctx context.Context) { _ = k.Deregister(ctx) })
		defer removeHook()
		endCount := callees.register(k.service())

		err := k.begin(life)
		begun <- err
		if err == nil {
			k.store.Go(func(context.Context) { k.runChecks(life) })
			k.run(life)
		}
		stop(nil)
		endCount()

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
	if k.tenure != nil && k.tenure.session.Check() != nil {
		// The lease outlives its session if the store was down, and a full store grants no other.
		k.renew(ctx, k.tenure.session.Lease(), k.tenure.session.TTL())
		k.leaveSession()
	}
	if k.tenure == nil {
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

	k.applyWanted()
	k.applyCalls()
	if k.tenure.wasWritten {
		// The watch has ended, and the last write may have been applied without a response.
		if err := k.writer.read(ctx); err != nil {
			return k.tenure.session.OrLost(err)
		}
		return k.afterWrite(ctx, k.writer.write(ctx, Fail))
	}

	if err := k.afterWrite(ctx, k.writer.join(ctx, k.tenure.session.Lease(), onConflict)); err != nil {
		return err
	}
	k.tenure.wasWritten = true
	k.tenure.session.Hold("session of the registration", k.name())
	k.epoch++
	k.revokeEarlierLeases()
	return nil
}

// renew keeps a lease alive until the record has moved, or until ctx ends.
func (k *keeper) renew(ctx context.Context, lease clientv3.LeaseID, ttl time.Duration) {
	if k.renewals[lease] != nil || len(k.renewals) >= earlierLeasesMax {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	k.renewals[lease] = cancel
	k.store.Go(func(context.Context) { k.store.Renew(ctx, lease, ttl) })
}

func (k *keeper) stopRenewals() {
	for _, cancel := range k.renewals {
		cancel()
	}
	clear(k.renewals)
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
	for _, lease := range k.earlierLeases {
		k.store.Abandon(lease)
	}
	k.earlierLeases = nil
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

// deregister leaves the record and revokes the leases. cause is the reason for the registration's end.
func (k *keeper) deregister(ctx context.Context, cause error) error {
	ctx, cancel := context.WithTimeout(ctx, deregisterTimeout)
	defer cancel()

	leases := k.earlierLeases
	if k.tenure != nil {
		leases = append(leases, k.tenure.session.Lease())
	}
	if len(leases) == 0 {
		return nil
	}

	w := k.writer
	firstError := w.leave(ctx, cause)
	// A keepalive after the revocation would be logged as a loss.
	k.leaveSession()

	// If the record may still have one of these leases, a sibling takes it over before that expires.
	mayHoldRecord := firstError != nil || slices.Contains(leases, leaseOf(w.stored))
	if mayHoldRecord && len(w.siblings().workers) > 0 {
		return firstError
	}

	for _, lease := range leases {
		// The revocation also stops a write that is still on its way.
		_, err := k.store.Revoke(ctx, lease)
		if err != nil {
			k.store.Abandon(lease)
		}
		firstError = cmp.Or(firstError, err)
	}
	return firstError
}
