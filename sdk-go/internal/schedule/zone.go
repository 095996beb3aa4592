package schedule

import (
	"fmt"
	"regexp"
	"strings"
	"time"
	_ "time/tzdata" // Windows and minimal containers have no database of time zones.
)

var (
	zoneName = regexp.MustCompile(`^[\w+-]+(/[\w+-]+)*$`)
	zoneWord = regexp.MustCompile(`[A-Za-z]+`)

	// irregularWords are the words in names of zones that are not simply capitalised.
	irregularWords = strings.Fields(`ACT au BajaNorte BajaSur CDT CET CHAT ComodRivadavia CST DeNoronha DumontDUrville
		EasterIsland EDT EET es EST GB GMT HST IN LHI McMurdo MDT MET MST NSW NZ of PDT PRC PST ROC ROK SU UCT US UTC WET`)
)

// zoneNamed ignores the case of a name, as the other SDKs do. The result has the official spelling, which replicas
// compare. Go cannot list its zones, so that spelling is derived.
func zoneNamed(name string) (*time.Location, error) {
	if name == "" {
		return time.UTC, nil
	}

	if zoneName.MatchString(name) {
		for _, spelling := range []string{zoneWord.ReplaceAllStringFunc(name, officialWord), name} {
			// Go's zone "Local" differs between replicas.
			if zone, err := time.LoadLocation(spelling); err == nil && zone != time.Local {
				return zone, nil
			}
		}
	}
	return nil, fmt.Errorf("unknown time zone, use a name such as Europe/Berlin time_zone=%q", name)
}

func officialWord(word string) string {
	for _, irregular := range irregularWords {
		if strings.EqualFold(word, irregular) {
			return irregular
		}
	}
	return strings.ToUpper(word[:1]) + strings.ToLower(word[1:])
}

// period is a span of Unix seconds in which the clocks of a zone do not change.
type period struct {
	start, end int64
	// Seconds by which the wall clock is ahead of UTC, within the period and just before it.
	offset, offsetBefore int64
}

func periodAt(second int64, zone *time.Location) period {
	at := time.Unix(second, 0).In(zone)
	start, end := at.ZoneBounds()
	_, offset := at.Zone()
	_, offsetBefore := start.Add(-time.Second).In(zone).Zone()

	found := period{start: start.Unix(), end: end.Unix(), offset: int64(offset), offsetBefore: int64(offsetBefore)}
	if end.IsZero() {
		found.end = secondMax
	} else if found.end <= second {
		// Where Go derives periods from a rule, it ends a leap year one day early.
		found.end = (floorDivide(second, secondsPerDay) + 1) * secondsPerDay
	}
	return found
}
