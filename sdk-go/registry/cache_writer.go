package registry

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	// writeInterval is the least time between two writes. It's that much longer for each recordsPerInterval records.
	writeInterval      = time.Second
	recordsPerInterval = 1000
	// The file's time is renewed this often within the maximum age, and at least once in renewalIntervalMax.
	renewalsPerMaxAge  = 10
	renewalIntervalMax = time.Minute
)

// moment is a stamp of this process, and the time since then on a clock that nobody sets.
type moment struct {
	stamp
	elapsed func() time.Duration
}

func momentNow() moment { return moment{stampNow(), store.Stopwatch()} }

// limitedRecord is a record that may have a time limit.
type limitedRecord struct {
	kv *store.KeyValue
	// until is zero unless the instance has expired.
	until time.Time
}

// cacheWriter keeps the cache file of a subscription up to date.
//
// Changes are collected and written together. The file's time advances only on evidence: the subscription has nothing
// left to read, and the store answers a request. A watch alone can't show that, because it notices a hanging store late.
type cacheWriter struct {
	registry Registry
	service  string
	cache    *instanceCache
	// isWaiting is set while the subscription waits for its next event.
	isWaiting *atomic.Bool
	isStale   atomic.Bool

	mutex      sync.Mutex
	records    map[string]limitedRecord
	clusterID  uint64
	revision   int64
	needsWrite atomic.Bool

	// Only the goroutine that writes uses these.
	currentAt moment
	isFailing bool
}

// note takes over an event of the view.
func (w *cacheWriter) note(view *serviceView, event store.ViewEvent) {
	if event.Kind == store.Stale || event.Kind == store.Fresh {
		w.isStale.Store(event.Kind == store.Stale)
	}
	if event.Kind != store.Changed {
		return
	}

	w.mutex.Lock()
	defer w.mutex.Unlock()
	for _, kv := range event.Gone {
		delete(w.records, string(kv.Key))
	}
	for _, kv := range event.Put {
		w.records[string(kv.Key)] = limitedRecord{kv, view.kept[string(kv.Key)].until}
	}
	w.clusterID = w.registry.store.ClusterID()
	w.revision = event.Revision
	w.needsWrite.Store(true)
}

// run writes the last changes too, when ctx ends.
func (w *cacheWriter) run(ctx context.Context) {
	renewalInterval := min(renewalIntervalMax, w.cache.maxAge/renewalsPerMaxAge)
	for {
		w.mutex.Lock()
		intervals := 1 + len(w.records)/recordsPerInterval
		w.mutex.Unlock()

		err := store.Sleep(ctx, time.Duration(intervals)*writeInterval)
		w.write()
		if err != nil {
			return
		}
		if w.currentAt.elapsed() >= renewalInterval {
			w.renew(ctx)
		}
	}
}

func (w *cacheWriter) isCaughtUp() bool { return w.isWaiting.Load() && !w.isStale.Load() }

func (w *cacheWriter) renew(ctx context.Context) {
	now := momentNow()
	if !w.isCaughtUp() {
		return
	}
	layout := w.registry.layout
	_, _, err := w.registry.store.List(ctx, store.Key(layout.keys(w.service).Key), layout.selection())
	if err == nil && w.isCaughtUp() {
		w.currentAt = now
		w.needsWrite.Store(true)
	}
}

// write writes the file if it is outdated. A failure is logged once, and the write is repeated later.
func (w *cacheWriter) write() {
	if !w.needsWrite.Swap(false) {
		return
	}
	w.mutex.Lock()
	byKey := maps.Clone(w.records)
	clusterID := w.clusterID
	revision := w.revision
	w.mutex.Unlock()

	var records []cachedRecord
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		one := byKey[key]
		record := cachedRecord{Key: key, Value: string(one.kv.Value), Lease: one.kv.Lease}
		if !one.until.IsZero() {
			record.MaxAgeMs = new(max(0, w.currentAt.elapsed()+time.Until(one.until)).Milliseconds())
		}
		records = append(records, record)
	}

	err := w.cache.write(clusterID, revision, w.currentAt.stamp, records)
	if err != nil {
		w.needsWrite.Store(true)
		if !w.isFailing {
			w.registry.store.Logger().Warn("instances could not be cached, will retry", "dir", w.cache.dir, "error", err)
		}
	}
	w.isFailing = err != nil
}
