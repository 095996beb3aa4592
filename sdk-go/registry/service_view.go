package registry

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// keptInstance is an expired instance that is still in use.
type keptInstance struct {
	*step
	// A record that is created after this revision can take the address.
	revision int64
	until    time.Time
}

// serviceView follows the records of one service, or of all. Its changes show an expired instance as put for as long as
// it stays in use. Those that are missing from a replaced store count as expired.
type serviceView struct {
	registry Registry
	// service is empty for a whole namespace.
	service    string
	registered *store.View
	kept       map[string]keptInstance
	// keep is zero if expired instances are turned off, or the store has no history.
	keep  time.Duration
	timer *time.Timer
	// neighbours is set while a view of one service keeps instances.
	neighbours *neighbours
	// checked is the revision up to which no other service has taken their addresses; 0 if that is unknown.
	checked int64

	// endings is the last answer, until the view has caught up with it. A backlog of deletions thus costs one request.
	endings endings
	// undecided is a change of registered that waits for the history. The view isn't polled meanwhile.
	undecided *store.ViewEvent
	answer    chan endingsAnswer
	backoff   store.Backoff
	retryLog  store.RetryLog

	isUnread         bool
	isFailing        bool
	isWatchStale     bool
	hasReportedStale bool
}

type endingsAnswer struct {
	endings endings
	err     error
}

func (r Registry) newView(service string, registered *store.View) *serviceView {
	isUnread := registered.IsStale()
	return &serviceView{
		registry:         r,
		service:          service,
		registered:       registered,
		kept:             map[string]keptInstance{},
		keep:             r.store.KeepExpired(),
		isUnread:         isUnread,
		isWatchStale:     isUnread,
		hasReportedStale: isUnread,
	}
}

// openView also returns the first records.
func (r Registry) openView(ctx context.Context, service string) (*serviceView, []*store.KeyValue, error) {
	registered, err := r.store.OpenView(ctx, r.layout.keys(service), r.layout.selection())
	if err != nil {
		return nil, nil, err
	}

	v := r.newView(service, registered)
	snapshot := store.ViewEvent{Put: registered.Values(), Resync: true}
	if v.needsHistory(snapshot) {
		if v.endings, err = v.readEndings(ctx, snapshot); err != nil {
			registered.Close()
			return nil, nil, err
		}
	}
	return v, v.decide(snapshot).Put, nil
}

// poll is like [store.View.Poll]. ctx covers the requests that it starts.
func (v *serviceView) poll(ctx context.Context) (store.ViewEvent, bool, error) {
	for {
		if isStale := v.isWatchStale || v.isFailing; isStale != v.hasReportedStale {
			v.hasReportedStale = isStale
			if isStale {
				return store.ViewEvent{Kind: store.Stale}, true, nil
			}
			return store.ViewEvent{Kind: store.Fresh}, true, nil
		}

		if v.undecided != nil {
			select {
			case answer := <-v.answer:
				if change, isDecided := v.receive(ctx, answer); isDecided {
					return change, true, nil
				}
				continue
			default:
				return store.ViewEvent{}, false, nil
			}
		}
		if gone := slices.Concat(v.dropOverdue(), v.dropTaken(ctx)); len(gone) > 0 {
			return store.ViewEvent{Kind: store.Changed, Revision: v.registered.Revision(), Gone: gone}, true, nil
		}

		event, hasEvent, err := v.registered.Poll()
		if !hasEvent || err != nil {
			return event, false, err
		}
		if v.isUnread && event.Kind == store.Fresh {
			// The first read of an empty service is no change, so nothing else would ask for its expired instances.
			v.isUnread = false
			v.isWatchStale = false
			event = store.ViewEvent{Kind: store.Changed, Revision: v.registered.Revision(), Resync: true}
		}

		switch {
		case event.Kind == store.Reset:
			v.endings = endings{}
		case event.Kind != store.Changed:
			v.isWatchStale = event.Kind == store.Stale
		case v.needsHistory(event):
			v.ask(ctx, event, 0)
		default:
			return v.decide(event), true, nil
		}
	}
}

// ask reads the endings for a change in the background, after a pause.
func (v *serviceView) ask(ctx context.Context, change store.ViewEvent, pause time.Duration) {
	answer := make(chan endingsAnswer, 1)
	v.undecided = &change
	v.answer = answer
	v.registry.store.Go(func(context.Context) {
		_ = store.Sleep(ctx, pause)
		found, err := v.readEndings(ctx, change)
		answer <- endingsAnswer{found, err}
		v.registered.Wake()
	})
}

// receive completes the undecided change. After an error, the last instances stay in use, as in any outage.
func (v *serviceView) receive(ctx context.Context, answer endingsAnswer) (change store.ViewEvent, isDecided bool) {
	change = *v.undecided
	v.isFailing = answer.err != nil
	if v.isFailing {
		v.retryLog.Failed(v.registry.store.Logger(), v.registry.layout.namespace, "service subscription failed", answer.err)
		v.ask(ctx, change, v.backoff.NextAfter(answer.err))
		return change, false
	}

	v.backoff.Reset()
	v.retryLog.Succeeded()
	v.undecided = nil
	v.endings = answer.endings
	return v.decide(change), true
}

func (v *serviceView) needsHistory(change store.ViewEvent) bool {
	if v.keep == 0 {
		return false
	}
	if change.Resync {
		return v.service == "" || v.isEmpty(v.service)
	}
	return v.endings.revision < change.Revision && len(v.emptied(change)) > 0
}

func (v *serviceView) readEndings(ctx context.Context, change store.ViewEvent) (endings, error) {
	keys := v.registry.layout.keys(v.service)
	if change.Resync {
		return v.registry.readEndings(ctx, keys, 0, v.isEmpty)
	}
	return v.registry.readEndings(ctx, keys, change.Revision, func(string) bool { return true })
}

// isEmpty reports whether no registered instance of a service takes calls.
func (v *serviceView) isEmpty(service string) bool {
	layout := v.registry.layout
	records := v.registered.Below(layout.prefix + service + "/")
	return !slices.ContainsFunc(records, func(kv *store.KeyValue) bool { return layout.read(kv).takesCalls() })
}

// emptied returns the services that a change may have left empty.
func (v *serviceView) emptied(change store.ViewEvent) []string {
	var services []string
	if change.Resync {
		services = slices.Collect(maps.Keys(v.endings.steps))
	}
	for _, kv := range change.Gone {
		if instance := v.registry.layout.read(kv); kv.Lease != 0 && instance.takesCalls() {
			services = append(services, instance.Service)
		}
	}
	slices.Sort(services)
	return slices.DeleteFunc(slices.Compact(services), func(service string) bool { return !v.isEmpty(service) })
}

// decide completes a change with the expired instances that come into use or go out of it.
func (v *serviceView) decide(change store.ViewEvent) store.ViewEvent {
	added := map[string]keptInstance{}
	maps.Copy(added, v.selectExpired(change))
	if change.IsReset {
		// The revisions of two stores don't compare.
		for key, one := range v.kept {
			v.kept[key] = keptInstance{one.step, 0, one.until}
		}
		maps.Copy(added, v.selectMissing(change.Gone))
	}
	for _, kv := range v.dropReplaced(v.kept, change.Put) {
		if v.registered.Get(string(kv.Key)) == nil {
			change.Gone = append(change.Gone, kv)
		}
	}

	for _, key := range slices.Sorted(maps.Keys(added)) {
		change.Put = append(change.Put, added[key].record)
	}
	change.Gone = slices.DeleteFunc(change.Gone, func(kv *store.KeyValue) bool { return added[string(kv.Key)].step != nil })
	if change.IsReset || len(added) > 0 {
		// The history has covered the new expiries, and says nothing about the instances of a replaced store.
		v.stopNeighbours()
		v.checked = 0
		if !change.IsReset && len(v.kept) == 0 {
			v.checked = v.endings.revision
		}
	}
	maps.Copy(v.kept, added)

	if v.endings.isUnsupported {
		v.keep = 0
	}
	// The answer for a snapshot lacks the services that are not empty yet.
	if change.Resync || v.endings.revision <= v.registered.Revision() {
		v.endings = endings{}
	}
	return change
}

// selectExpired returns the instances that come into use after a change, and logs them.
func (v *serviceView) selectExpired(change store.ViewEvent) map[string]keptInstance {
	if len(v.endings.steps) == 0 {
		return nil
	}
	logger := v.registry.store.Logger()
	roomBytes := v.registry.store.ViewBytesMax() / roomDivisor
	for _, kept := range v.kept {
		roomBytes -= kept.sizeBytes()
	}

	added := map[string]keptInstance{}
	oldest := v.registered.Revision()
	for _, service := range v.emptied(change) {
		expiries, since := fallback(v.endings.steps[service], v.registered.Revision())
		expiries = slices.DeleteFunc(expiries, func(s *step) bool { return v.kept[string(s.record.Key)].step != nil })
		age := max(v.endings.storeTime.Sub(since), 0)
		if len(expiries) == 0 || age > v.keep {
			continue
		}

		serviceBytes := 0
		for _, expiry := range expiries {
			serviceBytes += expiry.sizeBytes()
		}
		if serviceBytes > roomBytes {
			logger.Warn("expired instances removed for lack of room", "service", service)
			continue
		}

		roomBytes -= serviceBytes
		logger.Warn("all instances have expired and stay in use, check that they reach the store", "service", service)
		for _, expiry := range expiries {
			added[string(expiry.record.Key)] = keptInstance{expiry, expiry.record.ModRevision, v.endings.readAt.Add(v.keep - age)}
			oldest = min(oldest, expiry.record.ModRevision)
		}
	}

	// A view of a namespace also keeps instances if it has read only a part of the claims to their addresses.
	if len(added) > 0 {
		isOlder := func(kv *store.KeyValue) bool { return kv.CreateRevision <= oldest }
		v.dropReplaced(added, slices.DeleteFunc(v.registered.Values(), isOlder))
	}
	return added
}

// selectMissing returns the instances of the services that a replaced store lacks, and logs them.
func (v *serviceView) selectMissing(gone []*store.KeyValue) map[string]keptInstance {
	keep := v.registry.store.KeepExpired()
	added := map[string]keptInstance{}
	for _, kv := range gone {
		if instance := v.registry.layout.read(kv); keep > 0 && instance.takesCalls() {
			last := &step{record: kv, service: instance.Service, address: instance.Addr(), sockets: instance.sockets()}
			added[string(kv.Key)] = keptInstance{last, 0, time.Now().Add(keep)}
		}
	}
	v.dropReplaced(added, v.registered.Values())

	services := map[string]bool{}
	for _, one := range added {
		services[one.service] = true
	}
	if names := slices.Sorted(maps.Keys(services)); len(names) > 0 {
		v.registry.store.Logger().Warn(
			"the store was replaced and lacks the service, so its last instances stay in use: check the store's data",
			"service", names[0], "services", len(names))
	}
	return added
}

// keepMissing treats records as those of a store that this one has replaced. It returns those that it keeps, for at most
// the limit.
func (v *serviceView) keepMissing(records []*store.KeyValue, limit time.Duration) (kept []*store.KeyValue) {
	until := time.Now().Add(min(limit, v.registry.store.KeepExpired()))
	for key, one := range v.selectMissing(records) {
		v.kept[key] = keptInstance{one.step, 0, until}
		v.checked = 0
		kept = append(kept, one.record)
	}
	return kept
}

// dropReplaced removes and returns the expired instances that these records replace: by key, by address, or by taking
// the calls of their service.
func (v *serviceView) dropReplaced(kept map[string]keptInstance, records []*store.KeyValue) (dropped []*store.KeyValue) {
	if len(kept) == 0 {
		return nil
	}

	isServing := map[string]bool{}
	createdBySocket := map[string]int64{}
	for _, kv := range records {
		delete(kept, string(kv.Key))
		if instance := v.registry.layout.read(kv); instance != nil {
			for _, socket := range instance.sockets() {
				createdBySocket[socket] = max(createdBySocket[socket], kv.CreateRevision)
			}
			isServing[instance.Service] = isServing[instance.Service] || instance.takesCalls()
		}
	}

	for key, one := range kept {
		isTaken := func(socket string) bool { return createdBySocket[socket] > one.revision }
		if isServing[one.service] || slices.ContainsFunc(one.sockets, isTaken) {
			dropped = append(dropped, one.record)
			delete(kept, key)
		}
	}
	return dropped
}

// dropTaken removes and returns the instances whose address another service has taken, or all if that can't be checked.
func (v *serviceView) dropTaken(ctx context.Context) (dropped []*store.KeyValue) {
	if len(v.kept) == 0 || v.service == "" {
		v.stopNeighbours()
		return nil
	}
	if v.neighbours == nil {
		v.neighbours = v.registry.followNeighbours(ctx, v.service, v.checked, v.registered.Wake)
	}

	select {
	case news := <-v.neighbours.news:
		if news.err == nil {
			return v.dropReplaced(v.kept, news.records)
		}
		v.registry.store.Logger().Warn("cannot read the whole namespace, so expired instances are removed",
			"namespace", v.registry.layout.namespace, "error", news.err)
		for _, kept := range v.kept {
			dropped = append(dropped, kept.record)
		}
		clear(v.kept)
	default:
	}
	return dropped
}

func (v *serviceView) stopNeighbours() {
	if v.neighbours != nil {
		v.neighbours.stop()
		v.neighbours = nil
	}
}

// dropOverdue removes and returns the instances whose time is up, and sets the timer for the others.
func (v *serviceView) dropOverdue() (dropped []*store.KeyValue) {
	now := time.Now()
	pause := v.registry.store.KeepExpired()
	services := map[string]bool{}
	for key, kept := range v.kept {
		if kept.until.After(now) {
			pause = min(pause, kept.until.Sub(now))
			continue
		}
		dropped = append(dropped, kept.record)
		services[kept.service] = true
		delete(v.kept, key)
	}
	for service := range services {
		v.registry.store.Logger().Warn("expired instances removed, because none has registered again in time", "service", service)
	}

	v.stopTimer()
	if len(v.kept) > 0 {
		v.timer = time.AfterFunc(pause, v.registered.Wake)
	}
	return dropped
}

func (v *serviceView) stopTimer() {
	if v.timer != nil {
		v.timer.Stop()
	}
}

func (v *serviceView) close() {
	v.stopTimer()
	v.stopNeighbours()
	v.registered.Close()
}
