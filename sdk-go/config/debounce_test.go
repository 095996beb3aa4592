package config

import (
	"strings"
	"testing"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// lastWait plays events such as "release", pauses such as "50ms", and "begin" for a new delivery.
func lastWait(t *testing.T, d debouncer, script string) (wait time.Duration) {
	causes := map[string]cause{"release": causeRelease, "state": causeState, "put": causeOther}
	now := time.Unix(1, 0)
	for _, word := range strings.Fields(script) {
		if why, isEvent := causes[word]; isEvent {
			wait = d.record(why, now)
		} else if word == "begin" {
			d.begin()
		} else if pause, err := time.ParseDuration(word); err == nil {
			now = now.Add(pause)
		} else {
			t.Fatal(err)
		}
	}
	return wait
}

func TestOnlyAReleaseAfterAQuietPeriodDoesNotWait(t *testing.T) {
	for script, waits := range map[string]bool{
		"release":                               false,
		"release state":                         false,
		"release 50ms begin release":            false,
		"release 40ms begin state 10ms release": false,
		"put 50ms begin release":                false,
		"put":                                   true,
		"release begin state":                   true,
		"release put":                           true,
		"put 49ms release":                      true,
		"release release":                       true,
		"release 49ms begin release":            true,
		"release 49ms begin release 49ms release 49ms begin release": true,
	} {
		if wait := lastWait(t, debouncer{period: defaultDebounce}, script); (wait > 0) != waits {
			t.Errorf("%s: waits %s", script, wait)
		}
	}

	var chosen options
	WithDebounce(time.Second)(&chosen)
	if wait := lastWait(t, chosen.debounce, "release"); wait != time.Second {
		t.Errorf("with a chosen period, a release waits %s", wait)
	}
}

func TestAReleaseIsARevisionThatPutsAHead(t *testing.T) {
	for keys, want := range map[string]cause{
		"app/items/a app/head":      causeRelease,
		"base/head base/head.state": causeRelease,
		"app/head.state.rollout":    causeState,
		"app/items/head":            causeOther,
	} {
		event := &store.ViewEvent{Kind: store.Changed}
		for _, key := range strings.Fields(keys) {
			event.Put = append(event.Put, &store.KeyValue{Key: []byte("config/" + key)})
		}
		if got := causeOf(event, []string{"base", "app"}); got != want {
			t.Errorf("%s: cause is %d, want %d", keys, got, want)
		}

		event.Resync = true
		if got := causeOf(event, []string{"base", "app"}); got != causeOther {
			t.Errorf("%s: cause of a new snapshot is %d", keys, got)
		}
	}
}
