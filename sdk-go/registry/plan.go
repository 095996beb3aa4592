package registry

import (
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// workerState is what one worker knows. It decides what that worker writes, and performs no I/O.
type workerState struct {
	layout layout
	// own is the entry that the record should have for this worker, and sinceMs the start of its health.
	own     worker
	sinceMs int64
	// calls has the services that this worker calls, sorted.
	calls []string
	// last is the last intact record. Until the worker has joined, it has the instance that the application described.
	last      sharedRecord
	hasJoined bool
	// dead has the leases of the siblings that are known to be dead.
	dead map[clientv3.LeaseID]bool
	// expiring is a sibling's lease that is about to expire, or 0.
	expiring clientv3.LeaseID
}

// action is a worker's next step. Each write puts the record on the writer's own lease.
type action int

const (
	planKeep     action = iota // The stored record is up to date.
	planUpdate                 // The stored record must be replaced.
	planCreate                 // The id is free.
	planConflict               // Another instance has the id.
)

// plan returns the next step, and the record that the key should have if this worker gets it. kv may be nil.
func (s *workerState) plan(kv *mvccpb.KeyValue, nowMs int64) (action, sharedRecord) {
	record, isOwn := s.ownRecord(kv, nowMs)
	if !isOwn {
		record = s.last
		record.workers = nil
		record = s.withOwnEntry(record, nowMs)
		if s.isFree(kv) {
			return planCreate, record
		}
		return planConflict, record
	}

	// A worker that is alone has restarted the server, and one that declares other labels runs newer code. Any other
	// must not undo an operator's edits.
	if !s.hasJoined && (len(record.workers) == 0 || record.declared != s.last.declared) {
		earlier := record.instance
		record.instance = s.last.instance
		record.name = s.last.name
		record.declared = s.last.declared
		record.calls = nil
		if len(record.workers) > 0 {
			record.instance.setReport(earlier.Health.because(earlier.Reason), earlier.SinceMs)
			record.instance.Incarnation = earlier.Incarnation
		}
	}

	record = s.withOwnEntry(record, nowMs)
	hasSafeLease := record.hasLease(leaseOf(kv)) && leaseOf(kv) != s.expiring
	// Other SDKs and an operator's tools may order the fields differently.
	if stored, ok := s.layout.readShared(kv); ok && hasSafeLease && stored.encode() == record.encode() {
		return planKeep, record
	}
	return planUpdate, record
}

// isFree reports whether the key is missing or holds an orphan, which would never expire.
func (s *workerState) isFree(kv *mvccpb.KeyValue) bool {
	if kv == nil {
		return true
	}
	instance := s.layout.read(kv)
	return instance != nil && instance.isOrphaned(kv.Lease)
}

// ownRecord returns the stored record without its damage and its dead workers, if it is this instance's.
func (s *workerState) ownRecord(kv *mvccpb.KeyValue, nowMs int64) (record sharedRecord, isOwn bool) {
	// Nothing shows that the workers in a record without a lease are alive.
	if kv == nil || (kv.Lease == 0 && !s.hasJoined) {
		return sharedRecord{}, false
	}

	record, ok := s.layout.readShared(kv)
	if !ok || record.instance.Addr() != s.last.instance.Addr() {
		if !s.isDamagedOwn(kv) {
			return sharedRecord{}, false
		}
		record = s.last
	}
	record.adoptEditedHealth(kv.Value, nowMs)
	return s.withoutDead(record), true
}

// withoutDead removes the dead workers. If a whole container has crashed, the instance gets a new incarnation.
//
// A restarted container can't see its predecessor's processes, so it has joined them as if they were alive. The new
// incarnation makes up for that: it's how readers recognize a restart.
func (s *workerState) withoutDead(record sharedRecord) sharedRecord {
	live := record.without(func(w worker) bool { return s.dead[w.lease] })
	for _, w := range record.workers {
		isContainerAlive := w.sharesContainer(s.own) || slices.ContainsFunc(live.workers, w.sharesContainer)
		if !isContainerAlive && !w.health.isDeliberate() {
			// This id is random, and is removed only once.
			live.instance.Incarnation = w.id
		}
	}
	return live
}

// isDamagedOwn reports whether a record without this instance's address or without workers is an operator's edit.
func (s *workerState) isDamagedOwn(kv *mvccpb.KeyValue) bool {
	stored := decodeRecord(kv.Value)
	hasOwnIncarnation := stored != nil && stored.Incarnation == s.last.instance.Incarnation
	isPlainPut := kv.Lease == 0 && (stored == nil || stored.Addr() == s.last.instance.Addr())
	return s.hasJoined && (hasOwnIncarnation || isPlainPut || s.last.hasLease(leaseOf(kv)))
}

func (s *workerState) withOwnEntry(record sharedRecord, nowMs int64) sharedRecord {
	record.workers = slices.Clone(record.workers)
	if at := slices.IndexFunc(record.workers, s.own.hasSameID); at >= 0 {
		record.workers[at] = s.own
	} else {
		record.workers = append(record.workers, s.own)
	}

	// An outage can delay the write of a new health, which still began when the worker reported it.
	sinceMs := nowMs
	if len(record.workers) == 1 && !s.hasSiblings() && record.operator == "" {
		sinceMs = s.sinceMs
	}
	record.updateHealth(sinceMs)
	record.addCalls(s.calls)
	return record
}

func (s *workerState) hasSiblings() bool { return len(s.last.workers) > 1 }
