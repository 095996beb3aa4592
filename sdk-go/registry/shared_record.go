package registry

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// An instance has the first of these that any worker reports. So it drains only when all of them do.
var bestFirst = []Health{Up, Degraded, Starting, Down, Maintenance, Draining}

// sharedRecord is the record that an instance's workers share. Callers of the service read only the instance.
type sharedRecord struct {
	instance Instance
	// name is the client's instance id, which may differ from instance.ID.
	name string
	// declared is a hash of the instance as the application has declared it, before any edit by an operator.
	declared string
	// operator is the status that an operator has set, or empty. It is never Up.
	operator Health
	// workers is shared between copies of the record, so it is replaced and never changed in place.
	workers []worker
	// calls has the services that the workers have called, sorted. It too is never changed in place.
	calls []string
}

// newSharedRecord returns a record without workers, for the instance that an application has declared.
func newSharedRecord(i Instance, name string) sharedRecord {
	digest := sha256.Sum256([]byte(jsonText([]any{i.Version, i.Zone, i.Weight, i.Ports, i.Attrs, i.Tags, i.TTLSeconds})))
	return sharedRecord{instance: i, name: name, declared: hex.EncodeToString(digest[:4])}
}

// readShared fails unless kv has an intact list of workers, which the records of agents and of other clients lack.
func (l layout) readShared(kv *mvccpb.KeyValue) (record sharedRecord, ok bool) {
	fields := as[object](as[object](parseJSON(kv.GetValue()))["Metadata"])
	entries := as[[]any](fields["workers"])
	if len(entries) == 0 || len(entries) > workersMax {
		return sharedRecord{}, false
	}
	instance := l.read(kv)
	if instance == nil {
		return sharedRecord{}, false
	}

	record = sharedRecord{instance: *instance, name: as[string](fields["name"]), declared: as[string](fields["declared"])}
	if status := Health(as[string](fields["operator"])); status.isKnown() && status != Up {
		record.operator = status
	}
	for _, entry := range as[[]any](fields["calls"]) {
		if name, isText := entry.(string); isText {
			record.calls = append(record.calls, name)
		}
	}
	record.calls = union(record.calls, nil)
	for _, entry := range entries {
		parsed, ok := parseWorker(as[string](entry))
		if !ok {
			return sharedRecord{}, false
		}
		record.workers = append(record.workers, parsed)
	}
	return record, true
}

// encode returns the value of the instance's key, in the format of etcd's naming package.
func (r sharedRecord) encode() string {
	type metadata struct {
		V int `json:"v"`
		Instance
		Name     string   `json:"name,omitempty"`
		Declared string   `json:"declared,omitempty"`
		Operator Health   `json:"operator,omitempty"`
		Workers  []string `json:"workers,omitempty"`
		Calls    []string `json:"calls,omitempty"`
	}
	type endpoint struct {
		Op       int
		Addr     string
		Metadata metadata
	}

	fields := metadata{V: recordVersion, Instance: r.instance, Name: r.name, Declared: r.declared, Operator: r.operator}
	fields.Calls = r.calls
	for _, w := range r.workers {
		fields.Workers = append(fields.Workers, w.String())
	}
	return jsonText(endpoint{Addr: r.instance.Addr(), Metadata: fields})
}

// addCalls adds the services that a worker calls, as far as there's room. They never keep a record from being written.
//
// The list only grows while it fits, so workers with different callees don't undo each other's writes.
func (r *sharedRecord) addCalls(calls []string) {
	if len(r.calls) > 0 && checkShared(*r) != nil {
		r.calls = nil
	}

	added := slices.DeleteFunc(slices.Clone(calls), func(name string) bool { return slices.Contains(r.calls, name) })
	added = added[:max(0, min(len(added), callsMax-len(r.calls)))]
	wider := *r
	wider.calls = union(r.calls, added)
	if len(added) > 0 && checkShared(wider) == nil {
		*r = wider
	}
}

// report returns the health that follows from the operator's status and the workers' reports.
func (r sharedRecord) report() report {
	best := report{health: Down}
	if len(r.workers) > 0 {
		rank := func(w worker) int { return slices.Index(bestFirst, w.health) }
		best = slices.MinFunc(r.workers, func(a, b worker) int { return rank(a) - rank(b) }).report
	}

	// A degraded instance receives calls, so that status must not hide a worse one.
	if r.operator == "" || (r.operator == Degraded && best.health != Up) {
		return newReport(best.health, best.reason, byUnknown)
	}
	return newReport(r.operator, "", byOperator)
}

// updateHealth copies the report into the instance. If that changes its health, the new one starts at sinceMs.
func (r *sharedRecord) updateHealth(sinceMs int64) {
	current := r.report()
	if current.health == r.instance.Health {
		sinceMs = r.instance.SinceMs
	}
	r.instance.setReport(current, sinceMs)
}

// setByOperator sets the operator's status, or removes it for Up.
func (r *sharedRecord) setByOperator(health Health, nowMs int64) {
	r.operator = health
	if health == Up {
		r.operator = ""
	}
	r.updateHealth(nowMs)
}

// adoptEditedHealth treats the health in a stored value as an operator's if it doesn't follow from this record.
func (r *sharedRecord) adoptEditedHealth(value []byte, nowMs int64) {
	expected := r.report()
	stated, sinceMs, isStated := statedHealth(value)

	// A record without a lease is read without its start.
	r.instance.setReport(expected, max(r.instance.SinceMs, sinceMs))
	if isStated && stated != expected.health {
		r.setByOperator(stated, nowMs)
	}
}

// drain returns the operator's status if it is a drain or maintenance, and "" otherwise.
func (r sharedRecord) drain() Health {
	if r.operator.isDeliberate() {
		return r.operator
	}
	return ""
}

func (r sharedRecord) hasLease(lease clientv3.LeaseID) bool {
	return slices.ContainsFunc(r.workers, func(w worker) bool { return w.lease == lease })
}

func (r sharedRecord) lists(w worker) bool { return slices.ContainsFunc(r.workers, w.hasSameID) }

func (r sharedRecord) without(isRemoved func(worker) bool) sharedRecord {
	r.workers = slices.DeleteFunc(slices.Clone(r.workers), isRemoved)
	return r
}

func leaseOf(kv *mvccpb.KeyValue) clientv3.LeaseID { return clientv3.LeaseID(kv.GetLease()) }
