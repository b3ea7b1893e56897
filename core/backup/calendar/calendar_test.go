package calendar

import (
	"testing"
	"time"
	_ "time/tzdata"
)

func berlin(t *testing.T) (*time.Location, Zone) {
	location, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}
	return location, func(unix int64) int64 {
		_, offset := time.Unix(unix, 0).In(location).Zone()
		return int64(offset)
	}
}

func TestParse(t *testing.T) {
	for text, want := range map[string]string{
		"daily":        "each day at 03:00",
		"weekly":       "each Sunday at 03:00",
		"hourly":       "every 1h",
		"4:30":         "each day at 04:30",
		"Monday 23:59": "each Monday at 23:59",
		"every 90m":    "every 90m",
		"every 10s":    "every 10s",
		"every 24h":    "each day at 00:00",
	} {
		if got, ok := Parse(text); !ok || got.String() != want {
			t.Errorf("Parse(%q) = %v, %v; want %s", text, got, ok, want)
		}
	}

	for _, text := range []string{
		"", Off, "3", "24:00", "03:60", "03:0", "003:00", "-1:00", "sun", "noon 03:00", "0 3 * * *",
		"every ", "every h", "every 0h", "every 5s", "every 7h", "every 48h", "every 1d",
	} {
		if _, ok := Parse(text); ok {
			t.Errorf("Parse accepts %q", text)
		}
	}
}

func TestNext(t *testing.T) {
	const layout = "2006-01-02 15:04 -07"
	location, zone := berlin(t)
	for _, c := range []struct{ name, schedule, after, want string }{
		{"later that day", "03:00", "2026-01-10 02:59 +01", "2026-01-10 03:00 +01"},
		{"not the same moment", "03:00", "2026-01-10 03:00 +01", "2026-01-11 03:00 +01"},
		{"a weekday", "wed 12:00", "2026-01-10 03:00 +01", "2026-01-14 12:00 +01"},
		{"an interval counts from local midnight", "every 6h", "2026-01-10 06:30 +01", "2026-01-10 12:00 +01"},
		{"the start of summer time", "03:00", "2026-03-28 03:00 +01", "2026-03-29 03:00 +02"},
		{"the end of summer time", "03:00", "2026-10-24 03:00 +02", "2026-10-25 03:00 +01"},
		{"a skipped time comes later", "02:30", "2026-03-28 02:30 +01", "2026-03-29 03:30 +02"},
		{"a repeated time comes once", "02:30", "2026-10-25 02:30 +02", "2026-10-26 02:30 +01"},
		{"an interval continues in a repeated hour", "hourly", "2026-10-25 02:00 +02", "2026-10-25 02:00 +01"},
	} {
		schedule, _ := Parse(c.schedule)
		after, err := time.Parse(layout, c.after)
		if err != nil {
			t.Fatal(err)
		}
		if got := time.Unix(schedule.Next(after.Unix(), zone), 0).In(location).Format(layout); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

func TestPeriodsMatchPackageTime(t *testing.T) {
	location, zone := berlin(t)
	for day := time.Date(1969, 1, 1, 0, 0, 0, 0, location); day.Year() < 2102; day = day.AddDate(0, 0, 1) {
		begins := func(periodOf func(int64) int64) bool { return periodOf(day.Unix()) == periodOf(day.Unix()-1)+1 }
		if !begins(zone.Day) || begins(zone.Week) != (day.Weekday() == time.Monday) {
			t.Fatalf("the day or the week is wrong at %v", day)
		}
		if day.Day() == 1 && !begins(zone.Month) {
			t.Fatalf("no month begins at %v", day)
		}
	}
}
