package config

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// Publishers skip a report above reportBytesMax. The other limits keep a reader below it, also with escapes.
const (
	reportBytesMax    = 20 << 10
	identityBytesMax  = 4 << 10
	rejectionCharsMax = 2500
	// A report has either a rejection or unused paths, so they share their room.
	unusedBytesMax = 2 << 10
)

// identity holds the properties by which a rollout selects a reader.
type identity struct {
	ID     string            `json:"id"`
	Labels map[string]string `json:"labels"`
}

func (i *identity) label(name string) (string, bool) {
	if name == idLabel {
		return i.ID, true
	}
	value, exists := i.Labels[name]
	return value, exists
}

// phase is a reader's step in applying a release.
type phase string

const (
	phaseSettled  phase = "settled"  // The reader has accepted or rejected the release.
	phaseWaiting  phase = "waiting"  // The reader waits for its slot.
	phaseChecking phase = "checking" // The program applies the release or, with a rejection, returns from it.
	phaseStopped  phase = "stopped"  // Another reader has rejected the release.
)

// checkKind is the occasion of a health check period.
type checkKind string

const (
	checkChange         checkKind = "change"          // The values are new to the program.
	checkClaim          checkKind = "claim"           // A new process claims a slot.
	checkRepeatsNewest  checkKind = "repeats_newest"  // A start with the newest values, which are known to work.
	checkRepeatsEarlier checkKind = "repeats_earlier" // A start with earlier values.
)

// report is the content of a key below readers/ (CF-17).
type report struct {
	identity
	Process string `json:"process"`
	// Release is the one that the program has accepted last, or 0.
	Release int64 `json:"release"`
	// Revision is that of the newest configuration, once the reader has accepted or rejected it.
	Revision  int64       `json:"revision"`
	Rejection *string     `json:"rejection"`
	Phase     phase       `json:"phase"`
	Check     checkKind   `json:"check"`
	Restart   *batchTerms `json:"restart"`
	// Version names the newest configuration among readers. It is empty in a namespace that the reader only extends.
	Version string `json:"version"`
	// Unused lists dotted paths for which the model has no field, once the reader has accepted the newest configuration.
	Unused []string `json:"unused,omitempty"`

	key       string
	createdAt int64
	writtenAt int64
}

// reportedPaths returns the first unused paths that fit into a report, with dots as separators.
func reportedPaths(unused []string) []string {
	var paths []string
	size := 0
	for _, path := range unused {
		size += len(path)
		if size > unusedBytesMax {
			break
		}
		paths = append(paths, strings.ReplaceAll(path, "/", "."))
	}
	return paths
}

// parseReport returns nil for a report that is damaged, has no lease, or responds to a future revision (CF-18).
func parseReport(kv *mvccpb.KeyValue) *report {
	if kv == nil || kv.Lease == 0 || len(kv.Value) > reportBytesMax {
		return nil
	}
	r := report{key: string(kv.Key), createdAt: kv.CreateRevision, writtenAt: kv.ModRevision}
	if json.Unmarshal(kv.Value, &r) != nil || r.Labels == nil || r.Revision >= kv.ModRevision {
		return nil
	}

	r.Phase = cmp.Or(r.Phase, phaseSettled)
	r.Check = cmp.Or(r.Check, checkChange)
	return &r
}

// instance identifies a reader across its leases.
type instance struct{ id, process string }

func (r *report) instance() instance { return instance{r.ID, r.Process} }

// runs reports whether the reader runs this release in good health.
func (r *report) runs(release int64) bool {
	return r.Release == release && r.Phase == phaseSettled && r.Rejection == nil
}

func (r *report) isChecking(kinds ...checkKind) bool {
	return r.Phase == phaseChecking && slices.Contains(kinds, r.Check)
}
