package record

import (
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// This file has the defaults and the ranges of a cluster's settings, and the waiting time that follows from them.

// Level is the highest Settings.level that this code supports. Raise it with every change to Apply's
// behaviour, and keep the old behaviour for lower levels. In a rolling upgrade, binaries of two
// levels apply the same entries.
const Level = 1

// The largest kill time and clock drift that the settings accept.
const (
	MaxKillMs   = 60_000
	MaxDriftPpm = 200_000
)

// DefaultSettings returns the default settings of a new cluster.
func DefaultSettings() *logv1.Settings {
	return &logv1.Settings{
		RenewMs: 3_000, LeaseMs: 15_000, LongLeaseMs: 3_600_000, MaxVmLeaseMs: 3_600_000, KillMs: 5_000, DriftPpm: 100_000,
		VcpuOvercommitMilli: 16_000, DiskOvercommitMilli: 10_000, DedupeWindowMs: 600_000, Level: Level, UnprivilegedPortStart: 1024,
		DefaultCopies: 1, CopyAbsenceMs: 600_000, CatchUpMib: 100, ServerAbsenceMs: 600_000, VerifyIntervalMs: 7 * 86_400_000,
	}
}

// InvalidSettingError is a marker of package text.
type InvalidSettingError string

func (e InvalidSettingError) Error() string { return text.Sentence(string(e)) }

// CompleteSettings returns a copy of given with defaults for zero values, or an error if a value is
// out of range.
func CompleteSettings(given *logv1.Settings) (*logv1.Settings, error) {
	s := &logv1.Settings{}
	defaults := DefaultSettings()
	if given != nil {
		s = logv1.Clone(given)
	}
	for _, f := range settingsOf(s) {
		if *f.value == 0 {
			*f.value = *f.of(defaults)
		}
		if *f.value < f.low || *f.value > f.high {
			return nil, InvalidSettingError(text.SettingOutOfRange.With(f.name, f.text(*f.value), f.text(f.low), f.text(f.high)))
		}
	}

	if s.LeaseMs < 3*s.RenewMs {
		return nil, InvalidSettingError(text.LeaseBelowRenewals.With(msText(s.LeaseMs), msText(s.RenewMs)))
	}
	if s.LongLeaseMs <= s.LeaseMs {
		return nil, InvalidSettingError(text.LongLeaseTooShort.With(msText(s.LongLeaseMs), msText(s.LeaseMs)))
	}
	return s, nil
}

// setting describes one field of Settings: its display name, range and format.
type setting struct {
	name      string
	of        func(*logv1.Settings) *uint32
	value     *uint32
	low, high uint32
	text      func(uint32) string
}

// settingsOf returns the fields of s in display order.
func settingsOf(s *logv1.Settings) []setting {
	times := func(by float64, unit string) func(uint32) string {
		return func(n uint32) string { return fmt.Sprintf("%.4g%s", float64(n)/by, unit) }
	}
	plain := func(n uint32) string { return fmt.Sprint(n) }
	list := []setting{
		{"renew", func(s *logv1.Settings) *uint32 { return &s.RenewMs }, nil, 100, 60_000, msText},
		{"lease", func(s *logv1.Settings) *uint32 { return &s.LeaseMs }, nil, 1_000, 3_600_000, msText},
		{"long lease", func(s *logv1.Settings) *uint32 { return &s.LongLeaseMs }, nil, 10_000, 86_400_000, msText},
		{"max VM lease", func(s *logv1.Settings) *uint32 { return &s.MaxVmLeaseMs }, nil, 1_000, 3_600_000, msText},
		{"kill time", func(s *logv1.Settings) *uint32 { return &s.KillMs }, nil, 5_000, MaxKillMs, msText},
		{"clock drift", func(s *logv1.Settings) *uint32 { return &s.DriftPpm }, nil, 1_000, MaxDriftPpm, times(1e4, "%")},
		{"overcommit", func(s *logv1.Settings) *uint32 { return &s.VcpuOvercommitMilli }, nil, 1_000, 100_000, times(1e3, "")},
		{"disk overcommit", func(s *logv1.Settings) *uint32 { return &s.DiskOvercommitMilli }, nil, 1_000, 100_000, times(1e3, "")},
		{"request memory", func(s *logv1.Settings) *uint32 { return &s.DedupeWindowMs }, nil, 60_000, 86_400_000, msText},
		{"unprivileged port start", func(s *logv1.Settings) *uint32 { return &s.UnprivilegedPortStart }, nil, 1, 65_535, plain},
		{"default copies", func(s *logv1.Settings) *uint32 { return &s.DefaultCopies }, nil, 1, vmspec.MaxCopies, plain},
		{"copy absence", func(s *logv1.Settings) *uint32 { return &s.CopyAbsenceMs }, nil, 10_000, 7 * 86_400_000, msText},
		{"verify interval", func(s *logv1.Settings) *uint32 { return &s.VerifyIntervalMs }, nil, 10_000, 45 * 86_400_000, msText},
		{"server absence", func(s *logv1.Settings) *uint32 { return &s.ServerAbsenceMs }, nil, 10_000, 7 * 86_400_000, msText},
		{"catch-up rate", func(s *logv1.Settings) *uint32 { return &s.CatchUpMib }, nil, 1, 100_000, times(1, " MiB/s")},
		{"level", func(s *logv1.Settings) *uint32 { return &s.Level }, nil, 1, Level, plain},
	}
	for i := range list {
		list[i].value = list[i].of(s)
	}
	return list
}

func msText(ms uint32) string { return text.Millis(ms).String() }

// FenceWindow returns the time after a grant by which all VMs under that lease have ended, in nanoseconds
// of the leader's clock. With lease L, kill time K and clock drift r, it is
//
//	(L/(1-r) + K)(1+r)
func FenceWindow(s *logv1.Settings, leaseMs uint32) int64 {
	r := float64(s.GetDriftPpm()) / 1e6
	k := float64(s.GetKillMs())
	return int64((float64(leaseMs)/(1-r) + k) * (1 + r) * 1e6)
}

// MergeSettings returns old with the non-zero fields of given applied, or an error if a value is out
// of range.
func MergeSettings(old, given *logv1.Settings) (*logv1.Settings, error) {
	if l := given.GetLevel(); l != 0 && l != old.GetLevel() {
		return nil, InvalidSettingError(text.LevelIsAutomatic.With(l))
	}

	next := logv1.Clone(old)
	proto.Merge(next, given)
	next.Level = min(next.Level, Level) // the level of a newer release would fail the range check
	next, err := CompleteSettings(next)
	if next != nil {
		next.Level = old.GetLevel()
	}
	return next, err
}

// DescribeSettingChanges describes the differences between old and next.
func DescribeSettingChanges(old, next *logv1.Settings) string {
	var list []string
	for _, f := range settingsOf(next) {
		if was := *f.of(old); was != *f.value {
			list = append(list, text.SettingChanged.With(f.name, f.text(*f.value), f.text(was)))
		}
	}
	if old.GetBlockLan() != next.GetBlockLan() {
		list = append(list, text.SettingChanged.With("block LAN", next.GetBlockLan(), old.GetBlockLan()))
	}
	return strings.Join(list, "; ")
}
