package executor

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/executor/migrate"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// The snapshot of a Nix VM has the memory if the guest could also move live. Otherwise it has only the disks of the
// paused guest, as after a power cut. The runner is a GC root for as long as the snapshot exists. The cluster's list
// is not enough for that, because the guest may run another build of its spec than the recorded one.

// snapshotRootPrefix separates the GC roots of snapshots from those of VMs.
const snapshotRootPrefix = "snapshot."

// nixManifest returns the manifest for a snapshot of the running Nix VM, without its files.
func (v *vm) nixManifest(ctx context.Context) (*storage.Manifest, error) {
	if err := v.settleImages(); err != nil {
		return nil, err
	}
	if err := v.checkHasOnlyVolumes(ctx); err != nil {
		return nil, err
	}

	replacedImage, err := v.findReplacedImage()
	if err != nil {
		return nil, err
	}

	manifest := &storage.Manifest{
		Instance:    v.rec.Instance,
		Hypervisor:  v.rec.Hypervisor,
		Runner:      v.rec.Nix.Active(),
		Shape:       v.rec.Shape,
		WhyNoMemory: v.whyNoNixMemory(replacedImage),
	}
	if v.rec.GuestBoot != nil {
		manifest.Boot = v.rec.GuestBoot.Report
	}
	return manifest, nil
}

// checkHasOnlyVolumes returns an error if a module has given the guest storage that its spec does not list.
func (v *vm) checkHasOnlyVolumes(ctx context.Context) error {
	shares, err := nix.Shares(v.rec.Nix.Booted)
	if err != nil {
		return err
	}
	for _, share := range shares {
		isInNixStore := !share.OnHost && filepath.IsAbs(share.Source)
		if !isInNixStore {
			return fmt.Errorf("a snapshot can't contain the share %s: use a volume in its place", share.Tag)
		}
	}

	if _, canList := v.monitor.(migrate.DriveLister); !canList {
		return nil
	}
	listDrives := v.drivesToCopy()
	drives, err := listDrives(ctx)
	if err != nil {
		return err
	}
	if len(drives) > len(v.rec.Links)+len(v.rec.Scratch) {
		return fmt.Errorf("a snapshot can't contain all of the drives %s: list each one as a volume", strings.Join(drives, ", "))
	}
	return nil
}

// whyNoNixMemory returns why the guest could not continue from saved memory, or "".
func (v *vm) whyNoNixMemory(replacedImage string) string {
	if replacedImage != "" {
		return "the runner replaces " + replacedImage + " when it starts"
	}
	if !nix.TakesArgs(v.rec.Nix.Booted) { // the others read and write snapshots by paths that the user microvm can't reach
		return "only a runner with QEMU and Blixard's modules can save memory"
	}
	if v.rec.Shape == "" {
		return cmp.Or(nix.WhyNotMigratable(v.rec.Nix.Booted), "a volume with copies has direct = true")
	}
	return ""
}

// withSnapshotRunner returns the assignment of a start, for a revert with the runner of the snapshot. A host may have
// built the same spec again since, with another result.
func (v *vm) withSnapshotRunner(assignment *logv1.Assignment, from *logv1.RestoreFrom) (*logv1.Assignment, error) {
	isRevert := from != nil && !from.Clone
	if !isRevert {
		return assignment, nil
	}

	// restoreDisks reports an invalid uid and a missing or damaged manifest.
	if storage.CheckUID(from.Uid) != nil {
		return assignment, nil
	}
	manifest, _, err := storage.ReadManifest(vfs.OS, v.h.snapshots.Dir(from.Uid))
	if hostfs.IsUnknown(err) { // restoreDisks may succeed, and the old disks would then boot with the new runner
		return nil, fmt.Errorf("read the manifest of the snapshot: %w", err)
	}
	if err != nil || manifest.Runner == "" {
		return assignment, nil
	}

	reverted := logv1.Shallow(assignment)
	reverted.Runner = &logv1.Runner{StorePath: manifest.Runner}
	return reverted, nil
}

// nixResumeCommand returns the command of a runner that waits for the memory of the snapshot in dir.
func (v *vm) nixResumeCommand(ctx context.Context, boot driver.Boot, dir string) (driver.Command, error) {
	manifest, _, err := storage.ReadManifest(vfs.OS, dir)
	if err != nil {
		return driver.Command{}, err
	}
	command, err := v.h.nix.PrepareCommand(ctx, boot)
	if err != nil {
		return driver.Command{}, err
	}
	if err := migrate.CompareShapes(manifest.Shape, command.Shape); err != nil {
		return driver.Command{}, fmt.Errorf("the guest can't continue from the snapshot, but a clone can boot from its disks: %w", err)
	}

	// The guest does not boot, so it does not repeat its report.
	if manifest.Boot != nil {
		v.rec.GuestBoot = &guestBoot{Report: manifest.Boot}
	}
	return v.h.nix.PrepareIncoming(boot.Dir, command)
}

// holdSnapshotRunner makes the runner of a snapshot in progress a GC root, if it has one.
func (h *Host) holdSnapshotRunner(uid string, m *storage.Manifest) error {
	if m.Runner == "" || h.cfg.Nix == nil {
		return nil
	}
	return h.cfg.Nix.SetRoots(snapshotRootPrefix+uid, m.Runner)
}

// releaseSnapshotRunners releases the GC roots of the snapshots that are gone.
func (h *Host) releaseSnapshotRunners() {
	if h.cfg.Nix == nil {
		return
	}
	for name := range h.cfg.Nix.Roots() {
		uid, isOfSnapshot := strings.CutPrefix(name, snapshotRootPrefix)
		if isOfSnapshot && !h.snapshots.Exists(uid) {
			h.warnIfError("failed to release the build of a snapshot", h.cfg.Nix.SetRoots(name))
		}
	}
}
