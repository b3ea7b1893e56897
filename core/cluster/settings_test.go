package cluster

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestSettingsErrorsUseReadableNamesAndUnits(t *testing.T) {
	for want, given := range map[string]*logv1.Settings{
		"cluster version is 99, and must be 1 to":                  {ClusterVersion: 99},
		"lease is 500ms, and must be 1s to 1h":                     {LeaseMs: 500},
		"renew is 2m, and must be 100ms to 1m":                     {RenewMs: 120_000},
		"long lease is 25h, and must be 10s to 24h":                {LongLeaseMs: 25 * 3_600_000},
		"overcommit is 0.5, and must be 1 to 100":                  {VcpuOvercommitMilli: 500},
		"clock drift is 60%, and must be 0.1% to 20%":              {DriftPpm: 600_000},
		"the lease (7.5s) must be at least three times":            {LeaseMs: 7_500, RenewMs: 3_000},
		"the long lease (14s) must be longer than the lease (15s)": {LongLeaseMs: 14_000, LeaseMs: 15_000},
	} {
		if _, err := record.SettingsWithDefaults(given); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v", want, err)
		}
	}
	for ms, want := range map[uint32]string{0: "0ms", 1: "1ms", 1500: "1.5s", 60_000: "1m", 90_500: "1m30.5s", 3_600_000: "1h", 5_460_000: "1h31m"} {
		if got := text.Millis(ms).String(); got != want {
			t.Errorf("%d ms is %q, want %q", ms, got, want)
		}
	}
}

func TestSettingsHaveDefaultsAndRanges(t *testing.T) {
	defaults, _ := record.SettingsWithDefaults(nil)
	loose := &logv1.Settings{RenewMs: 100, LeaseMs: 180_000, LongLeaseMs: 86_400_000}
	for field, c := range map[string]struct {
		low, usual, high uint32
		words            string
	}{
		"RenewMs":             {100, 800, 60_000, "100ms to 1m"},
		"LeaseMs":             {1000, 4000, 3_600_000, "1s to 1h"},
		"LongLeaseMs":         {10_000, 3_600_000, 86_400_000, "10s to 24h"},
		"MaxVmLeaseMs":        {1000, 3_600_000, 3_600_000, "1s to 1h"},
		"KillMs":              {1000, 1000, 60_000, "1s to 1m"},
		"DriftPpm":            {1000, 100_000, 200_000, "0.1% to 20%"},
		"VcpuOvercommitMilli": {1000, 16_000, 100_000, "1 to 100"},
		"DiskOvercommitMilli": {1000, 10_000, 100_000, "1 to 100"},
		"DedupeWindowMs":      {60_000, 600_000, 86_400_000, "1m to 24h"},
	} {
		wantFields(t, defaults, fields{field: c.usual})
		for value, valid := range map[uint32]bool{c.low - 1: false, c.low: true, c.high: true, c.high + 1: false} {
			given := edited(loose, fields{field: value})
			given.LeaseMs = min(given.LeaseMs, given.LongLeaseMs-1)
			got, err := record.SettingsWithDefaults(given)
			if valid {
				wantFields(t, got, fields{field: value})
			} else if err == nil || !strings.HasSuffix(err.Error(), "must be "+c.words) {
				t.Errorf("%s = %d: %v", field, value, err)
			}
			wantEqual(t, given.ClusterVersion, 0)
		}
	}
}

func TestWindowAllowsForDriftOfBothClocks(t *testing.T) {
	wantEqual(t, record.FenceWindow(&logv1.Settings{DriftPpm: 250_000, KillMs: 8000}, 30_000), (30/0.75+8)*1.25*1e9)
}
