package backup

import (
	"strings"
	"unicode"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Activity returns the attempt that is under way for the subject with a uid, or nil.
func Activity(s State, uid string) *logv1.BackupActivity {
	activity := s.BackupStatus(uid).GetActivity()
	if s.Session(activity.GetSession()) == nil {
		return nil
	}
	return activity
}

// Newest returns the newest success of the subject with a uid, or nil if there is none or its backup has vanished.
func Newest(s State, uid string) *logv1.BackupResult {
	status := s.BackupStatus(uid)
	if status.GetSavedIsMissing() {
		return nil
	}
	return status.GetSaved()
}

// AddResult changes a status for the end of an attempt.
func AddResult(status *logv1.BackupStatus, result *logv1.BackupResult) {
	status.Activity = nil
	if result.Error != "" {
		status.Failed = result
		status.Failures++
		return
	}

	status.Saved = result
	status.SavedIsMissing = false
	status.Failed = nil
	status.Failures = 0
	if result.ReadAll {
		status.ReadAllTime = result.StartTime
	}
}

// cleanResult returns a copy of a result whose texts are short, printable and valid UTF-8. Parts of them come from guests,
// hosts and the repository, and terminals show them. A text that is not empty stays so.
func cleanResult(result *logv1.BackupResult) *logv1.BackupResult {
	result = proto.CloneOf(result)
	result.Error = cleanText(result.Error)
	result.Advice = cleanText(result.Advice)
	result.Warning = cleanText(result.Warning)
	if other := result.OtherWriter; other != nil {
		other.ClusterId = cleanText(other.ClusterId)
	}
	return result
}

func cleanText(text string) string {
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) || r == unicode.ReplacementChar {
			return ' '
		}
		return r
	}, text[:min(len(text), maxTextBytes)])
}
