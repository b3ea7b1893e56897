package calendar

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

const (
	// Default is the schedule of a cluster whose admin has chosen none.
	Default = "03:00"
	// Off takes the place of a schedule for a VM or a volume that is not backed up. Parse rejects it.
	Off = "off"

	minPeriod = 10 // seconds
)

var (
	aliases  = map[string]string{"hourly": "every 1h", "daily": Default, "weekly": "sun " + Default}
	units    = map[byte]int64{'s': 1, 'm': Minute, 'h': Hour}
	weekdays = []string{"Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"}
)

// Schedule is a series of local times. Schedules with the same times are equal. The zero value is not valid.
type Schedule struct {
	period int64
	phase  int64 // the first time of a week, in seconds from Monday 00:00
}

// Parse returns the schedule for a text, and reports whether the text has one of these forms:
//
//	03:00        each day
//	sun 03:00    each week; also Sunday 03:00
//	every 6h     from midnight on; a number of h, m or s that divides a day, at least 10s
//	hourly, daily, weekly    short for every 1h, 03:00 and sun 03:00
func Parse(text string) (Schedule, bool) {
	if long, isAlias := aliases[text]; isAlias {
		text = long
	}

	first, second, hasTwoWords := strings.Cut(text, " ")
	if !hasTwoWords {
		phase, ok := parseTimeOfDay(text)
		return Schedule{period: Day, phase: phase}, ok
	}
	if first == "every" {
		period, ok := parsePeriod(second)
		return Schedule{period: period}, ok
	}

	weekday := slices.IndexFunc(weekdays, func(name string) bool {
		return strings.EqualFold(first, name) || strings.EqualFold(first, name[:3])
	})
	phase, ok := parseTimeOfDay(second)
	return Schedule{period: Week, phase: int64(weekday)*Day + phase}, ok && weekday >= 0
}

func parseTimeOfDay(text string) (seconds int64, ok bool) {
	hourText, minuteText, _ := strings.Cut(text, ":")
	hours, hasHours := parseNumber(hourText, 23)
	minutes, hasMinutes := parseNumber(minuteText, 59)
	return hours*Hour + minutes*Minute, hasHours && hasMinutes && len(minuteText) == 2
}

func parsePeriod(text string) (seconds int64, ok bool) {
	if text == "" {
		return 0, false
	}

	last := len(text) - 1
	count, ok := parseNumber(text[:last], Day)
	seconds = count * units[text[last]]
	return seconds, ok && seconds >= minPeriod && Day%seconds == 0
}

// parseNumber accepts 0 to limit, with no more digits than limit has.
func parseNumber(digits string, limit uint64) (int64, bool) {
	n, err := strconv.ParseUint(digits, 10, 32)
	return int64(n), err == nil && n <= limit && len(digits) <= len(strconv.FormatUint(limit, 10))
}

// Period returns the usual number of seconds between two times.
func (s Schedule) Period() int64 { return s.period }

// Next returns the first time that is later than after. If the clocks skip a time of day, it comes as much later as they have jumped.
func (s Schedule) Next(after int64, zone Zone) int64 {
	origin := firstMonday + s.phase
	offset := zone.offset(after)
	local := origin + (floorDiv(after+offset-origin, s.period)+1)*s.period
	next := local - offset

	// An interval ignores a change of the clocks, so that it never becomes longer.
	if s.period < Day {
		return next
	}

	laterOffset := zone.offset(next)
	corrected := local - laterOffset
	isSkipped := zone.offset(corrected) != laterOffset
	if isSkipped {
		return next
	}
	return corrected
}

// String returns a phrase such as "each day at 03:00" or "every 6h".
func (s Schedule) String() string {
	timeOfDay := fmt.Sprintf("%02d:%02d", s.phase%Day/Hour, s.phase%Hour/Minute)
	switch {
	case s.period == Week:
		return "each " + weekdays[s.phase/Day] + " at " + timeOfDay
	case s.period == Day:
		return "each day at " + timeOfDay
	case s.period%Hour == 0:
		return fmt.Sprintf("every %dh", s.period/Hour)
	case s.period%Minute == 0:
		return fmt.Sprintf("every %dm", s.period/Minute)
	}
	return fmt.Sprintf("every %ds", s.period)
}
