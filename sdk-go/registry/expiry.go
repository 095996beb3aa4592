package registry

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// This file decides which expired instances stay in use. It follows expiry.rs and endings.rs of the Rust SDK.

const (
	// unknownTTLSeconds is assumed for a record that states no TTL, like those of other clients.
	unknownTTLSeconds = 15
	// A longer TTL counts as windowSecondsMax, which bounds the history that a decision needs.
	windowSecondsMax = 300
	// The changes of batchServices services are requested together, in at most historyPagesMax pages.
	batchServices   = 64
	historyPagesMax = 8
	// historyAttemptsMax limits the attempts to read a history that is unavailable while the records are not.
	historyAttemptsMax = 5
	// requestSlack is the time that may pass between two requests for the history.
	requestSlack = 10 * time.Second
	// The steps, and the expired instances of a view, may each take a quarter of the view's limit.
	roomDivisor = 4
	stepBytes   = 256
)

// effect is what a change means for the callers of a service.
type effect int

const (
	effectIdle    effect = iota // The instance took no calls before, and takes none afterwards.
	effectServing               // It takes calls afterwards.
	effectExpired               // It took calls, and its lease has run out. It may still work.
	effectStopped               // It took calls, and is known to have stopped.
)

// step is one change of an instance.
type step struct {
	effect effect
	// record has the revision of the change. Only an expiry has a value, which is the last one.
	record  *store.KeyValue
	service string
	address string
	// sockets is set only for an expiry.
	sockets []string
	ttl     time.Duration
	time    time.Time
	// isTaken is set for an expiry whose address another service has taken.
	isTaken bool
}

// renewed returns the store's time of the last renewal before an expiry.
func (s *step) renewed() time.Time { return s.time.Add(-s.ttl) }

func (s *step) sizeBytes() int {
	return stepBytes + len(s.record.Key) + len(s.record.Value) + len(s.address)*(1+len(s.sockets))
}

func (i *Instance) takesCalls() bool {
	return i != nil && (i.Health == Up || i.Health == Degraded) && i.Weight > 0
}

// sockets returns the host with each of its ports, in a form that is equal for all spellings of the host.
func (i *Instance) sockets() (sockets []string) {
	if i == nil {
		return nil
	}
	host := lowerASCII(i.Host)
	if ip, err := netip.ParseAddr(host); err == nil {
		host = ip.Unmap().String()
	}
	for _, port := range i.Ports {
		sockets = append(sockets, fmt.Sprint(host, " ", port))
	}
	return append(sockets, fmt.Sprint(host, " ", i.Port))
}

// stepOf returns nil if the key is an instance neither before nor after the change.
func (l layout) stepOf(change store.Change) *step {
	record := func(value []byte) *store.KeyValue {
		return &store.KeyValue{
			// A slice would keep the whole response in memory.
			Key:            bytes.Clone(change.Key),
			Value:          bytes.Clone(value),
			CreateRevision: change.CreateRevision,
			ModRevision:    change.Revision,
			Lease:          change.Lease,
		}
	}
	before := l.read(record(change.Previous))
	after := l.read(record(change.Value))
	instance := cmp.Or(after, before)
	if instance == nil {
		return nil
	}

	ttlSeconds := min(cmp.Or(instance.TTLSeconds, unknownTTLSeconds), windowSecondsMax)
	s := &step{
		record:  record(nil),
		service: instance.Service,
		address: instance.Addr(),
		ttl:     time.Duration(ttlSeconds) * time.Second,
		time:    time.UnixMilli(change.TimeMs),
	}
	switch {
	case after.takesCalls():
		s.effect = effectServing
	case !before.takesCalls():
		s.effect = effectIdle
	case change.IsSilentExpiry:
		s.effect = effectExpired
		s.record = record(change.Previous)
		s.sockets = instance.sockets()
	default:
		s.effect = effectStopped
	}
	return s
}

// fallback decides for a service in which no registered instance takes calls at a revision. It returns the expiries
// that stay in use, and the time of the one that has emptied the service.
func fallback(steps []*step, revision int64) (expiries []*step, since time.Time) {
	var last *step
	newestByKey := map[string]*step{}
	newestByAddress := map[string]*step{}
	for _, s := range steps {
		if s.record.ModRevision > revision {
			break
		}
		if s.effect != effectIdle {
			last = s
		}
		newestByKey[string(s.record.Key)] = s
		if newest := newestByAddress[s.address]; newest == nil || s.record.CreateRevision >= newest.record.CreateRevision {
			newestByAddress[s.address] = s
		}
	}
	if last == nil || last.effect != effectExpired {
		return nil, time.Time{}
	}

	for _, key := range slices.Sorted(maps.Keys(newestByKey)) {
		s := newestByKey[key]
		// The newest registration of an address knows best what runs there.
		successor := newestByAddress[s.address]
		isReplaced := successor.record.CreateRevision > s.record.CreateRevision && successor.effect != effectExpired
		if s.effect == effectExpired && last.time.Sub(s.time) <= last.ttl && !isReplaced && !s.isTaken {
			expiries = append(expiries, s)
		}
	}
	return expiries, last.time
}

// endings has the recent changes of the services in which a lease has run out.
type endings struct {
	// Expiries after this revision are unknown.
	revision int64
	steps    map[string][]*step
	// storeTime and readAt are one moment, on the store's clock and on ours.
	storeTime, readAt time.Time
	// isUnsupported is set on etcd.
	isUnsupported bool
}

// readEndings returns the endings of the wanted services that have an expiry at or after a revision.
//
// It fails only if the records can't be read either. A history that fails on its own must not stop discovery.
func (r Registry) readEndings(ctx context.Context, keys store.Keys, from int64, isWanted func(string) bool) (endings, error) {
	var backoff store.Backoff
	for attempts := 1; ; attempts++ {
		found, err := r.tryReadEndings(ctx, keys, from, isWanted)
		if err == nil || store.IsUnimplemented(err) {
			found.isUnsupported = err != nil
			return found, nil
		}

		probe, probeErr := r.store.Get(ctx, keys.Key, clientv3.WithRange(keys.End), clientv3.WithKeysOnly(), clientv3.WithLimit(1))
		if probeErr != nil {
			return endings{}, probeErr
		}
		// Any error gets a second attempt, because its cause may have ended just before the probe.
		if attempts == historyAttemptsMax || (attempts > 1 && !store.IsOutage(err)) {
			r.store.Logger().Warn("cannot read the history of the whole namespace, so expired instances are removed",
				"namespace", r.layout.namespace, "error", err)
			return endings{revision: probe.Header.GetRevision()}, nil
		}

		// If ctx ends, the next probe reports it.
		_ = store.Sleep(ctx, backoff.NextAfter(err))
	}
}

func (r Registry) tryReadEndings(ctx context.Context, keys store.Keys, from int64, isWanted func(string) bool) (endings, error) {
	services := map[string]bool{}
	deletions := store.ChangesRequest{
		Ranges:        []store.Keys{keys},
		From:          store.ChangeCursor{Revision: from},
		AgeMax:        r.store.KeepExpired(),
		OnlyDeletions: true,
	}
	last, err := r.scanHistory(ctx, deletions, func(change store.Change) bool {
		if service, _, ok := r.layout.names(string(change.Key)); ok && change.IsSilentExpiry {
			services[service] = true
		}
		return true
	})
	if err != nil {
		return endings{}, err
	}
	found := endings{
		revision:  last.Next.Revision - 1,
		steps:     map[string][]*step{},
		storeTime: time.UnixMilli(last.NowMs),
		readAt:    time.Now(),
	}

	var ranges []store.Keys
	for _, service := range slices.Sorted(maps.Keys(services)) {
		if isWanted(service) {
			ranges = append(ranges, r.layout.serviceKeys(service))
		}
	}

	roomBytes := r.store.ViewBytesMax() / roomDivisor
	batches := slices.Collect(slices.Chunk(ranges, batchServices))
	for len(batches) > 0 {
		batch := batches[0]
		batches = batches[1:]

		steps := map[string][]*step{}
		batchBytes := 0
		all := store.ChangesRequest{Ranges: batch, AgeMax: r.store.KeepExpired() + windowSecondsMax*time.Second}
		last, err := r.scanHistory(ctx, all, func(change store.Change) bool {
			if s := r.layout.stepOf(change); s != nil {
				batchBytes += s.sizeBytes()
				steps[s.service] = append(steps[s.service], s)
			}
			return batchBytes <= roomBytes
		})
		if err != nil {
			return endings{}, err
		}
		// A part of the history could bring back an instance that has deregistered since.
		if !last.More {
			roomBytes -= batchBytes
			maps.Copy(found.steps, steps)
		} else if len(batch) > 1 {
			// One busy service must not cost the others their instances.
			batches = slices.AppendSeq(batches, slices.Chunk(batch, 1))
		}
	}

	// A reader of the whole namespace can still check the addresses against its own records.
	isComplete, err := r.markTaken(ctx, found)
	if !isComplete && keys != r.layout.allKeys() {
		clear(found.steps)
	}
	return found, err
}

// markTaken marks the expiries whose address another service has taken, and reports whether it could read all the
// changes. An address can be taken before the expiry, but not before the last renewal: until then, the two were services
// of one server.
func (r Registry) markTaken(ctx context.Context, found endings) (isComplete bool, err error) {
	expiries := map[string][]*step{}
	var ageMax time.Duration
	for _, steps := range found.steps {
		for _, s := range steps {
			for _, socket := range s.sockets {
				expiries[socket] = append(expiries[socket], s)
				ageMax = max(ageMax, found.storeTime.Sub(s.renewed()))
			}
		}
	}
	if len(expiries) == 0 {
		return true, nil
	}

	recent := store.ChangesRequest{Ranges: []store.Keys{r.layout.allKeys()}, AgeMax: ageMax + requestSlack}
	last, err := r.scanHistory(ctx, recent, func(change store.Change) bool {
		read := func(value []byte) *Instance {
			return r.layout.read(&store.KeyValue{Key: change.Key, Value: value, Lease: change.Lease})
		}
		claim := read(change.Value)
		before := read(change.Previous).sockets()
		for _, socket := range claim.sockets() {
			for _, s := range expiries[socket] {
				isOther := claim.Service != s.service && change.Lease != s.record.Lease
				isNew := !slices.Contains(before, socket) && !time.UnixMilli(change.TimeMs).Before(s.renewed())
				s.isTaken = s.isTaken || (isOther && isNew)
			}
		}
		return true
	})
	return !last.More, err
}

// scanHistory passes changes to visit for as long as it returns true. The last page has More set if any are left.
func (r Registry) scanHistory(ctx context.Context, request store.ChangesRequest, visit func(store.Change) bool) (last store.ChangesPage, err error) {
	for range historyPagesMax {
		page, err := r.store.Changes(ctx, request)
		if store.IsTooLarge(err) {
			break
		}
		if err != nil {
			return last, err
		}

		last = page
		if slices.ContainsFunc(last.Changes, func(change store.Change) bool { return !visit(change) }) {
			break
		}
		if !last.More {
			return last, nil
		}
		request.From = last.Next
	}

	// Several ranges are read again, one by one.
	if len(request.Ranges) == 1 {
		r.store.Logger().Warn("too many recent changes, so some expired instances are removed", "namespace", r.layout.namespace)
	}
	last.More = true
	return last, nil
}
