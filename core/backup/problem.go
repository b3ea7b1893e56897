package backup

import (
	"cmp"
	"fmt"

	"github.com/blixard/blixard/core/backup/calendar"
)

// ProblemKind is the kind of a Problem.
type ProblemKind string

// The kinds of problems.
const (
	// Failed lasts from a failed attempt until a success.
	Failed ProblemKind = "Failed"
	// Overdue means that a subject has been due for 6 hours or a whole period of its schedule, without a recorded failure.
	Overdue ProblemKind = "Overdue"
	// Incomplete lasts while the newest backup of a VM lacks a path that the VM writes, and that has not opted out.
	Incomplete ProblemKind = "Incomplete"
	// MissedChange lasts until the next backup of the subject, which reads each piece again, finds no such change.
	MissedChange ProblemKind = "MissedChange"
	// OtherWriter lasts from a pruning that finds backups of another cluster or generation until an admin confirms its end.
	OtherWriter ProblemKind = "OtherWriter"
	// Missing lasts until the backups that have vanished from the repository return, or an admin gives them up.
	Missing ProblemKind = "Missing"
	// Exposed lasts from the eviction of a server until the cluster has another repository.
	Exposed ProblemKind = "Exposed"
	// NoServer means that the server with the repository's directory has left, or has become a host.
	NoServer ProblemKind = "NoServer"
)

// Problem is something about the backups that needs a person.
type Problem struct {
	Kind ProblemKind
	// Subject is the zero value for Missing, Exposed and NoServer.
	Subject Subject
	// Message and Advice are clauses without a full stop.
	Message, Advice string
}

// Key identifies a problem for as long as it lasts.
func (p Problem) Key() string { return "backup/" + string(p.Kind) + "/" + p.Subject.UID }

const newRepositoryAdvice = "run 'blixard backup enable TARGET' with a new repository"

// Problems returns the problems of the repository, and then those of the subjects. A cluster without backups has none.
// The result needs no working server, and a stale state only makes more backups overdue.
func Problems(s State, clock Clock) (problems []Problem) {
	if !IsEnabled(s) {
		return nil
	}

	if missing := recordedAsMissing(s); len(missing) > 0 {
		problems = append(problems, Problem{Kind: Missing, Message: DescribeMissing(missing...), Advice: MissingAdvice})
	}

	config := s.BackupConfig()
	if config.ExposedTo != "" {
		problems = append(problems, Problem{
			Kind:    Exposed,
			Message: "the evicted server " + config.ExposedTo + " has had the password of the backups, so a new repository is needed",
			Advice:  "revoke the keys of the target, and " + newRepositoryAdvice,
		})
	}
	if !HasServer(s, config.Settings) {
		problems = append(problems, Problem{
			Kind:    NoServer,
			Message: "the backups are in a directory of " + config.Settings.Server + ", which is not a server of the cluster",
			Advice:  newRepositoryAdvice,
		})
	}

	for _, subject := range allSubjects(s) {
		problems = append(problems, problemsOf(s, subject, clock)...)
	}
	return problems
}

func problemsOf(s State, subject Subject, clock Clock) (problems []Problem) {
	add := func(kind ProblemKind, message, advice string) {
		problems = append(problems, Problem{Kind: kind, Subject: subject, Message: message, Advice: advice})
	}
	work := "the backup of " + subject.String()
	if subject.Kind == KindPruning {
		work = subject.String()
	}

	status := s.BackupStatus(subject.UID)
	delay := delayOf(s, subject, clock)
	if failed := status.GetFailed(); failed != nil {
		add(Failed, fmt.Sprintf("%s has failed on %s: %s", work, failed.Server, failed.Error),
			cmp.Or(failed.Advice, "Blixard tries again; 'blixard backup create' does so at once"))
	} else if delay > min(maxGrace, subject.Schedule.Period()) {
		add(Overdue, work+" has been due for "+describeSeconds(delay), overdueAdvice(s, subject))
	}

	// A volume has the result of the VM with which it was last saved.
	if saved := status.GetSaved(); IsIncomplete(saved) && subject.Kind == KindVM {
		add(Incomplete, work+" is incomplete: "+saved.Warning, saved.Advice)
	}
	if status.GetSaved().GetMissedChange() {
		add(MissedChange, work+" has found a change that was not tracked; the newest backup has it, but earlier ones may lack it",
			"check the host's disk, and that no other program writes the files of volumes; then run 'blixard backup create'")
	}
	if other := BlockingWriter(s); other != nil && subject.Kind == KindPruning {
		writer := "the cluster " + other.ClusterId
		if other.ClusterId == s.Meta().GetClusterId() {
			writer = fmt.Sprintf("another generation of this cluster (%d)", other.Generation)
		}
		add(OtherWriter, writer+" has written to the repository, so no backup is pruned",
			"switch its machines off, and run 'blixard backup resume-pruning'; or "+newRepositoryAdvice)
	}
	return problems
}

func overdueAdvice(s State, subject Subject) string {
	server := s.BackupConfig().Settings.Server
	switch {
	case AwaitsRestore(s, subject):
		return "complete the restore; 'blixard cluster status' shows what it waits for"
	case isLocked(s):
		return "'blixard backup status' shows the backup that is under way"
	case server != "":
		return "check that the server " + server + " runs, because only it has the repository"
	}
	return "check the servers with 'blixard node list', and read their logs"
}

func describeSeconds(seconds int64) string {
	switch {
	case seconds >= 2*calendar.Day:
		return fmt.Sprint(seconds/calendar.Day, " days")
	case seconds >= 2*calendar.Hour:
		return fmt.Sprint(seconds/calendar.Hour, " hours")
	case seconds >= 2*calendar.Minute:
		return fmt.Sprint(seconds/calendar.Minute, " minutes")
	}
	return fmt.Sprint(seconds, " seconds")
}
