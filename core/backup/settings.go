package backup

import (
	"github.com/blixard/blixard/core/backup/calendar"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const (
	maxTextBytes = 1024
	maxKept      = 10_000
)

// DefaultRetention returns the retention of a cluster whose admin has chosen none.
func DefaultRetention() *logv1.BackupRetention {
	return &logv1.BackupRetention{Hours: 24, Daily: 7, Weekly: 4, Monthly: 6}
}

// IsEnabled reports whether the cluster takes backups. A trial restore never does, because it has the repository of the real cluster.
func IsEnabled(s State) bool {
	config := s.BackupConfig()
	return config != nil && !config.Disabled && s.Meta().GetTrial() == nil
}

// ValidateSettings returns why no cluster accepts the settings, or nil. Only the server and the time zone are optional.
// The caller must check the syntax of the target, and that the time zone exists.
func ValidateSettings(settings *logv1.BackupSettings) *logv1.Error {
	texts := []struct {
		field, value string
		isRequired   bool
	}{
		{"target", settings.GetTarget(), true},
		{"repository_id", settings.GetRepositoryId(), true},
		{"time_zone", settings.GetTimeZone(), false},
	}
	for _, t := range texts {
		if t.isRequired && t.value == "" {
			return text.Invalid(t.field, text.BackupSettingMissing)
		}
		if len(t.value) > maxTextBytes {
			return text.Invalid(t.field, text.SettingTooLong, len(t.value), maxTextBytes)
		}
	}

	if _, ok := calendar.Parse(settings.Schedule); !ok {
		return text.Invalid("schedule", text.ScheduleInvalid, settings.Schedule)
	}

	// A missing retention must not mean that nothing is kept.
	keep := settings.Retention
	if keep == nil {
		return text.Invalid("retention", text.BackupSettingMissing)
	}
	if most := max(keep.Hours, keep.Daily, keep.Weekly, keep.Monthly); most > maxKept {
		return text.Invalid("retention", text.OutOfRange, most, 0, maxKept)
	}
	return nil
}

// HasServer reports whether the cluster has the server that the settings name, if they name one.
func HasServer(s State, settings *logv1.BackupSettings) bool {
	if settings.GetServer() == "" {
		return true
	}
	node := s.NodeByName(settings.Server)
	return node.GetServer() != logv1.ServerState_SERVER_STATE_UNSPECIFIED && !node.Lost
}
