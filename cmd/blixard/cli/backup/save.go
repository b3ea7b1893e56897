package backup

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Save backs up VMs and volumes for another command, and prints a line for each backup. It returns the ids by the names
// of the VMs. A volume is skipped unless it has backups of its own.
func Save(cli *cmdclient.Client, w io.Writer, vms, volumes []string) (map[string]string, error) {
	status, err := cli.API.Backup.GetBackupStatus(cli.Context(), &blixardv1.GetBackupStatusRequest{})
	if err != nil {
		return nil, err
	}
	var separate []string
	for _, subject := range status.Subjects {
		if subject.Kind == blixardv1.BackupKind_BACKUP_KIND_VOLUME && slices.Contains(volumes, subject.Name) {
			separate = append(separate, subject.Name)
		}
	}

	// The restore of a VM takes such a volume from the newest backup before its own, so the volumes come first.
	if _, err := saveSubjects(cli, w, blixardv1.BackupKind_BACKUP_KIND_VOLUME, separate); err != nil {
		return nil, err
	}
	return saveSubjects(cli, w, blixardv1.BackupKind_BACKUP_KIND_VM, vms)
}

// saveSubjects returns the id of a new backup for each name.
func saveSubjects(cli *cmdclient.Client, w io.Writer, kind blixardv1.BackupKind, names []string) (map[string]string, error) {
	ids := map[string]string{}
	if len(names) == 0 { // such a request would save everything
		return ids, nil
	}
	answer, err := startBackups(cli, &blixardv1.StartBackupsRequest{Names: names})
	if err != nil {
		return nil, err
	}

	wanted := request{revision: answer.Revision, subjects: map[subjectKey]bool{}}
	for _, name := range names {
		wanted.subjects[subjectKey{kind, name}] = true
	}
	status, err := wanted.await(cli)
	if err != nil {
		return nil, err
	}
	subjects := wanted.subjectsIn(status)
	if err := cmp.Or(explainFailures(subjects), checkComplete(subjects)); err != nil {
		return nil, err
	}

	for _, name := range names {
		i := slices.IndexFunc(subjects, func(subject *blixardv1.BackupSubject) bool { return subject.Name == name })
		if i < 0 || !wanted.isAnswered(subjects[i]) {
			return nil, &failure.Failure{Code: failure.ExitConflict, What: name + " has no new backup", Next: "'blixard backup status' shows why"}
		}

		saved := subjects[i].Saved
		ids[name] = saved.BackupId
		fmt.Fprintf(w, "Saved %s in the backup %.8s.\n", nameOf(subjects[i]), saved.BackupId)
		if paths := subjects[i].UncoveredPaths; len(paths) > 0 {
			fmt.Fprintf(cli.Err, "Warning: the backup of %s leaves out %s.\n", name, output.OneLine(strings.Join(paths, ", ")))
		}
		if saved.Message != "" {
			fmt.Fprintln(cli.Err, "Warning:", output.OneLine(saved.Message))
		}
	}
	return ids, nil
}
