package backup

import (
	"errors"
	"fmt"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/storage/transfer"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/storage/ext4/summary"
)

// savedDisk is a restored volume, or a restored disk of a VM. Both names of a disk have the form VM/DISK.
type savedDisk struct {
	name, originalName string
	backupID           string
}

// verifyDisks checks the file systems of an isolated restore, whose VMs must not have started yet. A guest would
// notice only the damage in the files that it happens to read.
func verifyDisks(cli *cmdclient.Client, plan *blixardv1.RestorePlan, session uint64) error {
	disks, err := listDisks(cli, plan)
	if err != nil {
		return err
	}

	checker := &transfer.Checker{Client: cli}
	for _, disk := range disks {
		cli.RenewTimeout(verifyTimeout)
		if err := disk.verify(checker, session); err != nil {
			return err
		}
	}
	return nil
}

func listDisks(cli *cmdclient.Client, plan *blixardv1.RestorePlan) (disks []savedDisk, _ error) {
	for _, item := range plan.GetItems() {
		if item.Kind == blixardv1.RestoreKind_RESTORE_KIND_SHARE {
			continue
		}
		if item.Kind == blixardv1.RestoreKind_RESTORE_KIND_VOLUME {
			disks = append(disks, savedDisk{name: item.Name, originalName: item.OriginalName, backupID: item.BackupId})
			continue
		}

		vm, err := cli.GetVM(item.Name)
		if err != nil {
			return nil, err
		}
		for _, disk := range vm.GetStatus().GetDisks() {
			if disk.Created {
				disks = append(disks, savedDisk{name: item.Name + "/" + disk.Name, originalName: item.OriginalName + "/" + disk.Name, backupID: item.BackupId})
			}
		}
	}
	return disks, nil
}

func (d savedDisk) verify(checker *transfer.Checker, session uint64) error {
	cli := checker.Client
	volume, err := cli.API.Volume.GetVolume(cli.Context(), &blixardv1.GetVolumeRequest{Name: d.name, Measure: true})
	if err != nil {
		return err
	}
	isDirectory := volume.Spec.Format == blixardv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY
	if isDirectory || volume.Status.Phase == blixardv1.VolumePhase_VOLUME_PHASE_WAITING {
		return nil
	}

	log := &checkLog{progress: cli.NewProgress(), name: output.OneLine(d.originalName)}
	check := func(volume *blixardv1.Volume) error { return checker.Check(volume, log) }
	switch content := volume.Status.Content; {
	case content != nil && len(content.FileSystems) == 0:
		err = transfer.ErrNoFileSystem
	case strings.Contains(d.name, "/"):
		err = transfer.WithCopy(cli, d.name, session, check)
	default:
		err = check(volume)
	}
	log.progress.Clear()

	why := ""
	switch {
	case err == nil:
		fmt.Fprintf(cli.Err, "The file system of %s has no errors.\n", log.name)
		for _, note := range log.skippedPartitions() {
			fmt.Fprintf(cli.Err, "%s: %s\n", log.name, note)
		}
		return nil
	case errors.Is(err, transfer.ErrDamaged):
		why = "e2fsck reports:\n" + log.beginning()
	case !errors.Is(err, transfer.ErrNoFileSystem):
		return d.explainUnchecked(cli, err)
	case d.shouldHaveExt4(cli, volume):
		why = "it has lost its superblock"
	default:
		fmt.Fprintf(cli.Err, "%s does not have ext4, so its file system was not checked.\n", log.name)
		return nil
	}

	return &failure.Failure{
		Code: failure.ExitError,
		What: fmt.Sprintf("the file system of %s in the backup %.8s is damaged", log.name, d.backupID),
		Why:  why,
		Next: "stop its VM, and run 'blixard volume check " + log.name + "'; try an earlier backup with --at",
	}
}

// shouldHaveExt4 reports whether a restored disk or its original, which may have been deleted, is known to use ext4.
func (d savedDisk) shouldHaveExt4(cli *cmdclient.Client, restored *blixardv1.Volume) bool {
	original, _ := cli.API.Volume.GetVolume(cli.Context(), &blixardv1.GetVolumeRequest{Name: d.originalName, Measure: true})
	return len(restored.Status.Content.GetFileSystems()) > 0 || len(original.GetStatus().GetContent().GetFileSystems()) > 0
}

// explainUnchecked returns the failure of a check that has no result.
func (d savedDisk) explainUnchecked(cli *cmdclient.Client, err error) error {
	if cli.CommandContext().Err() != nil {
		return err
	}

	refusal := *failure.AsFailure(err)
	refusal.What = "the file system of " + output.OneLine(d.originalName) + " was not checked: " + refusal.What
	refusal.Next = strings.TrimPrefix(refusal.Next+"; --skip-file-systems leaves that check out", "; ")
	return &refusal
}

// checkLog keeps the beginning of e2fsck's output, and shows its passes as the progress.
type checkLog struct {
	progress *output.Progress
	name     string
	text     []byte
}

func (l *checkLog) Write(data []byte) (int, error) {
	const keptBytes = 2048
	l.text = append(l.text, data[:min(len(data), keptBytes-len(l.text))]...)

	for line := range strings.Lines(string(data)) {
		if strings.HasPrefix(line, "Pass ") {
			l.progress.Set("checking %s: %.60s", l.name, output.OneLine(strings.TrimSpace(line)))
		}
	}
	return len(data), nil
}

// skippedPartitions returns the lines about partitions without ext4, with which the output begins.
func (l *checkLog) skippedPartitions() (notes []string) {
	for line := range strings.Lines(string(l.text)) {
		line = strings.TrimSpace(line)
		if strings.HasSuffix(line, summary.SkippedNote) {
			notes = append(notes, output.OneLine(line))
		}
	}
	return notes
}

// beginning returns the first lines that are not empty.
func (l *checkLog) beginning() string {
	const maxLines = 12
	var lines []string
	for line := range strings.Lines(string(l.text)) {
		line = strings.TrimSpace(line)
		if line != "" && len(lines) < maxLines {
			lines = append(lines, output.OneLine(line))
		}
	}
	return strings.Join(lines, "\n")
}
