package config

import (
	"slices"
	"strings"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	defaultDebounce = 50 * time.Millisecond
	// debouncesMax is the number of periods after which changes that keep arriving are delivered.
	debouncesMax = 10
)

// cause is the reason for an event.
type cause int

const (
	// causeOther is a plain write or an outage, after which more may follow.
	causeOther cause = iota
	// causeRelease is a publisher that has written the head of a namespace, with all that belongs to it.
	causeRelease
	// causeState is a reader that has recorded the state of a release.
	causeState
)

func causeOf(event *store.ViewEvent, namespaces []string) cause {
	if event.Kind != store.Changed || event.Resync {
		return causeOther
	}
	for _, namespace := range namespaces {
		head := keyOf(namespace, headName)
		if slices.ContainsFunc(event.Put, func(kv *store.KeyValue) bool { return string(kv.Key) == head }) {
			return causeRelease
		}
		state := keyOf(namespace, stateName)
		isOther := func(kv *store.KeyValue) bool { return !strings.HasPrefix(string(kv.Key), state) }
		if !slices.ContainsFunc(event.Put, isOther) && !slices.ContainsFunc(event.Gone, isOther) {
			return causeState
		}
	}
	return causeOther
}

// debouncer decides how long a reader waits for more changes (CF-5). A release is one transaction, so nothing of it can
// follow. Plain puts may belong together, and a burst of releases must not cause a callback for each.
type debouncer struct {
	period time.Duration
	// isChosen is set if the application has chosen the period. Releases then wait for it too.
	isChosen  bool
	changedAt time.Time
	// isDue is set if the only undelivered change is a release that came after a quiet period.
	isDue bool
}

// begin starts to collect the changes of one delivery.
func (d *debouncer) begin() { d.isDue = false }

// record notes an event, and returns how long to wait for the next one.
func (d *debouncer) record(why cause, now time.Time) time.Duration {
	if why != causeState {
		wasQuiet := now.Sub(d.changedAt) >= d.period
		d.isDue = why == causeRelease && wasQuiet && !d.isChosen
		d.changedAt = now
	}
	if d.isDue {
		return 0
	}
	return d.period
}
