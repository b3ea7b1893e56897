package backup

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type createCmd struct {
	Names   []string `arg:"" optional:"" name:"name" help:"Projects, VMs or volumes (default: all)." predictor:"vm"`
	ReadAll bool     `help:"Read all data, also those that are known to be unchanged."`
}

func (c *createCmd) Run(cli *cmdclient.Client) error {
	status, err := startBackups(cli, &blixardv1.StartBackupsRequest{Names: c.Names, ReadAll: c.ReadAll})
	if err != nil {
		return err
	}

	subjects, err := awaitBackups(cli, status)
	if err != nil {
		return err
	}
	if cli.Flags.Wait {
		if err := checkNoneMissing(cli); err != nil {
			return err
		}
	}
	if len(c.Names) == 0 { // the cluster has refused a name that it would skip
		if err := checkNoneSkipped(status); err != nil {
			return err
		}
	}
	return checkComplete(subjects)
}

// checkComplete returns an error with the first cause, if the newest backup of any subject lacks data that its VM writes.
func checkComplete(subjects []*blixardv1.BackupSubject) error {
	incomplete := slices.DeleteFunc(slices.Clone(subjects), func(subject *blixardv1.BackupSubject) bool { return !subject.Saved.GetIncomplete() })
	if len(incomplete) == 0 {
		return nil
	}

	first := incomplete[0]
	what := "the backup of " + first.Name + " is incomplete"
	if len(incomplete) > 1 {
		what += fmt.Sprintf(", and so are %d more", len(incomplete)-1)
	}
	return &failure.Failure{Code: failure.ExitPartial, What: what, Why: output.OneLine(first.Saved.Message), Next: output.OneLine(first.Saved.Advice)}
}

func startBackups(cli *cmdclient.Client, req *blixardv1.StartBackupsRequest) (status *blixardv1.BackupStatus, err error) {
	err = cli.RunChange(func(id string) (err error) {
		req.RequestId = id
		status, err = cli.API.Backup.StartBackups(cli.Context(), req)
		return err
	})
	return status, err
}

// checkNoneSkipped returns an error if a request for all backups has left a subject out.
func checkNoneSkipped(status *blixardv1.BackupStatus) error {
	for _, subject := range status.Subjects {
		if subject.DueTime == nil {
			return &failure.Failure{
				Code: failure.ExitConflict,
				What: "can't back up " + nameOf(subject),
				Why:  "some of its data are not restored yet",
				Next: "'blixard cluster restore' shows what is missing",
			}
		}
	}
	return nil
}

// awaitBackups waits for the backups that a change has requested, and prints and returns their results. answer is that of the
// change. With --no-wait, there are no results.
func awaitBackups(cli *cmdclient.Client, answer *blixardv1.BackupStatus) ([]*blixardv1.BackupSubject, error) {
	request := newRequest(answer)
	if !cli.Flags.Wait {
		return nil, cli.Print(answer, subjectTable(request.subjectsIn(answer)))
	}

	status, err := request.await(cli)
	if err != nil {
		return nil, err
	}

	subjects := request.subjectsIn(status)
	if err := cli.Print(status, subjectTable(subjects)); err != nil {
		return nil, err
	}
	return subjects, explainFailures(subjects)
}

// request is the backups that a command waits for.
type request struct {
	revision uint64
	subjects map[subjectKey]bool
}

type subjectKey struct {
	kind blixardv1.BackupKind
	name string
}

func newRequest(answer *blixardv1.BackupStatus) request {
	r := request{revision: answer.Revision, subjects: map[subjectKey]bool{}}
	for _, subject := range answer.Subjects {
		// The cluster is saved after each other subject, because a recovery brings back only what its state has.
		isCluster := subject.Kind == blixardv1.BackupKind_BACKUP_KIND_CLUSTER
		if isCluster || subject.Requested || r.isAnswered(subject) {
			r.subjects[subjectKey{subject.Kind, subject.Name}] = true
		}
	}
	return r
}

// await returns the status once an attempt has ended for each subject.
func (r request) await(cli *cmdclient.Client) (*blixardv1.BackupStatus, error) {
	// A first backup can take hours.
	resume := cli.SuspendTimeout()
	defer resume()
	get := func() (*blixardv1.BackupStatus, error) {
		return cli.API.Backup.GetBackupStatus(cli.Context(), &blixardv1.GetBackupStatusRequest{})
	}
	return cmdclient.NewWait("back up", "'blixard backup status' shows the progress", get, r.progress).Await(cli)
}

// isAnswered reports whether an attempt has begun after the request, and has ended.
func (r request) isAnswered(subject *blixardv1.BackupSubject) bool {
	return max(subject.Saved.GetRevision(), subject.Failed.GetRevision()) >= r.revision
}

func (r request) subjectsIn(status *blixardv1.BackupStatus) (subjects []*blixardv1.BackupSubject) {
	for _, subject := range status.Subjects {
		if r.subjects[subjectKey{subject.Kind, subject.Name}] {
			subjects = append(subjects, subject)
		}
	}
	return subjects
}

func (r request) progress(status *blixardv1.BackupStatus) (state string, ended bool, _ error) {
	if !status.GetEnabled() {
		return "", true, &failure.Failure{Code: failure.ExitConflict, What: "backups were disabled meanwhile", Next: "blixard backup enable"}
	}

	subjects := r.subjectsIn(status)
	done := 0
	for _, subject := range subjects {
		if !subject.Requested {
			done++
		}
	}

	activity := "waiting for " + cmp.Or(status.Settings.GetServer(), "a server")
	for _, subject := range status.Subjects {
		if subject.Running != nil {
			activity = nameOf(subject) + ": " + stateOf(subject)
		}
	}
	return fmt.Sprintf("%d of %d done; %s", done, len(subjects), activity), done == len(subjects), nil
}

// explainFailures returns an error with the first cause, if the newest attempt for any subject has failed.
func explainFailures(subjects []*blixardv1.BackupSubject) error {
	var names []string
	var first *blixardv1.BackupAttempt
	for _, subject := range subjects {
		if subject.Failed != nil {
			names = append(names, nameOf(subject))
			first = cmp.Or(first, subject.Failed)
		}
	}
	if first == nil {
		return nil
	}

	const maxNamesLength = 200
	return &failure.Failure{
		Code: failure.ExitError,
		What: "can't back up " + output.Shorten(strings.Join(names, ", "), maxNamesLength) + "; the cluster tries again",
		Why:  output.OneLine(first.Message),
		Next: cmp.Or(output.OneLine(first.Advice), "'blixard backup status' shows each cause"),
	}
}
