package config

import (
	"cmp"
	"encoding/json"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// Publishers skip a report above reportBytesMax. The other limits keep a reader below it, also with escapes.
const (
	reportBytesMax    = 20 << 10
	identityBytesMax  = 4 << 10
	rejectionCharsMax = 2500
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
	phaseSettled phase = "settled" // The reader has accepted or rejected the release.
	phaseWaiting phase = "waiting" // The reader waits for its turn.
	phaseTrial   phase = "trial"   // The program applies the release or, with a rejection, returns from it.
	phaseStopped phase = "stopped" // Another reader has rejected the release.
)

// trialKind is the occasion of a trial.
type trialKind string

const (
	trialTurn           trialKind = "turn"            // The values are new to the program.
	trialClaim          trialKind = "claim"           // A new process claims a turn.
	trialRepeatsNewest  trialKind = "repeats_newest"  // A start with the newest values, which have passed a trial.
	trialRepeatsEarlier trialKind = "repeats_earlier" // A start with earlier values.
)

// report is the content of a key below readers/ (CF-17).
type report struct {
	identity
	Process string `json:"process"`
	// Release is the one that the program has accepted last, or 0.
	Release int64 `json:"release"`
	// Revision is that of the newest configuration, once the reader has accepted or rejected it.
	Revision  int64      `json:"revision"`
	Rejection *string    `json:"rejection"`
	Phase     phase      `json:"phase"`
	Trial     trialKind  `json:"trial"`
	Turns     *turnTerms `json:"turns"`
	// Version names the newest configuration among readers. It is empty in a namespace that the reader only extends.
	Version      string  `json:"version"`
	StopsRelease bool    `json:"stops_release"`
	Proven       *proven `json:"proven"`

	key       string
	createdAt int64
	writtenAt int64
}

// proven lists releases that have passed a trial together.
type proven struct {
	// Namespaces is the digest of the reader's namespaces.
	Namespaces string  `json:"namespaces"`
	Releases   []int64 `json:"releases"`
}

func (p *proven) covers(namespaces []string) bool {
	return p != nil && p.Namespaces == digest(encode(namespaces)) && len(p.Releases) == len(namespaces)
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

	// No reader needs the labels of another one, and they can take much more memory than their text.
	r.Labels = nil
	r.Phase = cmp.Or(r.Phase, phaseSettled)
	r.Trial = cmp.Or(r.Trial, trialTurn)
	return &r
}

// instance identifies a reader across its leases.
type instance struct{ id, process string }

func (r *report) instance() instance { return instance{r.ID, r.Process} }

func (r *report) hasAccepted(version string) bool {
	return r.Version == version && r.Revision > 0 && r.Rejection == nil
}

func (r *report) isOnTrial(kinds ...trialKind) bool {
	return r.Phase == phaseTrial && slices.Contains(kinds, r.Trial)
}

// proves reports whether the version has passed a trial. A reader without turns proves nothing.
func (r *report) proves(version string) bool {
	repeatsNewest := r.Version == version && r.isOnTrial(trialRepeatsNewest)
	return r.Turns != nil && (repeatsNewest || r.hasAccepted(version))
}
