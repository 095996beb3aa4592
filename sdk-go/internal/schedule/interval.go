package schedule

import (
	"errors"
	"math/big"
	"regexp"
	"slices"
	"strings"
	"time"
)

const (
	intervalMinMs = 10
	// termMaxMs is 19,998 years, the most that the other SDKs accept in days.
	termMaxMs = 631_107_417_600_000

	amountPattern = `(\d{1,19}(?:[.,]\d{1,9})?)`
)

var (
	errNoInterval = errors.New("schedule is neither an interval such as 30s nor a cron expression with 5 or 6 fields")
	errCalendar   = errors.New("months, years and times of day need a cron expression")

	termPattern = regexp.MustCompile(`^` + amountPattern + ` ?([a-zµ]+)(?:,? \b)?`)
	// Each # is an amount. They have the order of units.
	isoPattern = regexp.MustCompile(strings.ReplaceAll(
		`^P(?:#Y)?(?:#M)?(?:#W)?(?:#D)?(?:T(?:#H)?(?:#M)?(?:#S)?)?$`, "#", amountPattern))
	timeOfDayPattern = regexp.MustCompile(`^\d+:\d\d`)
)

type unit struct {
	// length is zero if it depends on the calendar.
	length time.Duration
	names  []string
}

// units has the order in which they must be written.
var units = []unit{
	{0, strings.Fields("y yr yrs year years")},
	{0, strings.Fields("mo mos month months")},
	{daysPerWeek * secondsPerDay * time.Second, strings.Fields("w wk wks week weeks")},
	{secondsPerDay * time.Second, strings.Fields("d day days")},
	{time.Hour, strings.Fields("h hr hrs hour hours")},
	{time.Minute, strings.Fields("m min mins minute minutes")},
	{time.Second, strings.Fields("s sec secs second seconds")},
	{time.Millisecond, strings.Fields("ms msec msecs milli millis millisecond milliseconds")},
	{time.Microsecond, strings.Fields("us µs usec usecs µsec µsecs micro micros microsecond microseconds")},
	{time.Nanosecond, strings.Fields("ns nsec nsecs nano nanos nanosecond nanoseconds")},
}

type term struct {
	amount string
	unit   time.Duration
}

// parseInterval returns the milliseconds of a text such as "1h 30m" or "PT90M".
func parseInterval(text string) (int64, error) {
	if timeOfDayPattern.MatchString(text) {
		return 0, errCalendar
	}
	unsigned, isNegative := strings.CutPrefix(text, "-")
	unsigned = strings.TrimPrefix(unsigned, "+")
	terms := append(isoTerms(upperASCII(unsigned)), namedTerms(unsigned)...)
	if len(terms) == 0 {
		return 0, errNoInterval
	}

	// The sum is exact, because a rounding error would shift every tick.
	sum := new(big.Rat)
	for index, term := range terms {
		mayHaveFraction := index == len(terms)-1 && time.Microsecond <= term.unit && term.unit <= time.Hour
		amount, isNumber := new(big.Rat).SetString(strings.Replace(term.amount, ",", ".", 1))
		if !isNumber || (strings.ContainsAny(term.amount, ".,") && !mayHaveFraction) {
			return 0, errors.New("only the last unit may have a fraction, and only one from hours to microseconds")
		}
		if term.unit == 0 && amount.Sign() != 0 {
			return 0, errCalendar
		}

		ms := amount.Mul(amount, big.NewRat(int64(term.unit), int64(time.Millisecond)))
		if ms.Cmp(big.NewRat(termMaxMs, 1)) > 0 {
			return 0, errors.New("interval is too long")
		}
		sum.Add(sum, ms)
	}

	length := new(big.Int).Quo(sum.Num(), sum.Denom()).Int64()
	if isNegative || length < intervalMinMs {
		return 0, errors.New("interval must be at least 10 ms")
	}
	return length, nil
}

// isoTerms splits a duration of ISO 8601. It returns nil for any other text.
func isoTerms(text string) []term {
	match := isoPattern.FindStringSubmatch(text)
	if match == nil || strings.HasSuffix(text, "T") {
		return nil
	}

	var terms []term
	for index, amount := range match[1:] {
		if amount != "" {
			terms = append(terms, term{amount, units[index].length})
		}
	}
	return terms
}

// namedTerms splits a text such as "1 hour, 30m". It returns nil for any other text.
func namedTerms(text string) []term {
	var terms []term
	allowed := units
	for text != "" {
		match := termPattern.FindStringSubmatch(text)
		if match == nil {
			return nil
		}
		index := slices.IndexFunc(allowed, func(unit unit) bool { return slices.Contains(unit.names, match[2]) })
		if index < 0 {
			return nil
		}

		terms = append(terms, term{match[1], allowed[index].length})
		allowed = allowed[index+1:]
		text = text[len(match[0]):]
	}
	return terms
}
