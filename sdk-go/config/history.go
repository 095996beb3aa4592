package config

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

type releaseKind string

const (
	kindPublish releaseKind = "publish"
	kindRollout releaseKind = "rollout"
	kindOutside releaseKind = "outside"
)

// record describes one release. Its values lie in a key of their own.
type record struct {
	Kind releaseKind `json:"kind"`
	// Changes holds the digests by path, and nil for a removal.
	Changes map[string]*string `json:"changes"`
	// IsPartial is set if the next record continues this one, so that its state never existed.
	IsPartial bool `json:"is_partial"`
	// Purged lists the items from which secrets were removed.
	Purged []string `json:"purged"`
	// Verdicts has the states of the releases that were in use until this one.
	Verdicts map[int64]struct {
		State releaseState `json:"state"`
	} `json:"verdicts"`

	revision int64
}

// history is a namespace at one revision, without the values of its earlier releases.
type history struct {
	namespace string
	items     itemSet
	records   map[int64]*record
	// oldest is the first release whose state is complete.
	oldest int64
	// stable is kept even if it is older.
	stable int64
	// hasPlainPut is set if the items differ from those of the last release.
	hasPlainPut bool
}

// parsedBytes estimates the memory of a JSON record after it is decoded.
func parsedBytes(text []byte) int {
	const recordBytes = 512
	const valueBytes = 64
	return recordBytes + len(text) + valueBytes*bytes.Count(text, []byte(","))
}

func readHistory(ctx context.Context, connection *store.Store, namespace string) (*history, error) {
	recordsPrefix := keyOf(namespace, recordsFolder)
	reads := []clientv3.Op{
		clientv3.OpGet(keyOf(namespace, headName)),
		clientv3.OpGet(itemsPrefix(namespace), clientv3.WithPrefix()),
		clientv3.OpGet(recordsPrefix, clientv3.WithPrefix()),
		clientv3.OpGet(keyOf(namespace, stateName)),
	}
	response, err := connection.Txn(store.Idempotent(ctx)).Then(reads...).Commit()
	if err != nil {
		return nil, err
	}
	if len(response.Responses) != len(reads) {
		return nil, store.Errorf(store.Internal, "store has not responded to each read namespace=%q", namespace)
	}
	headKVs := response.Responses[0].GetResponseRange().GetKvs()
	itemKVs := response.Responses[1].GetResponseRange().GetKvs()
	recordKVs := response.Responses[2].GetResponseRange().GetKvs()

	var newest head
	if len(headKVs) > 0 && json.Unmarshal(headKVs[0].Value, &newest) != nil {
		return nil, damagedKey(headKVs[0])
	}

	h := &history{namespace: namespace, items: itemsOf(namespace, itemKVs), records: map[int64]*record{}}
	var last int64
	size := 0
	for _, kv := range recordKVs {
		size += parsedBytes(kv.Value)
		if size > connection.ViewBytesMax() {
			return nil, h.tooLarge()
		}
		entry := &record{Kind: kindPublish, revision: kv.CreateRevision}
		number, err := strconv.ParseUint(string(bytes.TrimPrefix(kv.Key, []byte(recordsPrefix))), 10, 32)
		if err != nil || json.Unmarshal(kv.Value, entry) != nil {
			return nil, damagedKey(kv)
		}
		slices.Sort(entry.Purged)
		h.records[int64(number)] = entry
		last = max(last, int64(number))
	}

	h.stable = newest.Stable
	stateKV := firstOf(response.Responses[3].GetResponseRange().GetKvs())
	if storedState(stateKV, firstOf(headKVs).GetModRevision(), false) == stateStable {
		h.stable = newest.Release
	}
	h.hasPlainPut = newest.Items != h.items.digest()
	// A state before a missing record may be incomplete.
	h.oldest = last
	for h.oldest > newest.Oldest && h.records[h.oldest-1] != nil {
		h.oldest--
	}
	return h, nil
}

func damagedKey(kv *mvccpb.KeyValue) error {
	return store.Errorf(store.FailedPrecondition,
		"key of a release is damaged or from a newer version, restore or delete it key=%q",
		shorten(string(kv.Key), pathCharsMax))
}

func (h *history) tooLarge() error {
	return store.Errorf(store.FailedPrecondition, "releases are too large to read, keep fewer namespace=%q", h.namespace)
}

// manifest returns the paths of a release, each with the release that stores its value.
func (h *history) manifest(release int64) map[string]int64 {
	storedIn := map[string]int64{}
	for _, number := range slices.Sorted(maps.Keys(h.records)) {
		isEarlierRollout := number < release && h.records[number].Kind == kindRollout
		if number > release || isEarlierRollout {
			continue
		}
		for path, valueDigest := range h.records[number].Changes {
			if valueDigest == nil {
				delete(storedIn, path)
			} else {
				storedIn[path] = number
			}
		}
	}
	return storedIn
}

// digests returns those of the items of a release.
func (h *history) digests(release int64) map[string]string {
	digests := map[string]string{}
	for path, number := range h.manifest(release) {
		digests[path] = *h.records[number].Changes[path]
	}
	return digests
}

// previousStable returns the last kept release that was stable with other items than the stable one, or 0. There is none
// after a plain put, which a return would silently undo.
func (h *history) previousStable() int64 {
	wasStable := map[int64]bool{}
	for _, later := range slices.Sorted(maps.Keys(h.records)) {
		for number, verdict := range h.records[later].Verdicts {
			wasStable[number] = verdict.State == stateStable
		}
	}

	stable := h.digests(h.stable)
	for number := h.stable - 1; number >= h.oldest && !h.hasPlainPut; number-- {
		entry := h.records[number]
		if entry == nil || entry.Kind == kindOutside {
			break
		}
		if entry.Kind != kindRollout && wasStable[number] && !maps.Equal(h.digests(number), stable) {
			return number
		}
	}
	return 0
}

// readItems returns the items of a release, or nil if they are no longer complete.
func (h *history) readItems(ctx context.Context, connection *store.Store, release int64) (itemSet, error) {
	if entry := h.records[release]; entry == nil || entry.IsPartial || release < h.oldest && release != h.stable {
		return nil, nil
	}

	items := itemSet{}
	missing := map[int64][]string{}
	for path, number := range h.manifest(release) {
		// The program would take the mask of a purge for the secret.
		if _, isPurged := slices.BinarySearch(h.records[number].Purged, path); isPurged {
			return nil, nil
		}
		if current, exists := h.items[path]; exists && h.records[number].sets(path, current) {
			items[path] = current
		} else {
			missing[number] = append(missing[number], path)
		}
	}

	size := 0
	for number, paths := range missing {
		values, err := h.readValues(ctx, connection, number)
		if err != nil {
			return nil, err
		}
		for _, path := range paths {
			if values[path] == nil || !h.records[number].sets(path, *values[path]) {
				return nil, nil
			}
			items[path] = *values[path]
			size += len(items[path])
		}
		if size > connection.ViewBytesMax() {
			return nil, h.tooLarge()
		}
	}
	return items, nil
}

func (r *record) sets(path, value string) bool { return *r.Changes[path] == digest([]byte(value)) }

func (h *history) readValues(ctx context.Context, connection *store.Store, release int64) (map[string]*string, error) {
	response, err := connection.Get(ctx, keyOf(h.namespace, fmt.Sprintf("%s%010d", valuesFolder, release)))
	if err != nil || len(response.Kvs) == 0 {
		return nil, err
	}
	values, err := decodeChanges(response.Kvs[0].Value)
	if err != nil {
		return nil, damagedKey(response.Kvs[0])
	}
	return values, nil
}
