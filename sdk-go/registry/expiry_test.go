package registry

import (
	"testing"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
	"github.com/folkmoot/folkmoot/sdk-go/internal/vectors"
)

func TestTheSameExpiredInstancesStayAsInRust(t *testing.T) {
	type change struct {
		Key, Value, Kept string
		Created, Time    int64
		Silent           bool
	}
	layout, _ := layoutOf("n")

	for number, changes := range vectors.Load[[]change](t, "../testdata/expiries.json") {
		var steps []*step
		values := map[string]string{}
		for at, change := range changes {
			steps = append(steps, layout.stepOf(store.Change{
				Key:            []byte(change.Key),
				Value:          []byte(change.Value),
				Previous:       []byte(values[change.Key]),
				Revision:       int64(at + 1),
				CreateRevision: change.Created,
				Lease:          7,
				TimeMs:         change.Time,
				IsSilentExpiry: change.Silent,
			}))
			values[change.Key] = change.Value
		}

		for at, change := range changes {
			expiries, _ := fallback(steps, int64(at+1))
			kept := ""
			for _, expiry := range expiries {
				kept += layout.read(expiry.record).ID
			}
			if kept != change.Kept {
				t.Errorf("case %d keeps %q after change %d, and Rust %q", number, kept, at, change.Kept)
			}
		}
	}
}
