package backup

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/backup/calendar"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The pause after a failure doubles from minRetry to maxRetry, in seconds. It never exceeds the period of the schedule.
const (
	minRetry = 10
	maxRetry = calendar.Hour
)

// Round is the work of a server while it holds the lock. It tries each subject at most once, so a subject that fails, or that is
// always due, can't keep the others waiting.
type Round struct {
	server Server
	queue  []Subject
}

// Server is the server that looks for work.
type Server struct {
	Name     string
	IsLeader bool
}

// NewRound returns the work for a server, or nil if nothing is due or the lock is taken.
// The state may be stale. The cost grows with the number of VMs and volumes.
func NewRound(s State, server Server, clock Clock) *Round {
	r := &Round{server: server}
	if !r.mayWork(s) || isLocked(s) {
		return nil
	}

	isReady := func(subject Subject) bool { return r.isReady(s, subject, clock) }
	for _, subject := range dataSubjects(s) {
		if isReady(subject) {
			r.queue = append(r.queue, subject)
		}
	}

	// A failure may take long, so the subjects without one come first.
	slices.SortStableFunc(r.queue, func(a, b Subject) int {
		return cmp.Compare(s.BackupStatus(a.UID).GetFailures(), s.BackupStatus(b.UID).GetFailures())
	})

	// Each backup makes that of the cluster due, so the final subjects are in the queue even if they are not due yet.
	r.queue = append(r.queue, finalSubjects(s)...)
	if !slices.ContainsFunc(r.queue, isReady) {
		return nil
	}
	return r
}

// Next returns the next task, or false at the end of the round. The state must include the creation of the
// round's session, and the results of its earlier tasks.
func (r *Round) Next(s State, clock Clock) (Task, bool) {
	for len(r.queue) > 0 && r.mayWork(s) {
		subject, exists := SubjectOf(s, r.queue[0].UID)
		r.queue = r.queue[1:]
		if !exists || !r.isReady(s, subject, clock) {
			continue
		}

		return Task{
			Subject:  subject,
			ReadAll:  mustReadAll(s, subject, clock),
			server:   r.server.Name,
			revision: s.Meta().GetApplied(),
			start:    &timestamppb.Timestamp{Seconds: clock.Now},
		}, true
	}
	return Task{}, false
}

func (r *Round) mayWork(s State) bool {
	only := s.BackupConfig().GetSettings().GetServer()
	return IsEnabled(s) && (only == "" || only == r.server.Name)
}

// isReady reports whether the round's server should try a subject now.
//
// One server is in charge: the one with the directory, or else the leader. If each server took what is due by its own
// clock, two servers with different clocks would repeat each other's backups without end.
func (r *Round) isReady(s State, subject Subject, clock Clock) bool {
	isInCharge := r.server.IsLeader || s.BackupConfig().Settings.Server != ""
	status := s.BackupStatus(subject.UID)
	failed := status.GetFailed()
	waited := clock.Now - clock.past(failed.GetEndTime())

	var isTime bool
	switch {
	case failed == nil:
		isTime = isInCharge && DueAt(s, subject, clock) <= clock.Now
	case isInCharge:
		isTime = waited >= retryPause(status.Failures, subject.Schedule) || isUnanswered(s, subject)
	case status.Failures%2 == 1 && failed.Server != r.server.Name:
		// The cause may be a fault of that server, such as a missing restic, so another one gets each second attempt.
		// A failure that looks old means that the clocks differ, because the leader would have tried again.
		isTime = waited >= retryPause(status.Failures, subject.Schedule)/2 && waited <= maxRetry
	}
	return isTime && !AwaitsRestore(s, subject)
}

func retryPause(failures uint32, schedule calendar.Schedule) int64 {
	const maxDoublings = 16 // prevents an overflow
	return min(int64(minRetry)<<min(failures-1, maxDoublings), maxRetry, schedule.Period())
}

func isLocked(s State) bool {
	for session := range s.Sessions {
		if session.Lock == Lock {
			return true
		}
	}
	return false
}

// Task is one attempt to save a subject, or to prune.
type Task struct {
	Subject
	// ReadAll forbids skipping the pieces that the tracking reports as unchanged.
	ReadAll bool

	server   string
	revision uint64
	start    *timestamppb.Timestamp
}

// Progress returns the operation that shows the task as under way.
func (t Task) Progress(readBytes uint64) *logv1.RecordBackupOp {
	return &logv1.RecordBackupOp{Uid: t.UID, Activity: &logv1.BackupActivity{Server: t.server, StartTime: t.start, ReadBytes: readBytes}}
}

// Finish returns the operation that records a result. It sets the revision, the server and the times of the result.
func (t Task) Finish(result *logv1.BackupResult, now int64) *logv1.RecordBackupOp {
	result.Revision = t.revision
	result.Server = t.server
	result.StartTime = t.start
	result.EndTime = &timestamppb.Timestamp{Seconds: now}
	return &logv1.RecordBackupOp{Uid: t.UID, Volumes: t.VolumeUIDs(), Result: cleanResult(result)}
}
