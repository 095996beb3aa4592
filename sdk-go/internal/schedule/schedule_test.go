package schedule

import (
	"math"
	"slices"
	"testing"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/vectors"
)

type vector struct {
	Schedule, Zone string
	Now            int64
	// Text is empty if the schedule is rejected.
	Text  string
	Until int64
	After []int64
}

func TestJ6J9TicksEqualThoseOfRust(t *testing.T) {
	for _, want := range vectors.Load[vector](t, "../../testdata/schedules.json") {
		schedule, err := Parse(want.Schedule, want.Zone, want.Now)
		if err != nil {
			if want.Text != "" {
				t.Errorf("%+v: %v", want, err)
			}
			continue
		}

		var after []int64
		tick := want.Now
		for range want.After {
			tick, _ = schedule.After(tick)
			after = append(after, tick)
		}
		until, _ := schedule.Until(want.Now)
		if schedule.String() != want.Text || until != want.Until || !slices.Equal(after, want.After) {
			t.Errorf("%+v: got %q until=%d after=%d", want, schedule, until, after)
		}
	}
}

// The vectors cannot cover these years, in which every database derives the periods of a zone from a rule.
func TestJ6ADailyJobRunsOnceOnEachDayOfAFutureLeapYear(t *testing.T) {
	day := time.Date(2040, time.January, 1, 0, 0, 0, 0, time.UTC)
	tick := day.UnixMilli()
	schedule, err := Parse("30 2 * * *", "Europe/Berlin", tick)
	if err != nil {
		t.Fatal(err)
	}

	for ; day.Year() < 2042; day = day.AddDate(0, 0, 1) {
		tick, _ = schedule.After(tick)
		if at := time.UnixMilli(tick); !at.Truncate(24 * time.Hour).Equal(day) {
			t.Fatalf("the tick of %v is at %v", day, at)
		}
	}
}

func FuzzBothDirectionsFindTheSameTicks(f *testing.F) {
	for _, text := range []string{"1h 30.5m", "P1DT2S", "30 2 * * *", "0 */5 1-3 LW * ?", "0 0 0 * FEB MON#5"} {
		for _, now := range []int64{math.MinInt64, -1, 1_635_642_000_000, math.MaxInt64} {
			f.Add(text, "", now)
			f.Add(text, "Europe/Berlin", now)
		}
	}

	f.Fuzz(func(t *testing.T, text, zone string, now int64) {
		schedule, err := Parse(text, zone, 0)
		if err != nil {
			return
		}
		next, hasNext := schedule.After(now)
		last, hasLast := schedule.Until(now)
		if (hasNext && next <= now) || (hasLast && last > now) {
			t.Fatalf("last=%d now=%d next=%d", last, now, next)
		}
		if afterLast, _ := schedule.After(last); hasLast && hasNext && afterLast != next {
			t.Fatalf("the tick after %d is %d, want %d", last, afterLast, next)
		}
	})
}
