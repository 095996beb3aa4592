package schedule

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	// sunday is both 0 and 7.
	sunday      = 7
	daysPerWeek = 7
	// Cron libraries choose different weekdays near the end of a month.
	nearestWeekdayMax = 27
	weeksPerMonthMax  = 5
)

// dialect is selected by the number of fields (J-9).
type dialect int

const (
	debian dialect = 5
	spring dialect = 6
)

type field struct {
	name            string
	least, greatest int
	// names are those of the values from 1.
	names []string
}

var (
	secondField  = &field{name: "second", greatest: 59}
	minuteField  = &field{name: "minute", greatest: 59}
	hourField    = &field{name: "hour", greatest: 23}
	dayField     = &field{name: "day of the month", least: 1, greatest: 31}
	weekdayField = &field{name: "day of the week", greatest: sunday, names: strings.Fields("MON TUE WED THU FRI SAT SUN")}
	monthField   = &field{
		name: "month", least: 1, greatest: 12, names: strings.Fields("JAN FEB MAR APR MAY JUN JUL AUG SEP OCT NOV DEC"),
	}
)

var namedExpressions = map[string]string{
	"@HOURLY":   "0 * * * *",
	"@DAILY":    "0 0 * * *",
	"@MIDNIGHT": "0 0 * * *",
	"@WEEKLY":   "0 0 * * SUN",
	"@MONTHLY":  "0 0 1 * *",
	"@YEARLY":   "0 0 1 1 *",
	"@ANNUALLY": "0 0 1 1 *",
}

// valueSet has one bit for each value of a field.
type valueSet uint64

func (s valueSet) has(value int) bool {
	return s&(1<<value) != 0
}

type dateRule func(date time.Time) bool

type cron struct {
	seconds, minutes, hours, months valueSet
	day, weekday                    dateRule
	needsBothDays                   bool
	// A fixed time runs once even if a change of the clocks skips or repeats it (J-6).
	isFixedTime bool
	zone        *time.Location
}

// parseCron parses an expression in upper case.
func parseCron(text string, zone *time.Location) (*cron, error) {
	text = cmp.Or(namedExpressions[text], text)
	if strings.HasPrefix(text, "@") {
		return nil, errors.New("unknown name, use @hourly, @daily, @weekly, @monthly or @yearly")
	}

	fields := strings.Split(text, " ")
	d := dialect(len(fields))
	if d == debian {
		fields = slices.Insert(fields, 0, "0")
	} else if d != spring {
		return nil, errNoInterval
	}
	texts := make(map[*field]string)
	for index, f := range []*field{secondField, minuteField, hourField, dayField, monthField, weekdayField} {
		texts[f] = fields[index]
	}

	seconds, secondErr := d.values(secondField, texts[secondField])
	minutes, minuteErr := d.values(minuteField, texts[minuteField])
	hours, hourErr := d.values(hourField, texts[hourField])
	day, dayErr := d.dayRule(texts[dayField])
	months, monthErr := d.values(monthField, texts[monthField])
	weekday, weekdayErr := d.weekdayRule(texts[weekdayField])
	if err := cmp.Or(secondErr, minuteErr, hourErr, dayErr, monthErr, weekdayErr); err != nil {
		return nil, err
	}

	return &cron{
		seconds: seconds, minutes: minutes, hours: hours, day: day, months: months, weekday: weekday, zone: zone,
		// In Debian's cron, one of the two days suffices, unless a field begins with a star, as */2 does.
		needsBothDays: d == spring || texts[dayField][0] == '*' || texts[weekdayField][0] == '*',
		isFixedTime:   isFixed(texts[secondField]) && isFixed(texts[minuteField]) && isFixed(texts[hourField]),
	}, nil
}

// isFixed reports whether a field has neither a star nor a step above 1. As in Rust, only its last step counts.
func isFixed(text string) bool {
	step := 1
	for term := range strings.SplitSeq(text, ",") {
		if _, digits, hasStep := strings.Cut(term, "/"); hasStep {
			step, _ = strconv.Atoi(digits)
		}
	}
	return step == 1 && !strings.Contains(text, "*")
}

// numberWithin parses digits without a sign.
func numberWithin(text string, least, greatest int) (int, bool) {
	number, err := strconv.ParseUint(text, 10, 8)
	return int(number), err == nil && least <= int(number) && int(number) <= greatest
}

// value parses a number, or a name such as JAN.
func (d dialect) value(f *field, text string) (int, error) {
	// Debian's week begins on Sunday, so that SUN-THU ascends.
	if d == debian && f == weekdayField && text == "SUN" {
		return 0, nil
	}
	if index := slices.Index(f.names, text); index >= 0 {
		return index + 1, nil
	}
	if number, ok := numberWithin(text, f.least, f.greatest); ok {
		return number, nil
	}
	return 0, fmt.Errorf("%q is not supported here, use a value from %d to %d", text, f.least, f.greatest)
}

// bounds returns the first and the last value of "*", "A" or "A-B".
func (d dialect) bounds(f *field, text string, hasStep bool) (first, last int, err error) {
	isWeekOfSpring := d == spring && f == weekdayField
	if text == "*" && isWeekOfSpring {
		// Spring's week begins on Monday, which shifts the days of a step.
		return 1, f.greatest, nil
	}
	if text == "*" {
		return f.least, f.greatest, nil
	}

	from, to, isRange := strings.Cut(text, "-")
	first, err = d.value(f, from)
	switch {
	case err != nil, !isRange && !hasStep:
		return first, first, err
	case !isRange && d == spring:
		return first, f.greatest, nil
	case !isRange:
		return 0, 0, fmt.Errorf("a step needs a range, write %d-%d before it", first, f.greatest)
	}

	if isWeekOfSpring && first == sunday {
		first = 0
	}
	last, err = d.value(f, to)
	if err == nil && last < first {
		err = fmt.Errorf("the range %s ends before it begins, write a list instead", text)
	}
	return first, last, err
}

// values parses a list of ranges with steps.
func (d dialect) values(f *field, text string) (valueSet, error) {
	stepMax := f.greatest + 1
	var values valueSet
	for term := range strings.SplitSeq(text, ",") {
		span, digits, hasStep := strings.Cut(term, "/")
		first, last, err := d.bounds(f, span, hasStep)
		if err != nil {
			return 0, fmt.Errorf("invalid %s: %w", f.name, err)
		}
		step, isValid := numberWithin(digits, 1, stepMax)
		if hasStep && !isValid {
			return 0, fmt.Errorf("invalid %s: a step must be from 1 to %d, or use an interval", f.name, stepMax)
		}

		for value := first; value <= last; value += max(step, 1) {
			values |= 1 << value
		}
	}
	return values, nil
}

// dayRule parses the day of the month, with Spring's "?", "L", "LW" and "15W".
func (d dialect) dayRule(text string) (dateRule, error) {
	if d == spring {
		digits, isNearest := strings.CutSuffix(text, "W")
		day, isDay := numberWithin(digits, 1, nearestWeekdayMax)
		switch {
		case text == "?":
			text = "*"
		case text == "L":
			return func(date time.Time) bool { return date.Day() == lastDay(date) }, nil
		case text == "LW":
			return func(date time.Time) bool { return date.Day() == nearestWeekday(date, lastDay(date)) }, nil
		case isNearest && isDay:
			return func(date time.Time) bool { return date.Day() == nearestWeekday(date, day) }, nil
		}
	}

	days, err := d.values(dayField, text)
	return func(date time.Time) bool { return days.has(date.Day()) }, err
}

// weekdayRule parses the day of the week, with Spring's "?", "FRIL" and "MON#1".
func (d dialect) weekdayRule(text string) (dateRule, error) {
	isInWeek := func(time.Time) bool { return true }
	if d == spring && !strings.ContainsAny(text, "*,-/") {
		name, digits, _ := strings.Cut(text, "#")
		week, hasWeek := numberWithin(digits, 1, weeksPerMonthMax)
		switch {
		case text == "?":
			text = "*"
		case hasWeek:
			text = name
			isInWeek = func(date time.Time) bool { return (date.Day()-1)/daysPerWeek+1 == week }
		case strings.HasSuffix(text, "L"):
			text = strings.TrimSuffix(text, "L")
			isInWeek = func(date time.Time) bool { return date.Day()+daysPerWeek > lastDay(date) }
		}
	}

	weekdays, err := d.values(weekdayField, text)
	if weekdays.has(sunday) {
		weekdays |= 1 << time.Sunday
	}
	return func(date time.Time) bool { return weekdays.has(int(date.Weekday())) && isInWeek(date) }, err
}

func lastDay(month time.Time) int {
	return month.AddDate(0, 1, -month.Day()).Day()
}

// nearestWeekday returns the nearest day from Monday to Friday within the same month.
func nearestWeekday(month time.Time, day int) int {
	switch weekday := month.AddDate(0, 0, day-month.Day()).Weekday(); {
	case weekday == time.Saturday && day == 1:
		return day + 2
	case weekday == time.Saturday:
		return day - 1
	case weekday == time.Sunday && day == lastDay(month):
		return day - 2
	case weekday == time.Sunday:
		return day + 1
	}
	return day
}
