package storage

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// A revert gives all volumes of a VM the content of a snapshot, or none. Its files are in one directory below
// STATE/reverts/<vm>. The name of that directory is the stage, so each decision is one rename:
//
//	prepared ──► applied ──► kept     the volumes keep the content of the snapshot
//	                └──────► undone   the volumes get their earlier files back
//
//	plan.json         the volumes, and which files are replaced
//	<volume>.next     a disk of the snapshot, until it is moved to the volume
//	<volume>.before   the file that it has replaced
//
// A prepared directory is discarded after a crash, and the steps of each other stage can be repeated.
//
// Just before the guest runs, the revert is committed: its id is stored in the record of each volume. From then on it
// is neither undone nor repeated, even if the host has lost its record of the VM.
const (
	stagePrepared = "prepared"
	stageApplied  = "applied"
	stageKept     = "kept"
	stageUndone   = "undone"

	planFile     = "plan.json"
	nextSuffix   = ".next"
	beforeSuffix = ".before"
)

// aloneTimeout is how long a revert waits for the mirrors to be dropped, and for the replication sessions to end.
const aloneTimeout = time.Minute

const busyReverting = "a snapshot is replacing the volume; after an error, start its VM or restart the daemon"

// revertPlan is plan.json.
type revertPlan struct {
	ID      string        `json:"id"`
	Volumes []OpenVolume  `json:"volumes"`
	Files   []replacement `json:"files"`
}

// replacement is a volume whose file differs from its disk in the snapshot.
type replacement struct {
	Volume        string `json:"volume"`
	IsOwn         bool   `json:"isOwn,omitempty"`
	WasMissing    bool   `json:"wasMissing,omitempty"`
	WasReplicated bool   `json:"wasReplicated,omitempty"`
	// Before describes the replaced file, as the trash would keep it.
	Before Orphan `json:"before"`
}

func revertID(vm string, index uint64) string { return fmt.Sprintf("%s/%d", vm, index) }

// RevertsDir returns the directory that has an entry for each VM whose revert is not settled.
func (v *Volumes) RevertsDir() string { return filepath.Join(filepath.Dir(v.root), "reverts") }

func (v *Volumes) stageDir(vm, stage string) string { return filepath.Join(v.RevertsDir(), vm, stage) }

// Revert gives the volumes of a stopped VM the content of the snapshot in a directory. New volumes, such as those of
// a clone, are created with it. SettleRevert must follow, also after an error.
func (v *Volumes) Revert(ctx context.Context, assignment *logv1.Assignment, from *logv1.RestoreFrom, snapshot string) error {
	needed := hostfs.Usage(v.sys, filepath.Join(snapshot, DisksDir))
	v.orphans.MakeRoom(needed)
	if err := CheckFreeSpace(v.sys, v.root, needed); err != nil {
		return err
	}

	// A new volume has nothing to undo, so it needs no stages.
	var existing []*logv1.VolumeConfig
	for _, mount := range assignment.Volumes {
		if err := CheckUID(mount.GetVolume().GetUid()); err != nil {
			return err
		}
		if !v.IsNew(mount.Volume) {
			existing = append(existing, mount)
			continue
		}

		load := func(_ System, path string) error { return v.loadDisk(ctx, snapshot, mount.Disk, mount.Volume, path) }
		if err := v.Create(mount.Volume, load); err != nil {
			return err
		}
	}
	if len(existing) == 0 {
		return nil
	}

	plan, err := v.prepareRevert(ctx, assignment, from, snapshot, existing)
	if err != nil {
		return err
	}
	return v.applyRevert(assignment.Uid, plan, existing)
}

// prepareRevert reserves the volumes, and fills the directory of the first stage. An error ends the reservations.
func (v *Volumes) prepareRevert(
	ctx context.Context, assignment *logv1.Assignment, from *logv1.RestoreFrom, snapshot string, mounts []*logv1.VolumeConfig,
) (plan revertPlan, err error) {
	if err := v.AwaitBlockServers(ctx, mounts); err != nil {
		return plan, err
	}
	desiredVolumes, err := v.awaitAlone(ctx, mounts)
	if err != nil {
		return plan, err
	}
	defer func() {
		if err != nil {
			v.unreserveAll(mounts)
		}
	}()

	dir := v.stageDir(assignment.Uid, stagePrepared)
	v.revertsMu.Lock()
	err = durable.MkdirAllIn(v.sys, dir, 0o700)
	v.revertsMu.Unlock()
	if err != nil {
		return plan, err
	}

	plan.ID = revertID(assignment.Uid, from.Index)
	plan.Volumes = VolumesOf(assignment)
	for i, desired := range desiredVolumes {
		next := filepath.Join(dir, desired.Uid+nextSuffix)
		differs, err := v.prepareNextFile(ctx, snapshot, mounts[i].Disk, desired, next)
		if err != nil {
			return plan, err
		}
		if !differs {
			continue
		}

		file, err := v.planReplacement(desired, assignment, from)
		if err != nil {
			return plan, err
		}
		plan.Files = append(plan.Files, file)
	}

	// A cancelled comparison looks like a difference, so the plan would be wrong.
	if err := ctx.Err(); err != nil {
		return plan, err
	}
	return plan, vfs.WriteJSON(v.sys, filepath.Join(dir, planFile), plan)
}

// prepareNextFile durably writes a disk of a snapshot to the path next, and reports whether it differs from the volume.
func (v *Volumes) prepareNextFile(
	ctx context.Context, snapshot, disk string, desired *logv1.DesiredVolume, next string,
) (differs bool, _ error) {
	if err := v.loadDisk(ctx, snapshot, disk, desired, next); err != nil {
		return false, err
	}

	// A smaller file would count as shrunk.
	present := v.DiskPath(desired.Uid)
	presentSize, sizeErr := regularSize(v.sys, present)
	recorded, labelErr := v.recordedSize(desired.Uid)
	if err := errors.Join(sizeErr, labelErr); err != nil {
		return false, err
	}
	size, err := padFile(v.sys, next, max(presentSize, recorded))
	if err != nil {
		return false, err
	}

	// An equal file is not replaced. Otherwise each attempt of a failing start could leave another orphaned disk.
	if hasSameContent(ctx, v.sys, present, next) {
		return false, nil
	}

	// The label changes before the file, so that no crash leaves a new file whose mirrors count as equal.
	if desired.Replication != nil {
		if err := v.markChanged(ctx, desired.Uid, size); err != nil {
			return false, err
		}
	}
	return true, nil
}

// markChanged makes the next replication session of a volume compare its whole file with each mirror.
// It waits for the end of the volume's block server.
func (v *Volumes) markChanged(ctx context.Context, uid string, size int64) (err error) {
	poll(ctx, v.sys, aloneTimeout, func() bool {
		err = blockserver.MarkChanged(v.sys, v.dirOf(uid), uint64(size))
		return !errors.Is(err, blockserver.ErrServed)
	})
	if err != nil {
		return fmt.Errorf("%s: %w", v.dirOf(uid), errors.Join(err, ctx.Err()))
	}
	return nil
}

func (v *Volumes) planReplacement(desired *logv1.DesiredVolume, assignment *logv1.Assignment, from *logv1.RestoreFrom) (replacement, error) {
	before, labelErr := v.orphanOf(desired.Uid, "the snapshot "+from.Name+" has replaced these data")
	exists, diskErr := vfs.Exists(v.sys, v.DiskPath(desired.Uid))
	before.VM = assignment.Name
	before.VMUID = assignment.Uid
	return replacement{
		Volume:        desired.Uid,
		IsOwn:         desired.Owner != "",
		WasMissing:    !exists,
		WasReplicated: desired.Replication != nil,
		Before:        before.deletedAs(from.Deletion),
	}, errors.Join(labelErr, diskErr)
}

// applyRevert replaces the files, and ends the reservations of prepareRevert.
func (v *Volumes) applyRevert(vm string, plan revertPlan, mounts []*logv1.VolumeConfig) error {
	v.mu.Lock()
	defer v.mu.Unlock()

	err := v.enterApplied(vm, plan)

	uids := uidsOf(mounts)
	for _, uid := range uids {
		delete(v.busy, uid)
	}
	isHalfDone := err != nil && mayExist(v.sys, v.stageDir(vm, stageApplied))
	if isHalfDone {
		v.blockVolumes(plan)
	}

	v.reconcileAll(uids...)
	v.publishIfChanged()
	return err
}

// enterApplied decides a prepared revert with one rename. After a crash from then on, SettleRevert moves the other files.
func (v *Volumes) enterApplied(vm string, plan revertPlan) error {
	applied := v.stageDir(vm, stageApplied)
	if err := durable.RenameIn(v.sys, v.stageDir(vm, stagePrepared), applied); err != nil {
		return err
	}
	return v.moveNextFiles(applied, plan)
}

// blockVolumes keeps all users from volumes of which only some may be reverted.
func (v *Volumes) blockVolumes(plan revertPlan) {
	for _, file := range plan.Files {
		v.busy[file.Volume] = busyReverting
	}
}

// moveNextFiles does the steps of the stage applied.
func (v *Volumes) moveNextFiles(dir string, plan revertPlan) error {
	for _, file := range plan.Files {
		if err := v.moveNextFile(dir, file.Volume); err != nil {
			return err
		}
	}
	return nil
}

func (v *Volumes) moveNextFile(dir, uid string) error {
	next := filepath.Join(dir, uid+nextSuffix)
	for _, needed := range []string{next, v.dirOf(uid)} {
		if exists, err := vfs.Exists(v.sys, needed); !exists { // the file has moved already, or the volume was removed
			return err
		}
	}

	// After a crash between the two renames, the volume has no file, and only the second one is repeated.
	disk := v.DiskPath(uid)
	if err := renameIfExists(v.sys, disk, filepath.Join(dir, uid+beforeSuffix)); err != nil {
		return err
	}
	return durable.RenameIn(v.sys, next, disk)
}

// renameIfExists durably renames a file, unless that is missing.
func renameIfExists(fsys vfs.FS, from, to string) error {
	if exists, err := vfs.Exists(fsys, from); !exists {
		return err
	}
	return durable.RenameIn(fsys, from, to)
}

func (v *Volumes) unreserveAll(mounts []*logv1.VolumeConfig) {
	for _, m := range mounts {
		v.unreserve(m.Volume.Uid)
	}
}

// errMirrorsInSync means that a revert must wait for the cluster.
var errMirrorsInSync = errors.New("its other copies are still in sync, and dropping them requires a quorum of the servers")

// awaitAlone reserves all volumes as soon as their files may be replaced, and returns their newest desired states.
func (v *Volumes) awaitAlone(ctx context.Context, mounts []*logv1.VolumeConfig) (desiredVolumes []*logv1.DesiredVolume, err error) {
	poll(ctx, v.sys, aloneTimeout, func() bool {
		desiredVolumes, err = v.reserveAlone(mounts)
		return !errors.Is(err, errMirrorsInSync)
	})
	return desiredVolumes, err
}

// reserveAlone reserves all volumes and ends their replication sessions, or returns why the file of one can't be replaced now.
func (v *Volumes) reserveAlone(mounts []*logv1.VolumeConfig) (desiredVolumes []*logv1.DesiredVolume, _ error) {
	v.mu.Lock()
	defer v.mu.Unlock()

	for _, mount := range mounts {
		desired := v.newestDesired(mount.Volume)
		if err := v.ensureReplaceable(desired); err != nil {
			return nil, fmt.Errorf("can't replace the disk %s: %w", mount.Disk, err)
		}
		desiredVolumes = append(desiredVolumes, desired)
	}

	for _, desired := range desiredVolumes {
		v.busy[desired.Uid] = busyReverting
		v.reconcileServersOf(desired.Uid)
	}
	return desiredVolumes, nil
}

// ensureReplaceable reconciles a volume, or returns why its file can't be replaced now. The only copy of a
// volume may be missing or damaged, since that is a reason for a revert.
func (v *Volumes) ensureReplaceable(desired *logv1.DesiredVolume) error {
	if v.isOpen(desired.Uid) {
		return errors.New("another VM still uses it")
	}
	if desired.Replication != nil && !replica.MayReplace(desired.Replication) {
		return errMirrorsInSync
	}
	if err := v.checkUnused(desired.Uid); err != nil {
		return err
	}

	if desired.Replication != nil {
		if err := v.ensure(desired); err != nil {
			return err
		}
	}

	switch {
	case v.busy[desired.Uid] != "":
		return errors.New(v.busy[desired.Uid])
	case !v.mayExist(desired.Uid):
		return v.installWithoutData(desired)
	}
	return v.claim(desired)
}

// installWithoutData creates the directory of a lost volume again. The volume stays missing until it gets a file.
func (v *Volumes) installWithoutData(desired *logv1.DesiredVolume) error {
	tmp := v.dirOf(desired.Uid) + tempSuffix
	defer removeTemporary(v.sys, tmp)
	if err := v.sys.Mkdir(tmp, 0o700); err != nil {
		return err
	}

	// The label takes its size from a file, so a blank one exists for a moment.
	blank := filepath.Join(tmp, volumeDisk)
	fill := fillZeros(desired)
	if err := fill(v.sys, blank); err != nil {
		return err
	}
	if err := writeMetadata(v.sys, tmp, desired); err != nil {
		return err
	}
	if err := v.sys.Remove(blank); err != nil {
		return err
	}

	// As in install, a crash before the rename leaves only tmp, which Recover removes.
	if err := v.sys.SyncTree(tmp); err != nil {
		return err
	}
	return durable.RenameIn(v.sys, tmp, v.dirOf(desired.Uid))
}
