package registry

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"sync"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// eventsMax is the number of events that wait for the caller. Further ones are dropped, except for a conflict.
const eventsMax = 64

// RegistrationEventKind distinguishes the events of a [Registration].
type RegistrationEventKind int

const (
	// Reregistered follows a lost session, or a start without the store.
	Reregistered RegistrationEventKind = iota + 1
	// Conflict ends the registration: another instance has taken the id, or the record was deleted twice.
	Conflict
)

// RegistrationEvent is an event of a [Registration].
type RegistrationEvent struct {
	Kind RegistrationEventKind
	// Epoch is the number of sessions in which the instance has been registered.
	Epoch uint64
}

// Registration keeps an instance registered. It is safe for concurrent use.
type Registration struct {
	store  *store.Store
	id     string
	events chan RegistrationEvent
	// stop makes the keeper deregister the instance. A cause of the type crash marks it as Down first.
	stop context.CancelCauseFunc
	// ended is closed after the keeper has set endError.
	ended    chan struct{}
	endError error

	mutex  sync.Mutex
	health healthState
	// changed is closed and replaced at each update of health.
	changed chan struct{}
}

var errNoRegistration = invalid("registration is missing, create one with Registry.Register")

func (r *Registration) isZero() bool { return r == nil || r.store == nil }

// crash is the cause with which Fail stops a registration.
type crash struct{ report }

func (c crash) Error() string { return c.reason }

// Register announces an instance at addr, the host:port that callers use. Listen there first.
//
// The instance stays registered until [Registration.Deregister], or until the client is closed. ctx covers only this
// call. If the store is unavailable, Register succeeds after the request timeout, with a warning in the log. The
// instance is then registered when the store is back and its id is free.
//
// Registrations with the same service, id and address are the workers of one instance. It has the best health that any
// of them reports, and stays registered until the last one ends.
//
// With FOLKMOOT_PASSIVE, it succeeds without writing anything.
//
// It fails with [folkmoot.ErrAlreadyRegistered] if another instance has the id, and with
// [folkmoot.ErrInvalidArgument] for an address such as ":80" or "0.0.0.0:80".
func (r Registry) Register(ctx context.Context, service, addr string, options ...Option) (*Registration, error) {
	chosen, err := r.settingsOf(service, addr, options)
	if err := cmp.Or(err, store.ContextError(ctx)); err != nil {
		return nil, err
	}

	registration := &Registration{
		store:   r.store,
		id:      chosen.instance.ID,
		events:  make(chan RegistrationEvent, eventsMax+1),
		ended:   make(chan struct{}),
		changed: make(chan struct{}),
	}
	registration.health.set(newReport(chosen.instance.Health, "", byProcess))
	if chosen.checker != nil && chosen.instance.Health == Up {
		registration.health.setByCheck(chosen.checker.run(ctx))
	}
	chosen.instance.setReport(registration.health.wanted, registration.health.sinceMs)
	if ctx.Err() != nil {
		return nil, store.ContextError(ctx)
	}

	if r.store.IsPassive() {
		r.store.Logger().Warn("FOLKMOOT_PASSIVE is set, so the instance is not registered", "service", service)
		return registration.asPassive(), nil
	}

	select {
	case err = <-r.newKeeper(registration, chosen).start():
	case <-ctx.Done():
		err = store.ContextError(ctx)
	}
	if err != nil {
		registration.stop(nil)
		return nil, err
	}
	return registration, nil
}

// asPassive completes a registration that writes nothing, and ends like any other (C-24).
func (r *Registration) asPassive() *Registration {
	life, stop := context.WithCancelCause(r.store.Context())
	r.stop = stop
	context.AfterFunc(life, func() {
		close(r.events)
		close(r.ended)
	})
	return r
}

func (r Registry) settingsOf(service, addr string, options []Option) (*settings, error) {
	instance := newInstance(addr)
	chosen := &settings{instance: instance, ttl: store.DefaultTTL}
	if err := cmp.Or(r.check(), chosen.apply(options)); err != nil {
		return nil, err
	}
	if r.layout.format != native {
		return nil, invalid("namespace is read-only, register and stop its instances through their framework "+
			"namespace=%q", r.layout.namespace)
	}

	instance.Namespace = r.layout.namespace
	instance.Service = service
	instance.Incarnation = uniqueName()
	instance.TTLSeconds = uint64(chosen.ttl / time.Second)
	instance.ID = registrationID(r.store.InstanceID(), instance, chosen.onConflict)

	return chosen, cmp.Or(
		checkNewName("namespace", instance.Namespace),
		checkNewName("service", instance.Service),
		checkWritten(instance),
	)
}

// registrationID returns the id within the service. It never depends on what is registered, so all workers of a
// server arrive at the same one, in any start order and during an outage.
func registrationID(client store.InstanceID, instance *Instance, onConflict OnConflict) string {
	name := cmp.Or(instance.ID, client.Text)
	switch {
	case onConflict == Suffix:
		return fmt.Sprintf("%s-%s-%d", name, instance.Host, instance.Port)
	case instance.ID == "" && !client.IsChosen:
		// Servers with the same command line, or in one pod, have the same generated name.
		return fmt.Sprintf("%s-%d", name, instance.Port)
	default:
		return name
	}
}

// ID returns the id within the service.
func (r *Registration) ID() string {
	if r.isZero() {
		return ""
	}
	return r.id
}

// SetHealth reports this worker's health, which is then written in the background. An operator's status takes
// precedence. It fails only for an unknown health.
//
// Every reader of the service sees the reason, so it must not contain a secret. It is cut to one line of 120 bytes.
// While the health stays the same, a new reason is written at most once a minute.
func (r *Registration) SetHealth(health Health, reason string) error {
	if r.isZero() {
		return errNoRegistration
	}
	if err := health.check(); err != nil {
		return err
	}
	r.setByProcess(newReport(health, reason, byProcess))
	return nil
}

func (r *Registration) setByProcess(wanted report) {
	r.update(func(state *healthState) { state.set(wanted) })
}

// Events yields the events until ctx or the registration ends. Each event goes to one reader, and up to 64 wait for it.
func (r *Registration) Events(ctx context.Context) iter.Seq[RegistrationEvent] {
	return func(yield func(RegistrationEvent) bool) {
		for !r.isZero() && store.ContextError(ctx) == nil {
			select {
			case event, isOpen := <-r.events:
				if !isOpen || !yield(event) {
					return
				}
			case <-ctx.Done():
				return
			}
		}
	}
}

// Drain marks the instance as [Draining], and waits for grace, so that callers stop sending calls. Afterwards, stop the
// server and call [Registration.Deregister]. An instance with several workers drains once all of them do.
//
// It first waits up to grace for the store's confirmation, so it takes at most twice that time. It fails only if ctx
// ends, and the instance then stays draining. Do not pass the context that the signal to stop has cancelled.
//
// FOLKMOOT_DRAIN_SECONDS replaces grace.
func (r *Registration) Drain(ctx context.Context, grace time.Duration) error {
	if r.isZero() {
		return errNoRegistration
	}
	if ctx == nil {
		return store.ErrNoContext
	}
	r.setByProcess(shuttingDown)
	grace = r.store.DrainTime(grace)
	if grace <= 0 {
		return nil
	}
	if !r.awaitDrained(ctx, grace) {
		r.store.Logger().Warn("the store has not confirmed the drain, callers may still use this instance", "id", r.id)
	}
	return store.Sleep(ctx, grace)
}

func (r *Registration) awaitDrained(ctx context.Context, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		state, changed := r.state()
		if state.written == Draining {
			return true
		}
		select {
		case <-changed:
		case <-r.ended:
			return true
		case <-ctx.Done():
			return false
		}
	}
}

// Deregister removes this worker, and with the last one the instance. This counts as an orderly end, even if it was [Down].
//
// It waits for the store for up to 4 s. An outage is only logged, because the record expires with its lease. If ctx
// ends first, the removal continues in the background.
func (r *Registration) Deregister(ctx context.Context) error {
	return r.end(ctx, nil)
}

// Fail is like [Registration.Deregister], but first marks the instance as [Down], so that its end counts as a crash.
// The end of an instance that an operator has drained stays orderly.
func (r *Registration) Fail(ctx context.Context, reason string) error {
	return r.end(ctx, crash{newReport(Down, reason, byProcess)})
}

func (r *Registration) end(ctx context.Context, cause error) error {
	if r.isZero() {
		return errNoRegistration
	}
	if ctx == nil {
		return store.ErrNoContext
	}
	r.stop(cause)
	select {
	case <-r.ended:
		if store.IsOutage(r.endError) || errors.Is(r.endError, store.Closed) {
			return nil
		}
		return r.endError
	case <-ctx.Done():
		return store.ContextError(ctx)
	}
}

func (r *Registration) state() (state healthState, changed <-chan struct{}) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return r.health, r.changed
}

func (r *Registration) update(change func(*healthState)) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	change(&r.health)
	close(r.changed)
	r.changed = make(chan struct{})
}
