package storage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/backup"
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/storage/transfer"
	"github.com/blixard/blixard/cmd/blixard/cli/vm"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
)

type volumeCheckCmd struct {
	Name   string `arg:"" help:"Name of the volume, or VM/DISK." predictor:"volume"`
	Repair bool   `help:"Correct the errors. Damaged files may be deleted, or moved to lost+found."`
}

// Help returns the details for --help.
func (*volumeCheckCmd) Help() string {
	return `Blixard runs e2fsck in a temporary VM, so stop the VM that writes the volume first. Without --repair, nothing is changed. A disk of a VM is first copied to a temporary volume, through the machine that runs this command.

Examples:
  blixard volume check pgdata
  blixard volume check pgdata --repair
  blixard volume check mail/var.img`
}

func (c *volumeCheckCmd) Run(cli *cmdclient.Client) error {
	if cli.Flags.RequestID != "" || !cli.Flags.Wait {
		return failure.Usagef("the VM of the check ends with this command, so it supports neither --request-id nor --no-wait")
	}
	volume, err := cli.API.Volume.GetVolume(cli.Context(), &blixardv1.GetVolumeRequest{Name: c.Name})
	if err != nil {
		return err
	}
	if err := c.checkAvailable(cli, volume); err != nil {
		return err
	}

	isOwnDisk := strings.Contains(c.Name, "/")
	switch {
	case !isOwnDisk:
		err = c.checkInPlace(cli, volume)
	case c.Repair:
		err = c.repairCopy(cli, volume)
	default:
		err = c.checkCopy(cli)
	}
	if err != nil {
		return c.explain(err)
	}
	return cli.PrintText(volume, c.Name, "The file system of "+c.Name+" has no errors.\n")
}

// checkAvailable returns an error unless a volume has a file that no VM is using.
func (c *volumeCheckCmd) checkAvailable(cli *cmdclient.Client, volume *blixardv1.Volume) error {
	refusal := &failure.Failure{Code: failure.ExitConflict, What: "cannot check " + c.Name}
	if volume.Spec.Format == blixardv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY {
		refusal.Why = "it is a directory of its host, and has no file system of its own"
		return refusal
	}
	if volume.Status.Node == "" {
		refusal.Why = "no VM has used it yet"
		return refusal
	}

	for _, user := range volume.Status.Users {
		if user.ReadOnly && !c.Repair {
			continue
		}
		found, err := cli.GetVM(user.Vm)
		if err != nil {
			return err
		}

		// A VM that keeps failing would start again in the middle of the check.
		isStarted := found.GetDesiredState() != blixardv1.DesiredState_DESIRED_STATE_STOPPED && !found.GetStatus().GetFinished()
		if isStarted || !docker.HasEnded(found) {
			refusal.Why = "the VM " + user.Vm + " uses it"
			refusal.Next = "blixard vm stop " + user.Vm
			return refusal
		}
	}
	return nil
}

func (c *volumeCheckCmd) checkInPlace(cli *cmdclient.Client, volume *blixardv1.Volume) error {
	checker := transfer.Checker{Client: cli}
	log := output.FilterEscapes(cli.Err, output.ColorEscapes)
	if !c.Repair {
		return checker.Check(volume, log)
	}

	effect := "e2fsck changes " + c.Name + " on all its copies, and may delete damaged files. Only a snapshot or a backup can undo that."
	if err := cli.RequireConsent("Repair?", []string{effect}); err != nil {
		return err
	}
	return checker.Repair(volume, log)
}

// checkCopy checks a copy of a VM's disk.
func (c *volumeCheckCmd) checkCopy(cli *cmdclient.Client) error {
	checker := transfer.Checker{Client: cli}
	log := output.FilterEscapes(cli.Err, output.ColorEscapes)
	return cli.WithLock("", func(_ context.Context, session uint64) error {
		return transfer.WithCopy(cli, c.Name, session, func(copied *blixardv1.Volume) error { return checker.Check(copied, log) })
	})
}

// repairCopy repairs a copy of a VM's disk, which then replaces the disk. One session spans all steps: its lock keeps
// deploys away, and the replacement is refused if the VM was started or changed since its beginning.
func (c *volumeCheckCmd) repairCopy(cli *cmdclient.Client, volume *blixardv1.Volume) error {
	if err := cli.Require(access.Administer); err != nil {
		return err
	}
	effect := "A repaired copy replaces " + c.Name + ", and may lack damaged files. The present data become an orphaned disk."
	if err := cli.RequireConsent("Repair?", []string{effect}); err != nil {
		return err
	}

	vmName, _, _ := strings.Cut(c.Name, "/")
	owner, err := cli.GetVM(vmName)
	if err != nil {
		return err
	}

	checker := transfer.Checker{Client: cli}
	log := output.FilterEscapes(cli.Err, output.ColorEscapes)
	return cli.WithLock(backup.ProjectLock(owner.GetProject()), func(_ context.Context, session uint64) error {
		// The VM may have been started during the question, or by a deploy that had the lock.
		if err := c.checkAvailable(cli, volume); err != nil {
			return err
		}

		return transfer.WithCopy(cli, c.Name, session, func(copied *blixardv1.Volume) error {
			fmt.Fprintf(cli.Err, "Repairing a copy. If this command is killed, delete that with 'blixard volume delete %s'.\n", copied.Name)
			if err := checker.Repair(copied, log); err != nil {
				return err
			}
			return c.replaceDisk(cli, copied, session)
		})
	})
}

// replaceDisk gives the disk the data of a volume. They pass through the trash, from where a restore replaces a disk atomically.
func (c *volumeCheckCmd) replaceDisk(cli *cmdclient.Client, repaired *blixardv1.Volume, session uint64) error {
	const purge = false
	if err := vm.DeleteTemporaryVolume(cli, repaired, purge); err != nil {
		return err
	}
	trash, err := cli.API.Disk.ListOrphanedDisks(cli.Context(), &blixardv1.ListOrphanedDisksRequest{Trash: true})
	if err != nil {
		return err
	}

	for _, disk := range slices.Backward(trash.Disks) { // the newest first
		if disk.Disk == repaired.Name && disk.Node == repaired.Status.Node {
			if len(disk.Copies) > 0 { // the restore takes the file out of the trash, and so out of its entry
				disk.Id = disk.Copies[0].Id
			}
			return c.restoreFrom(cli, disk, session)
		}
	}
	return &failure.Failure{
		Code: failure.ExitError,
		What: c.Name + " was not changed",
		Why:  repaired.Status.Node + " has not kept the repaired copy in its trash",
		Next: "check that the host has free space, and that 'blixard cluster settings get' has a time for the trash",
	}
}

func (c *volumeCheckCmd) restoreFrom(cli *cmdclient.Client, disk *blixardv1.OrphanedDisk, session uint64) error {
	if err := backup.ReplaceDisk(cli, disk, c.Name, session); err != nil {
		return err
	}

	_, err := cli.API.Disk.DeleteOrphanedDisk(cli.Context(), &blixardv1.DeleteOrphanedDiskRequest{Node: disk.Node, Id: disk.Id})
	return err
}

// explain adds the next step to the result of a check.
func (c *volumeCheckCmd) explain(err error) error {
	subject, _, _ := strings.Cut(c.Name, "/")
	restore := "run 'blixard backup restore " + advice.Word(subject) + "'"
	refusal := &failure.Failure{Code: failure.ExitError, What: "the file system of " + c.Name + " is damaged"}

	switch {
	case errors.Is(err, transfer.ErrNoFileSystem):
		refusal.What = "cannot check " + c.Name
		refusal.Why = "it has another file system than ext4, or has lost its superblock and the first backup of that"
		refusal.Next = "if it had ext4 and has copies, run 'blixard volume verify " + c.Name + "'; otherwise " + restore
	case !errors.Is(err, transfer.ErrDamaged):
		return err
	case c.Repair:
		refusal.Why = "e2fsck could not correct all errors"
		refusal.Next = restore
	default:
		refusal.Next = fmt.Sprintf("if it has copies, 'blixard volume verify %s' may find an intact one; "+
			"otherwise run 'blixard volume check %[1]s --repair', or %s", c.Name, restore)
	}
	return refusal
}

// usedText returns how full a volume is, for a table.
func usedText(volume *blixardv1.Volume) string {
	content := volume.GetStatus().GetContent()
	var usedBytes, inodes uint64
	for _, system := range content.GetFileSystems() {
		usedBytes += system.UsedBytes
		inodes += system.UsedInodes
	}
	if inodes == 0 { // each file system has a root directory
		return ""
	}

	// The inodes are worth a mention only if they may end first.
	fullness := resource.FullnessOf(content)
	if fullness.InodePercent > max(fullness.SpacePercent, 50) {
		return fmt.Sprintf("%s (%d%% of inodes)", output.Bytes(usedBytes), fullness.InodePercent)
	}
	return fmt.Sprintf("%s (%d%%)", output.Bytes(usedBytes), fullness.SpacePercent)
}

// damageNotes returns a note if a measured volume, which the user calls name, is damaged.
func damageNotes(name string, volume *blixardv1.Volume) []string {
	if !resource.IsDamaged(volume.GetStatus().GetContent()) {
		return nil
	}
	return []string{fmt.Sprintf("The file system of %s is damaged. Stop its VM, and run 'blixard volume check %[1]s'", name)}
}
