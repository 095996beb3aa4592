package config

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// content is a configuration as it is stored.
type content struct {
	layers layers
	// releases has a 0 where the items belong to no release.
	releases []int64
	revision int64
}

// received is the content of the store, as this reader receives it.
type received struct {
	content
	revisions []int64
	statuses  statuses
	// version is equal for all readers that have received the same writes. It reveals nothing about the values.
	version        string
	mayHaveSecrets bool
}

func (r *received) differsOnlyInState(other *received) bool {
	hasSamePuts := slices.EqualFunc(r.statuses, other.statuses, func(a, b status) bool { return a.changedAt == b.changedAt })
	return hasSamePuts && r.version == other.version && !reflect.DeepEqual(r.statuses, other.statuses)
}

// update is a message of the feed. It has neither content nor an error if the store has only become unreachable.
type update struct {
	received *received
	tooLarge error
	isStale  bool
}

// feed follows the namespaces of one reader, through outages and failed watches.
type feed struct {
	*settings
	// While the receiver is busy, changes gather in the views.
	updates chan update
	// views has one element for each namespace, or none.
	views     []*store.View
	sightings sightings
	debouncer debouncer
	backoff   store.Backoff
	retryLog  store.RetryLog
}

// remember records the items that the program has from the cache.
func (f *feed) remember(ctx context.Context, entry *cached) {
	for index, namespace := range f.namespaces {
		if len(entry.layers[namespace]) == 0 {
			continue
		}
		f.sightings[namespace] = position{entry.clusterID, f.store.Epoch(), entry.revision}

		// Another store may have the same cluster id, and have passed the revision of the cache. If its history is
		// compacted, the namespace counts as deleted.
		if len(f.views) > 0 && len(f.views[index].Values()) == 0 {
			earlier, _, err := f.store.ListAt(ctx, store.Prefix(itemsPrefix(namespace)), nil, entry.revision)
			if err == nil && len(earlier) == 0 {
				f.sightings[namespace] = position{}
			}
		}
	}
}

// connect reads all namespaces. One that is too large is an invalid configuration.
func (f *feed) connect(ctx context.Context) error {
	for _, namespace := range f.namespaces {
		view, err := f.openView(ctx, namespace)
		if store.IsTooLarge(err) {
			err = store.Errorf(store.InvalidConfig, "%s", messageOf(err))
		}
		if err != nil {
			f.disconnect()
			return err
		}
		f.views = append(f.views, view)
	}
	return nil
}

func (f *feed) openView(ctx context.Context, namespace string) (*store.View, error) {
	keys := store.Prefix(itemsPrefix(namespace))
	if !isPlain(namespace) {
		// The head, the staged values and the items are adjacent, so one watch receives a whole release.
		view, err := f.store.OpenView(ctx, store.Keys{Key: keyOf(namespace, headName), End: keys.End}, nil)
		// A role that may read only the items takes no part in rollouts.
		if !errors.Is(err, store.PermissionDenied) {
			return view, err
		}
	}
	return f.store.OpenView(ctx, keys, nil)
}

func (f *feed) disconnect() {
	for _, view := range f.views {
		view.Close()
	}
	f.views = nil
}

func (f *feed) run(ctx context.Context) {
	for {
		err := f.follow(ctx)
		f.disconnect()
		if ctx.Err() != nil {
			return
		}

		pause := f.backoff.NextAfter(err)
		switch {
		case errors.Is(err, store.InvalidConfig):
			f.send(ctx, update{tooLarge: err})
			pause += store.RereadPause
		case store.IsTooLarge(err):
			// The next read shows whether the namespace has stayed too large.
		default:
			// Also if the store has denied the request, the latest configuration is unknown.
			f.retryLog.Failed(f.store.Logger(), f.name, "configuration could not be read", err)
			f.send(ctx, update{isStale: true})
		}
		if store.Sleep(ctx, pause) != nil {
			return
		}
	}
}

// follow sends updates until a view fails.
func (f *feed) follow(ctx context.Context) error {
	if f.views == nil {
		if err := f.connect(ctx); err != nil {
			return err
		}
		f.send(ctx, f.update())
	}

	for {
		event, err := f.nextEvent(ctx, nil)
		if err != nil {
			return err
		}

		switch event.Kind {
		case store.Stale:
			f.send(ctx, update{isStale: true})
		// The configuration may have changed during an outage, so it is read before it counts as fresh.
		case store.Changed, store.Fresh:
			if err := f.settle(ctx, event); err != nil {
				return err
			}
			f.backoff.Reset()
			f.retryLog.Succeeded()
			f.send(ctx, f.update())
		}
	}
}

func (f *feed) send(ctx context.Context, message update) {
	select {
	case f.updates <- message:
	case <-ctx.Done():
	}
}

// settle collects the events after this one, for as long as the debouncer waits for them.
func (f *feed) settle(ctx context.Context, event *store.ViewEvent) (err error) {
	f.debouncer.begin()
	start := time.Now()
	for event != nil {
		wait := f.debouncer.record(causeOf(event, f.namespaces), time.Now())
		if time.Since(start)/debouncesMax >= f.debouncer.period {
			return nil
		}
		event, err = f.nextEvent(ctx, time.After(wait))
	}
	return err
}

// nextEvent waits for an event of any view. It returns nil at the timeout.
func (f *feed) nextEvent(ctx context.Context, timeout <-chan time.Time) (*store.ViewEvent, error) {
	receive := func(channel any) reflect.SelectCase {
		return reflect.SelectCase{Dir: reflect.SelectRecv, Chan: reflect.ValueOf(channel)}
	}

	for ctx.Err() == nil {
		cases := []reflect.SelectCase{receive(timeout), receive(ctx.Done())}
		// In a fixed order, a busy namespace would starve the later ones.
		for _, index := range rand.Perm(len(f.views)) {
			event, exists, err := f.views[index].Poll()
			if err != nil {
				return nil, err
			}
			if exists {
				return &event, nil
			}
			cases = append(cases, receive(f.views[index].Ready()))
		}
		if chosen, _, _ := reflect.Select(cases); chosen == 0 {
			return nil, nil
		}
	}
	return nil, store.ContextError(ctx)
}

// update returns the current content, unless the program has to keep its own.
func (f *feed) update() update {
	all, err := f.read()
	if err != nil {
		f.warn("keeping the last configuration", "error", err)
		return update{isStale: true}
	}
	return update{received: all, isStale: slices.ContainsFunc(f.views, (*store.View).IsStale)}
}

// read fails with ClusterReset while the store is another one, and lacks a namespace.
func (f *feed) read() (*received, error) {
	var missing error
	all := &received{content: content{layers: layers{}}}
	var writes []any
	for index, view := range f.views {
		namespace := f.namespaces[index]
		layer, items := readLayer(namespace, view, f.identity)
		exists := len(items) > 0 || layer.headRevision > 0
		if f.sightings.isMissing(namespace, exists, position{f.store.ClusterID(), view.Epoch(), view.Revision()}) {
			missing = store.Errorf(store.ClusterReset,
				"the store was replaced and lacks the configuration: restore its data, or publish again namespace=%q",
				namespace)
		}

		all.layers[namespace] = items
		all.mayHaveSecrets = all.mayHaveSecrets || mayHaveSecrets(namespace, view)
		all.releases = append(all.releases, layer.release)
		all.revisions = append(all.revisions, view.Revision())
		writes = append(writes, []any{layer.retries, writesOf(namespace, view, items)})
		if f.identity != nil && !isPlain(namespace) {
			all.statuses = append(all.statuses, layer)
		}
	}
	if missing != nil {
		return nil, missing
	}
	all.revision = slices.Max(all.revisions)
	all.version = digest(encode(writes))
	return all, nil
}

// readLayer returns the release that a reader receives, and its items.
func readLayer(namespace string, view *store.View, reader *identity) (status, itemSet) {
	items := itemsOf(namespace, view.Values())
	if isPlain(namespace) {
		removeFolders(items)
		return status{}, items
	}

	// A damaged head must not stop a program, so it counts as missing.
	var newest head
	headKV := view.Get(keyOf(namespace, headName))
	if json.Unmarshal(headKV.GetValue(), &newest) != nil {
		newest = head{}
	}
	isReleased := newest.Items == items.digest()

	s := status{namespace: namespace, rollout: newest.Rollout, release: newest.Release, retries: newest.Retries}
	s.headRevision = headKV.GetModRevision()
	for _, kv := range view.Values() {
		if !strings.HasPrefix(string(kv.Key), keyOf(namespace, stateName)) {
			s.changedAt = max(s.changedAt, kv.ModRevision)
		}
	}
	stable := newest.Stable
	if storedState(view.Get(keyOf(namespace, stateName)), s.headRevision, false) == stateStable {
		stable = newest.Release
	}

	staged := view.Get(keyOf(namespace, stagedName))
	if staged != nil && newest.Rollout.selects(namespace, reader) {
		if changes, err := decodeChanges(staged.Value); err == nil {
			items.apply(changes)
			s.isSelected = true
			s.release = newest.Rollout.Release
			s.isMainNewer = newest.Release > s.release && newest.Release != newest.Stable
		}
	}

	isKnownStable := !isReleased || s.release == stable
	s.findings = readFindings(view.Get(s.stateKey()))
	s.state = storedState(view.Get(s.stateKey()), s.headRevision, isKnownStable)
	if s.state != stateStable {
		s.fallback = stable
	}
	return s, items
}

// mayHaveSecrets reports whether the namespace's schema marks a secret, or the reader cannot tell because the head is
// unreadable.
func mayHaveSecrets(namespace string, view *store.View) bool {
	if isPlain(namespace) {
		// Such a prefix can cover the items of a namespace.
		return strings.HasPrefix(namespace, "config/")
	}
	key := keyOf(namespace, headName)
	stored := view.Get(key)
	if stored == nil {
		return view.Keys().Key != key
	}
	var newest head
	return json.Unmarshal(stored.Value, &newest) != nil || newest.HasSecrets
}

func itemsOf(namespace string, kvs []*mvccpb.KeyValue) itemSet {
	items := itemSet{}
	prefix := itemsPrefix(namespace)
	for _, kv := range kvs {
		if path, isItem := strings.CutPrefix(string(kv.Key), prefix); isItem && utf8.ValidString(path) {
			items[path] = string(kv.Value)
		}
	}
	return items
}

// writesOf returns the path of each item, and the revision that has written its value.
func writesOf(namespace string, view *store.View, items itemSet) [][]any {
	staged := view.Get(keyOf(namespace, stagedName))
	writes := [][]any{}
	for _, path := range slices.Sorted(maps.Keys(items)) {
		stable := view.Get(itemsPrefix(namespace) + path)
		if string(stable.GetValue()) != items[path] {
			stable = nil
		}
		writes = append(writes, []any{path, cmp.Or(stable, staged).GetModRevision()})
	}
	return writes
}

// removeFolders drops the keys with which other tools mark a folder.
func removeFolders(items itemSet) {
	paths := slices.Sorted(maps.Keys(items))
	maps.DeleteFunc(items, func(path, value string) bool {
		next, _ := slices.BinarySearch(paths, path+"/")
		hasChildren := next < len(paths) && strings.HasPrefix(paths[next], path+"/")
		return path == "" || strings.HasSuffix(path, "/") || value == "" && hasChildren
	})
}
