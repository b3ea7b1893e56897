package backup

import (
	"math"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/backup/calendar"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const (
	// maxGrace is how long a backup may be due before it is overdue. A shorter period of the schedule replaces it.
	maxGrace = 6 * calendar.Hour
	// readAllInterval is how long the tracking of changes is trusted.
	readAllInterval = 30 * calendar.Day
)

// A part is a VM, a volume, the cluster or the pruning, with its status. A subject is due if one of its parts is. So a
// volume keeps its place in the schedule when it gets another VM, or loses its VM.
type part struct {
	status  *logv1.BackupStatus // may be nil
	created *timestamppb.Timestamp
	// requests has the requests that no backup of the part has fulfilled.
	requests []*logv1.BackupRequest
}

func partsOf(s State, subject Subject) (parts []part) {
	switch subject.Kind {
	case KindVM:
		parts = append(parts, newPart(s, subject.UID, subject.VM.CreateTime))
	case KindCluster, KindPruning:
		parts = append(parts, newPart(s, subject.UID, s.BackupConfig().GetChangeTime()))
	}

	for _, volume := range subject.Volumes {
		parts = append(parts, newPart(s, volume.Uid, volume.CreateTime))
	}
	return parts
}

func newPart(s State, uid string, created *timestamppb.Timestamp) part {
	p := part{status: s.BackupStatus(uid), created: created}
	for _, request := range []*logv1.BackupRequest{s.BackupConfig().GetRequest(), p.status.GetRequest()} {
		if request.GetRevision() <= p.status.GetSaved().GetRevision() {
			continue
		}

		// A later VM or volume waits for the schedule. Otherwise each short-lived one would leave a backup.
		hasExisted := record.OriginOf(uid).GetIndex() <= request.Revision
		if hasExisted {
			p.requests = append(p.requests, request)
		}
	}
	return p
}

func (p part) dueAt(schedule calendar.Schedule, clock Clock) int64 {
	last := p.created
	if saved := p.status.GetSaved(); saved != nil {
		last = saved.StartTime
	}

	due := schedule.Next(clock.past(last), clock.Zone)
	for _, request := range p.requests {
		due = min(due, request.Time.GetSeconds(), clock.Now)
	}
	return due
}

// DueAt returns the time of the next backup of a subject. A backup that is due stays due until it has succeeded.
func DueAt(s State, subject Subject, clock Clock) int64 {
	due := int64(math.MaxInt64)
	for _, p := range partsOf(s, subject) {
		due = min(due, p.dueAt(subject.Schedule, clock))
	}
	return due
}

// delayOf returns for how many seconds a server could have saved a subject that is due. The result is negative for others.
func delayOf(s State, subject Subject, clock Clock) int64 {
	// A new schedule can have made a backup due in the past, when no server had a reason to take it.
	scheduled := max(clock.past(s.BackupConfig().ChangeTime), clock.past(s.BackupStatus(subject.VM.GetUid()).GetChangeTime()))

	since := int64(math.MaxInt64)
	for _, p := range partsOf(s, subject) {
		since = min(since, max(p.dueAt(subject.Schedule, clock), clock.past(p.status.GetChangeTime()), scheduled))
	}
	return clock.Now - since
}

// isUnanswered reports whether a subject was requested after the start of its last attempt.
func isUnanswered(s State, subject Subject) bool {
	failed := s.BackupStatus(subject.UID).GetFailed()
	for _, p := range partsOf(s, subject) {
		for _, request := range p.requests {
			if request.Revision > failed.GetRevision() {
				return true
			}
		}
	}
	return false
}

// Unanswered returns the requested subjects that have neither succeeded nor failed since, including the pruning. It leaves
// out those for which [AwaitsRestore] holds.
func Unanswered(s State) (subjects []Subject) {
	if !IsEnabled(s) {
		return nil
	}

	for _, subject := range allSubjects(s) {
		if isUnanswered(s, subject) && !AwaitsRestore(s, subject) {
			subjects = append(subjects, subject)
		}
	}
	return subjects
}

// mustReadAll reports whether the next backup of a subject must not rely on the tracking of changes.
func mustReadAll(s State, subject Subject, clock Clock) bool {
	for _, p := range partsOf(s, subject) {
		isUnchecked := clock.Now-clock.past(p.status.GetReadAllTime()) >= readAllInterval
		if isUnchecked || p.status.GetSaved().GetMissedChange() {
			return true
		}

		for _, request := range p.requests {
			if request.ReadAll {
				return true
			}
		}
	}
	return false
}
