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

// MaxClusterVersion is the highest Settings.cluster_version that this code supports. Raise it in a release that stores
// something new, such as a field. A changed decision needs no new version, because only the leader decides.
const MaxClusterVersion = 2

// The largest kill time and clock drift that the settings accept.
const (
	MaxKillMs   = 60_000
	MaxDriftPpm = 200_000
)

const minRenewMs = 100

// Units of the settings that end in Ms.
const (
	minuteMs = 60_000
	hourMs   = 60 * minuteMs
	dayMs    = 24 * hourMs
)

// DefaultSettings returns the default settings of a new cluster.
func DefaultSettings() *logv1.Settings {
	return &logv1.Settings{
		ClusterVersion: MaxClusterVersion,

		RenewMs:      UsualRenewMs(DefaultLeaseMs),
		LeaseMs:      DefaultLeaseMs,
		LongLeaseMs:  hourMs,
		MaxVmLeaseMs: hourMs,
		KillMs:       usualKillMs(DefaultLeaseMs),
		DriftPpm:     100_000,

		VcpuOvercommitMilli:   16_000,
		DiskOvercommitMilli:   10_000,
		DedupeWindowMs:        10 * minuteMs,
		UnprivilegedPortStart: 1024,
		ServerAbsenceMs:       10 * minuteMs,

		DefaultCopies:    1,
		CopyAbsenceMs:    10 * minuteMs,
		CatchUpMib:       100,
		VerifyIntervalMs: 7 * dayMs,

		TrashRequestedMs: dayMs,
		TrashInferredMs:  7 * dayMs,
		ImageRetentionMs: 7 * dayMs,
	}
}

// InvalidSettingError is a marker of package text.
type InvalidSettingError string

func (e InvalidSettingError) Error() string { return text.Sentence(string(e)) }

// SettingsWithDefaults returns a copy of given with defaults for zero values, or an error if a value is
// out of range. The defaults of the renewal interval and the kill time follow from the lease.
func SettingsWithDefaults(given *logv1.Settings) (*logv1.Settings, error) {
	settings := &logv1.Settings{}
	if given != nil {
		settings = proto.CloneOf(given)
	}

	usual := DefaultSettings()
	if settings.LeaseMs != 0 {
		usual.RenewMs = max(UsualRenewMs(settings.LeaseMs), minRenewMs) // a lease that is too short is refused itself
		usual.KillMs = usualKillMs(settings.LeaseMs)
	}

	defaults := settingsOf(usual)
	for i, field := range settingsOf(settings) {
		if *field.value == 0 {
			*field.value = *defaults[i].value
		}
		if err := field.checkRange(); err != nil {
			return nil, err
		}
	}

	if settings.LeaseMs < 3*settings.RenewMs {
		return nil, InvalidSettingError(text.LeaseBelowRenewals.With(msText(settings.LeaseMs), msText(settings.RenewMs)))
	}
	if settings.LongLeaseMs <= settings.LeaseMs {
		return nil, InvalidSettingError(text.LongLeaseTooShort.With(msText(settings.LongLeaseMs), msText(settings.LeaseMs)))
	}
	return settings, nil
}

// setting describes one field of a Settings: its display name, range and format.
type setting struct {
	name      string
	value     *uint32
	low, high uint32
	text      func(uint32) string
}

func (s setting) checkRange() error {
	if *s.value < s.low || *s.value > s.high {
		return InvalidSettingError(text.SettingOutOfRange.With(s.name, s.text(*s.value), s.text(s.low), s.text(s.high)))
	}
	return nil
}

// settingsOf returns the fields of s in display order.
func settingsOf(s *logv1.Settings) []setting {
	return []setting{
		// name, value, low, high, text
		{"renew", &s.RenewMs, minRenewMs, minuteMs, msText},
		{"lease", &s.LeaseMs, 1_000, hourMs, msText},
		{"long lease", &s.LongLeaseMs, 10_000, dayMs, msText},
		{"max VM lease", &s.MaxVmLeaseMs, 1_000, hourMs, msText},
		{"kill time", &s.KillMs, 1_000, MaxKillMs, msText},
		{"clock drift", &s.DriftPpm, 1_000, MaxDriftPpm, ppmText},
		{"overcommit", &s.VcpuOvercommitMilli, 1_000, 100_000, milliText},
		{"disk overcommit", &s.DiskOvercommitMilli, 1_000, 100_000, milliText},
		{"request retention", &s.DedupeWindowMs, minuteMs, dayMs, msText},
		{"unprivileged port start", &s.UnprivilegedPortStart, 1, 65_535, numberText},
		{"default copies", &s.DefaultCopies, 1, vmspec.MaxCopies, numberText},
		{"copy absence", &s.CopyAbsenceMs, 10_000, 7 * dayMs, msText},
		{"verify interval", &s.VerifyIntervalMs, 10_000, 45 * dayMs, msText},
		{"server absence", &s.ServerAbsenceMs, 10_000, 7 * dayMs, msText},
		{"trash for requested deletions", &s.TrashRequestedMs, 10_000, 45 * dayMs, msText},
		{"trash for inferred deletions", &s.TrashInferredMs, 10_000, 45 * dayMs, msText},
		{"image retention", &s.ImageRetentionMs, 10_000, 45 * dayMs, msText},
		{"catch-up rate", &s.CatchUpMib, 1, 100_000, rateText},
		{"cluster version", &s.ClusterVersion, 1, MaxClusterVersion, numberText},
	}
}

func msText(ms uint32) string       { return text.Millis(ms).String() }
func ppmText(ppm uint32) string     { return fmt.Sprintf("%.4g%%", float64(ppm)/1e4) }
func milliText(milli uint32) string { return fmt.Sprintf("%.4g", float64(milli)/1e3) }
func rateText(mib uint32) string    { return fmt.Sprintf("%.4g MiB/s", float64(mib)) }
func numberText(n uint32) string    { return fmt.Sprint(n) }

// FenceWindow returns the time after a grant after which no VM under that lease executes, in nanoseconds
// of the leader's clock. With lease L, kill time K and clock drift r, it is
//
//	(L/(1-r) + K)(1+r)
func FenceWindow(s *logv1.Settings, leaseMs uint32) int64 {
	r := float64(s.GetDriftPpm()) / 1e6
	k := float64(s.GetKillMs())
	return int64((float64(leaseMs)/(1-r) + k) * (1 + r) * Millisecond)
}

// MergeSettings returns old with the non-zero fields of given applied, or an error if a value is out
// of range. A renewal interval and a kill time that were usual for the old lease follow the new one.
func MergeSettings(old, given *logv1.Settings) (*logv1.Settings, error) {
	if version := given.GetClusterVersion(); version != 0 && version < old.GetClusterVersion() {
		return nil, InvalidSettingError(text.ClusterVersionNeverFalls.With(old.GetClusterVersion()))
	}

	next := proto.CloneOf(old)
	if given.GetLeaseMs() != 0 {
		if old.GetRenewMs() == UsualRenewMs(old.GetLeaseMs()) {
			next.RenewMs = 0
		}
		if old.GetKillMs() == usualKillMs(old.GetLeaseMs()) {
			next.KillMs = 0
		}
	}
	proto.Merge(next, given)

	// The members limit the cluster version, and not the range of this release.
	version := next.ClusterVersion
	next.ClusterVersion = min(version, MaxClusterVersion)

	next, err := SettingsWithDefaults(next)
	if err != nil {
		return nil, err
	}
	next.ClusterVersion = version
	return next, nil
}

// DescribeSettingChanges describes the differences between old and next.
func DescribeSettingChanges(old, next *logv1.Settings) string {
	var changes []string
	oldFields := settingsOf(old)
	for i, field := range settingsOf(next) {
		if oldValue := *oldFields[i].value; oldValue != *field.value {
			changes = append(changes, text.SettingChanged.With(field.name, field.text(*field.value), field.text(oldValue)))
		}
	}
	if old.GetBlockLan() != next.GetBlockLan() {
		changes = append(changes, text.SettingChanged.With("block LAN", next.GetBlockLan(), old.GetBlockLan()))
	}
	return strings.Join(changes, "; ")
}
