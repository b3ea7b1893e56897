package backup

import (
	"testing"
	"time"
)

func TestParseAt(t *testing.T) {
	now := time.Date(2026, 5, 1, 0, 30, 0, 0, time.FixedZone("east", 2*3600))
	tests := []struct{ name, value, latest, id string }{
		{"the default is the newest backup", "", "", ""},
		{"yesterday ends at the local midnight", "yesterday", "2026-04-30 21:59:59", ""},
		{"a date includes its whole day", "2026-04-02", "2026-04-02 21:59:59", ""},
		{"a minute includes its end", "2026-04-02 03:00", "2026-04-02 01:00:59", ""},
		{"a time as Blixard prints it", "2026-04-02 03:00 UTC", "2026-04-02 03:00:59", ""},
		{"a time with its own zone", "2026-04-02T03:00:07-01:00", "2026-04-02 04:00:07", ""},
		{"an age", "3d", "2026-04-27 22:30:00", ""},
		{"an id that ends like an age", "1234567d", "", "1234567d"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			latest, id, err := ParseAt(test.value, now)
			got := ""
			if !latest.IsZero() {
				got = latest.UTC().Format(time.DateTime)
			}
			if err != nil || got != test.latest || id != test.id {
				t.Errorf("got %q, %q, %v; want %q, %q", got, id, err, test.latest, test.id)
			}
		})
	}

	for _, value := range []string{"tomorrow", "2026-13-01", "abc", "-3d"} {
		if _, _, err := ParseAt(value, now); err == nil {
			t.Errorf("%q is accepted", value)
		}
	}
}
