package backup

import (
	"regexp"
	"strconv"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

var (
	backupID = regexp.MustCompile(`^[0-9a-f]{8,64}$`)
	age      = regexp.MustCompile(`^(\d{1,4})([mhdw])(?: ago)?$`)

	ageUnits = map[string]time.Duration{"m": time.Minute, "h": time.Hour, "d": 24 * time.Hour, "w": 7 * 24 * time.Hour}
)

// timeLayouts are the accepted forms of a time, with the period that each stands for.
var timeLayouts = []struct {
	layout string
	period time.Duration
}{
	{"2006-01-02 15:04", time.Minute},
	{"2006-01-02T15:04", time.Minute},
	{time.DateTime, time.Second},
	{"2006-01-02T15:04:05", time.Second},
	{time.RFC3339, time.Second},
}

// ParseAt parses a value of --at. The result is the latest time that a backup may have, or the beginning of its id.
// Both are zero for the newest backup. A day or a minute includes its end. Times are in the zone of now, unless they name another.
func ParseAt(value string, now time.Time) (latest time.Time, id string, _ error) {
	switch {
	case value == "" || value == "latest":
		return time.Time{}, "", nil
	case value == "today":
		return endOfDay(now), "", nil
	case value == "yesterday":
		return endOfDay(now.AddDate(0, 0, -1)), "", nil
	case backupID.MatchString(value):
		return time.Time{}, value, nil
	}

	if match := age.FindStringSubmatch(value); match != nil {
		count, _ := strconv.Atoi(match[1]) // the pattern allows only four digits
		return now.Add(-time.Duration(count) * ageUnits[match[2]]), "", nil
	}
	if day, err := time.ParseInLocation(time.DateOnly, value, now.Location()); err == nil {
		return endOfDay(day), "", nil
	}

	for _, form := range timeLayouts {
		begin, err := time.ParseInLocation(form.layout, value, now.Location())
		if err != nil {
			begin, err = time.Parse(form.layout+" UTC", value) // as Blixard prints times
		}
		if err == nil {
			return begin.Add(form.period - time.Nanosecond), "", nil
		}
	}
	return time.Time{}, "", failure.Usagef("--at %q: use yesterday, an age such as 3d, a time such as 2026-05-01 or '2026-05-01 14:30', or the id of a backup", value)
}

func endOfDay(t time.Time) time.Time {
	year, month, day := t.Date()
	return time.Date(year, month, day+1, 0, 0, 0, 0, t.Location()).Add(-time.Nanosecond)
}
