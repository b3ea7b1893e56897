package rollout

import (
	"slices"

	"github.com/blixard/blixard/core/backup/calendar"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// With Options.Backup, the caller saves what Plan.BackupVMs and Plan.BackupVolumes name, sets Options.Saved, and plans
// again. Each VM then stores the id of its backup together with its new spec.
//
// Invariant: no deploy replaces Record.Backup. Suppose that version 2 damages the data and fails, and that the deploy of
// version 3 saves the damaged data and fails too. Only the first backup leads back to a state that has worked. A
// rollback repairs no data, so the id stays until a deploy of the VM succeeds, or the VM is restored.

// planBackups lists the data that the deploy puts at risk, or refuses a VM whose backup would lack some.
func (p *Plan) planBackups() error {
	if !p.Options.Backup {
		return nil
	}

	earlierWarnings := len(p.Warnings)
	for _, c := range p.Changes() {
		isChanged := c.Updates() || c.startsProgram() || c.Deletes()
		if !isChanged || isDeleted(c.Before) || c.record.OneOff {
			continue
		}
		if err := p.planBackupOf(c); err != nil {
			return err
		}
	}

	for _, name := range p.BackupVMs {
		addOnce(&p.Notes, "%s is backed up first.", name)
	}
	if len(p.BackupVMs)+len(p.BackupVolumes) == 0 && len(p.Warnings) == earlierWarnings && p.HasChanges() {
		p.Notes = append(p.Notes, "--backup has no data to save.")
	}
	return nil
}

func (p *Plan) planBackupOf(c *Change) error {
	if c.Spec.Backup == calendar.Off {
		addOnce(&p.Notes, "%s is not backed up, because its backups are off.", c.Name)
		return nil
	}

	// A new VM may also change existing data, as after the deletion of its project.
	old := c.Before.GetSpec()
	for _, volume := range p.cluster.Volumes {
		switch {
		case !writes(old, volume.Name) && !writes(c.Spec, volume.Name):
		case volume.Spec.GetBackup() == calendar.Off:
			addOnce(&p.Notes, "The volume %s is not backed up, because its backups are off.", volume.Name)
		default:
			addOnce(&p.BackupVolumes, "%s", volume.Name)
		}
	}
	p.planBackupOfNewShares(c)
	if c.Creates() {
		return nil
	}

	paths := vmspec.BackupPathsOf(c.Before.EffectiveSpec, nil, nil)
	if len(paths.Images) > 0 {
		return refuse("move the data into a disk as 'blixard vm explain "+c.Name+"' shows, or save them yourself and leave out --backup",
			"--backup can't save the data of %s in %s, because no backup contains the images of a host", c.Name, paths.Images[0])
	}
	hasData := writesDisks(old) || len(paths.Shares) > 0 || old.GetProcess() != nil // a process has its directory
	if !hasData {
		return nil
	}
	if old.Backup == calendar.Off {
		return refuse("first deploy only the new schedule, or leave out --backup", "--backup can't save %s, because its backups are still off", c.Name)
	}
	addOnce(&p.BackupVMs, "%s", c.Name)

	switch {
	case c.record.Backup != "":
	case c.Pending:
		addOnce(&p.Notes, "The backup of %s will have the state that an unfinished deploy has left; 'blixard backup list %[1]s' shows earlier ones.", c.Name)
	default:
		c.record.Backup = p.Options.Saved[c.Name]
	}
	return nil
}

// planBackupOfNewShares covers the shares that a VM gets with the deploy. Hosts save a share only with a VM that has it already.
func (p *Plan) planBackupOfNewShares(c *Change) {
	for _, share := range vmspec.BackupPathsOf(c.Spec, nil, nil).Shares {
		saves := func(vm *blixardv1.VM) bool {
			spec := vm.GetEffectiveSpec()
			hasBackups := !isDeleted(vm) && spec.GetBackup() != calendar.Off && !spec.GetDeleteAfterEnd()
			return hasBackups && vmspec.BackupPathsOf(spec, nil, nil).Saves(share.Path)
		}
		if c.Deletes() || saves(c.Before) {
			continue
		}

		if other := find(p.cluster.VMs, saves); other != nil {
			addOnce(&p.BackupVMs, "%s", other.Name)
		} else {
			addOnce(&p.Warnings, "--backup can't save what %s has now, because no VM with backups shares it yet.", share.Path)
		}
	}
}

// releaseBackup adds the task that ends the restore point of a VM whose version has proved to work. It must not wait for
// the end of the rollout: after an interruption, a failure weeks later would still advise that backup.
func (p *Plan) releaseBackup(s *schedule, c *Change) {
	// A rollback does not show that the data work.
	if p.hasSource() && c.record.Backup != "" && c.getsSpec() {
		s.addOne(c, forgetBackup)
	}
}

// withoutBackup returns the request that removes the backup from the record of a VM.
func withoutBackup(vm *blixardv1.VM) *blixardv1.UpdateVMRequest {
	record := RecordOf(vm.Annotations)
	record.Backup = ""
	return &blixardv1.UpdateVMRequest{Name: vm.Name, Uid: vm.Uid, Annotations: record.annotate(nil), UpdateMask: recordMask()}
}

// RestorePoint is the backup that a VM got before the first of its failed deploys.
type RestorePoint struct {
	VM, BackupID string
	// NewerID is the backup that this deploy has made, if that is another one. The VM may have worked for weeks between the two.
	NewerID string
	// NeedsStart means that the VM should run. A restore starts only the VMs that it has stopped, and the failed version may end before it.
	NeedsStart bool
}

// RestorePoints returns those of the VMs that a failed rollout or an unfinished earlier one has changed, each after its dependencies.
func (r *Rollout) RestorePoints() (points []RestorePoint) {
	changes := r.plan.Changes()
	slices.SortStableFunc(changes, func(a, b *Change) int { return a.record.Order - b.record.Order })
	for _, c := range changes {
		vm := r.vms[c]
		id := RecordOf(vm.seen.GetAnnotations()).Backup
		isAffected := (vm.submitted && !vm.unstaged) || c.Pending || r.hasFailedAt(c)
		if id == "" || !isAffected || c.group.Skipped || isDeleted(vm.seen) {
			continue
		}

		point := RestorePoint{VM: c.Name, BackupID: id, NeedsStart: r.shouldKeepRunning(c)}
		if saved := r.plan.Options.Saved[c.Name]; saved != id {
			point.NewerID = saved
		}
		points = append(points, point)
	}
	return points
}
