package storage

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/durable/vfs"
)

// This file commits, keeps and undoes the reverts of revert.go.

// CommitRevert makes the revert with a RestoreFrom.Index final. The call must precede each write of the guest.
func (v *Volumes) CommitRevert(vm string, index uint64, volumes []OpenVolume) error {
	v.mu.Lock()
	defer v.mu.Unlock()

	// One record is enough for isCommitted, so a crash in this loop leaves the revert committed for all volumes, or for none.
	for _, open := range volumes {
		record, err := v.readRecord(open.Volume)
		if err != nil {
			return fmt.Errorf("commit the revert of the disk %s: %w", open.Disk, err)
		}

		record.Reverted = revertID(vm, index)
		if err := vfs.WriteJSON(v.sys, filepath.Join(v.dirOf(open.Volume), volumeFile), record); err != nil {
			return fmt.Errorf("commit the revert of the disk %s: %w", open.Disk, err)
		}
	}
	return nil
}

// IsReverted reports whether a guest may have written to its volumes since the revert with a RestoreFrom.Index.
func (v *Volumes) IsReverted(vm string, index uint64, volumes []OpenVolume) (bool, error) {
	return v.isCommitted(revertID(vm, index), volumes)
}

// isCommitted reports whether any volume has the id of a revert. The others may have been lost since.
func (v *Volumes) isCommitted(id string, volumes []OpenVolume) (bool, error) {
	for _, open := range volumes {
		if !v.Has(open.Volume) {
			continue
		}

		record, err := v.readRecord(open.Volume)
		if err != nil {
			return false, fmt.Errorf("look for a revert of the disk %s: %w", open.Disk, err)
		}
		if record.Reverted == id {
			return true, nil
		}
	}
	return false, nil
}

// SettleRevert ends the revert of a VM, if it has one. Unless the revert is committed, the VM must have no process,
// and its volumes get their earlier files back where that is safe. The call must precede Release.
func (v *Volumes) SettleRevert(vm string) error {
	root := filepath.Join(v.RevertsDir(), vm)
	stage, err := v.findStage(vm)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	if stage != stagePrepared {
		plan, err := readRevertPlan(v.sys, v.stageDir(vm, stage))
		if err != nil {
			return fmt.Errorf("read the plan of a revert: %w", err)
		}
		if err := v.settleFiles(vm, stage, plan); err != nil {
			return err
		}
	}
	if err := v.sys.RemoveAll(root); err != nil {
		return err
	}

	v.revertsMu.Lock()
	defer v.revertsMu.Unlock()
	_ = v.sys.Remove(v.RevertsDir()) // fails while another VM has a revert
	return nil
}

// findStage returns the stage of a VM's revert, or os.ErrNotExist if it has none.
func (v *Volumes) findStage(vm string) (string, error) {
	entries, err := v.sys.ReadDir(filepath.Join(v.RevertsDir(), vm))
	for _, entry := range entries {
		if slices.Contains([]string{stageApplied, stageUndone, stageKept}, entry.Name) {
			return entry.Name, err
		}
	}
	return stagePrepared, err
}

const maxPlanBytes = 1 << 20

func readRevertPlan(fsys vfs.FS, dir string) (plan revertPlan, _ error) {
	content, err := vfs.ReadFile(fsys, filepath.Join(dir, planFile), maxPlanBytes)
	if err != nil {
		return plan, err
	}
	if err := json.Unmarshal(content, &plan); err != nil {
		return plan, fmt.Errorf("%s in %s: %w", planFile, dir, err)
	}
	return plan, nil
}

// settleFiles takes a revert from any stage after prepared to its end. An error blocks the volumes, unless their files are final.
func (v *Volumes) settleFiles(vm, stage string, plan revertPlan) error {
	v.mu.Lock()
	defer v.mu.Unlock()

	if err := v.runLastStages(vm, stage, plan); err != nil {
		areFilesFinal := v.sys.Find(v.stageDir(vm, stageKept)) == nil
		if !areFilesFinal {
			v.blockVolumes(plan)
		}
		return err
	}

	for _, file := range plan.Files {
		if v.busy[file.Volume] == busyReverting {
			delete(v.busy, file.Volume)
		}
		v.pending[file.Volume] = true
	}
	return nil
}

// runLastStages continues a revert at a stage. Each rename comes after the steps of the stage
// that it ends, so a crash repeats those steps.
func (v *Volumes) runLastStages(vm, stage string, plan revertPlan) error {
	isCommitted, err := v.isCommitted(plan.ID, plan.Volumes)
	if err != nil {
		return err
	}

	var (
		applied = v.stageDir(vm, stageApplied)
		undone  = v.stageDir(vm, stageUndone)
		kept    = v.stageDir(vm, stageKept)
		// A prepared directory is never used again, so a crash during its removal does no harm.
		garbage = v.stageDir(vm, stagePrepared)
	)

	if stage == stageApplied {
		if err := v.moveNextFiles(applied, plan); err != nil {
			return err
		}

		mayUndo, err := v.mayUndo(vm, plan)
		if err != nil {
			return err
		}
		stage = stageKept
		if !isCommitted && mayUndo {
			stage = stageUndone
		}
		if err := durable.RenameIn(v.sys, applied, v.stageDir(vm, stage)); err != nil {
			return err
		}
	}

	if stage == stageUndone {
		if err := v.moveFilesBack(undone, plan); err != nil {
			return err
		}
		return durable.RenameIn(v.sys, undone, garbage)
	}

	if err := v.orphanReplacedFiles(kept, plan, isCommitted); err != nil {
		return err
	}
	return durable.RenameIn(v.sys, kept, garbage)
}

// mayUndo reports whether the earlier files can return, because nothing depends on the content of the snapshot yet.
func (v *Volumes) mayUndo(vm string, plan revertPlan) (bool, error) {
	for _, file := range plan.Files {
		if exists, err := vfs.Exists(v.sys, v.dirOf(file.Volume)); !exists {
			return false, err
		}

		// A mirror may have caught up, and would then differ from the earlier file.
		isReplicated, err := v.isReplicated(file.Volume)
		if err != nil {
			return false, err
		}
		if file.WasReplicated || isReplicated {
			return false, nil
		}

		// After a stop, the cluster admits other readers of a read-only volume.
		for _, user := range v.usersOf(file.Volume) {
			if user != vm {
				return false, nil
			}
		}
	}
	return true, nil
}

// moveFilesBack does the steps of the stage undone.
func (v *Volumes) moveFilesBack(dir string, plan revertPlan) error {
	for _, file := range plan.Files {
		if err := v.moveFileBack(dir, file); err != nil {
			return fmt.Errorf("put back the disk %s: %w", file.Before.Disk, err)
		}
	}
	return nil
}

func (v *Volumes) moveFileBack(dir string, file replacement) error {
	disk := v.DiskPath(file.Volume)
	if file.WasMissing {
		return renameIfExists(v.sys, disk, filepath.Join(dir, file.Volume+nextSuffix))
	}

	before := filepath.Join(dir, file.Volume+beforeSuffix)
	if exists, err := vfs.Exists(v.sys, before); !exists {
		return err
	}

	// The start may have recorded a larger size. Zeros must not hide that a file had shrunk before.
	sizeErr := CheckSize(v.sys, before, file.Before.FileBytes)
	if errors.Is(sizeErr, ErrShrunk) {
		return durable.RenameIn(v.sys, before, disk)
	}

	recorded, labelErr := v.recordedSize(file.Volume)
	if err := errors.Join(sizeErr, labelErr); err != nil {
		return err
	}
	if _, err := padFile(v.sys, before, recorded); err != nil {
		return err
	}
	return durable.RenameIn(v.sys, before, disk)
}

// orphanReplacedFiles does the steps of the stage kept. The user has given up the data of own disks, but only
// for a VM that runs again. Those go to the trash, and all others never expire.
func (v *Volumes) orphanReplacedFiles(dir string, plan revertPlan, isCommitted bool) error {
	for _, file := range plan.Files {
		before := filepath.Join(dir, file.Volume+beforeSuffix)
		exists, err := vfs.Exists(v.sys, before)
		if err != nil {
			return err
		}
		if !exists {
			continue
		}

		keep := v.orphans.addToTrash
		if isGivenUp := file.IsOwn && isCommitted; !isGivenUp || file.Before.Expiry == nil {
			file.Before.Expiry = nil
			keep = v.orphans.Add
		}
		if err := keep(before, file.Before); err != nil {
			return err
		}
	}
	return nil
}
