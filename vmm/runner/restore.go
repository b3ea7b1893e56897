package runner

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/runner/migrate"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// A restore replaces the VM's disks with copies from the snapshot, and keeps the old ones in
// disks.before. A failed start puts them back. Just before the guest runs, the restore is committed,
// and is never repeated. Disks with copies are not put back: see storage.Volumes.RestoreOwn.

// Directories of a restore, in the VM's directory.
const (
	disksNew    = "disks.new"
	disksBefore = "disks.before"
)

// restoreDisks verifies a snapshot, and then replaces the VM's disks with copies from it. The old
// disks stay in disks.before until commitRestore.
func (v *vm) restoreDisks(ctx context.Context, d driver.Driver, a *logv1.Assignment, from *logv1.RestoreFrom, r *record) error {
	if err := storage.CheckUID(from.Uid); err != nil {
		return err
	}
	dir := v.h.snapshots.Dir(from.Uid)
	m, _, err := storage.ReadManifest(dir)
	if err != nil {
		return err
	}
	if from.Memory {
		if err := checkCompatible(m, d, r.Hypervisor, v.h.installed(r.Hypervisor).version, r.Machine); err != nil {
			return err
		}
	}
	if err := m.Verify(ctx, dir); err != nil {
		return err
	}
	for _, name := range r.Disks { // a missing disk would be recreated empty
		file := filepath.Join(storage.DisksDir, name+".raw")
		if !slices.ContainsFunc(m.Files, func(f storage.SavedFile) bool { return f.Name == file }) {
			return fmt.Errorf("the snapshot does not contain the disk %s of the VM", name)
		}
	}
	next := filepath.Join(v.paths.State, disksNew)
	if err := errors.Join(os.RemoveAll(next), os.MkdirAll(next, 0o700)); err != nil {
		return err
	}
	defer os.RemoveAll(next)
	if err := storage.CheckFreeSpace(next, hostfs.Usage(filepath.Join(dir, storage.DisksDir))); err != nil {
		return err
	}
	plain, err := v.h.images().restoreVolumes(ctx, v.paths.State, dir, a)
	if err != nil {
		return err
	}
	for _, name := range plain {
		if err := hostfs.CopyFile(ctx, filepath.Join(dir, storage.DisksDir, name+".raw"), filepath.Join(next, name+".raw")); err != nil {
			return err
		}
	}
	if err := v.linkOtherDisks(next); err != nil {
		return err
	}
	if err := durable.SyncTree(next); err != nil {
		return err
	}
	// From here until commitRestore, resolveRestore rolls the disks back, even after a crash.
	r.Restoring = from.Index
	if from.Memory {
		r.ResyncName, r.Token = a.GetName(), m.Token
	}
	if err := r.writeFile(v.paths.State); err != nil {
		return err
	}
	own := filepath.Join(v.paths.State, storage.DisksDir)
	if err := os.MkdirAll(own, 0o700); err != nil {
		return err
	}
	return errors.Join(durable.Rename(own, filepath.Join(v.paths.State, disksBefore)), durable.Rename(next, own))
}

// restoreVolumes gives the volumes that hold a VM's own disks the content of a snapshot, and returns the names of its other
// writable disks.
func (m images) restoreVolumes(ctx context.Context, state, snapshot string, a *logv1.Assignment) (plain []string, _ error) {
	store := m.store
	if a.GetRestore().GetClone() { // never starts from the sources of its disks
		store = nil
	}
	var own []*logv1.VolumeConfig
	for _, d := range a.GetSpec().GetBoot().GetDisks() {
		if i := slices.IndexFunc(a.Volumes, func(v *logv1.VolumeConfig) bool { return v.Own && v.Disk == d.Name }); i >= 0 {
			if err := m.volumes.CreateOwn(ctx, store, state, d, a.Volumes[i]); err != nil {
				return nil, err
			}
			own = append(own, a.Volumes[i])
		} else if !d.ReadOnly {
			plain = append(plain, d.Name)
		}
	}
	if len(own) == 0 {
		return plain, nil
	}
	return plain, m.volumes.RestoreOwn(ctx, filepath.Base(state), snapshot, own)
}

// linkOtherDisks hard-links the disks that a restore does not replace into next. An example is a
// disk that the current spec does not name.
func (v *vm) linkOtherDisks(next string) error {
	own := filepath.Join(v.paths.State, storage.DisksDir)
	entries, err := os.ReadDir(own)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	for _, e := range entries {
		if err := os.Link(filepath.Join(own, e.Name()), filepath.Join(next, e.Name())); err != nil && !errors.Is(err, os.ErrExist) {
			return err
		}
	}
	return nil
}

// resolveRestore puts the old disks back after an uncommitted restore, or deletes them after a
// committed one.
func (v *vm) resolveRestore() error {
	own, before := filepath.Join(v.paths.State, storage.DisksDir), filepath.Join(v.paths.State, disksBefore)
	if _, err := os.Lstat(before); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if v.rec != nil && v.rec.Restoring == 0 {
		return os.RemoveAll(before)
	}
	return errors.Join(os.RemoveAll(own), durable.Rename(before, own))
}

// commitRestore makes a pending restore permanent. The call must precede running the guest, whose
// writes must never be rolled back.
func (v *vm) commitRestore() error {
	if v.rec.Restoring == 0 {
		return nil
	}
	r := *v.rec
	r.Restored, r.Restoring = r.Restoring, 0
	r.forgetSizes(r.Disks...) // a disk may have grown since the snapshot
	if err := r.measureDisks(v.paths.State); err != nil {
		return err
	}
	if err := r.writeFile(v.paths.State); err != nil {
		return err
	}
	v.rec = &r
	if err := v.resolveRestore(); err != nil {
		v.h.cfg.Log.Warn("failed to put back the disks from before a restore", "vm", v.rec.Instance, "err", err)
	}
	return nil
}

// resumeFromSnapshot loads a snapshot's memory into a new instance, and resumes the guest unless it
// should be paused. If loading fails, the instance is killed and its disks are rolled back.
func (v *vm) resumeFromSnapshot(parent context.Context, a vmm.Action) error {
	ctx, cancel := v.withCancel(parent, &v.stopStart)
	defer cancel()
	s, ok := v.session.(driver.Saver)
	if !ok {
		return errors.New("the hypervisor can't take snapshots")
	}
	err := s.LoadMemory(ctx, v.h.snapshots.Dir(a.Restore.Uid))
	if err == nil && ctx.Err() != nil {
		err = vmm.ErrSuperseded
	}
	if err == nil {
		err = v.commitRestore()
	}
	if err != nil {
		v.killed = true
		err = fmt.Errorf("resume from the snapshot %s: %w", a.Restore.Name, err)
		if killErr := v.killInstance(context.WithoutCancel(ctx), a.Instance); killErr != nil {
			return errors.Join(err, killErr)
		}
		if rollbackErr := v.resolveRestore(); rollbackErr != nil {
			err = errors.Join(err, rollbackErr)
		} else if errors.Is(err, driver.ErrNoClock) && v.clockless != a.Restore.Uid {
			v.clockless = a.Restore.Uid // only the agent sets the clock then
			return v.startInstance(parent, a)
		}
		return v.failStart(driver.StartFailed, err)
	}
	if a.Assignment.GetPaused() {
		return nil
	}
	if err := v.withTimeout(ctx, v.session.Resume); err != nil {
		v.h.cfg.Log.Warn("failed to resume a restored VM; trying again", "vm", v.rec.Instance, "err", err)
	}
	return nil
}

// checkRestorable returns an error unless this host can restore the memory of a snapshot.
func (h *Host) checkRestorable(m *storage.Manifest) error {
	d, err := h.hypervisorDriver(m.Hypervisor)
	if err != nil {
		return err
	}
	var machines []string // the machine names that this host supports
	if r, ok := d.(driver.Restorer); ok {
		for _, t := range []blixardv1.Machine{blixardv1.Machine_MACHINE_MICROVM, blixardv1.Machine_MACHINE_Q35} {
			machines = append(machines, r.MachineName(&blixardv1.VMSpec{Machine: t}))
		}
	}
	return checkCompatible(m, d, m.Hypervisor, h.installed(m.Hypervisor).version, slices.Compact(machines)...)
}

// checkCompatible returns an error unless the driver can restore the snapshot's memory on one of the
// machines.
func checkCompatible(m *storage.Manifest, d driver.Driver, h blixardv1.Hypervisor, version string, machines ...string) error {
	if _, ok := d.(driver.Restorer); !ok || m.Hypervisor != h || m.Version != version || !slices.Contains(machines, m.Machine) {
		return fmt.Errorf("the snapshot was taken by %s on %s, and this host has %s on %s", m.Version, m.Machine, version, strings.Join(machines, " or "))
	}
	if d, usesTSC := d.(driver.TSCReporter); usesTSC && m.TSC != "" && !migrate.IsSimilarTSC(m.TSC, d.TSCFrequency()) {
		return fmt.Errorf("the guest uses the time stamp counter of its host, which has %s kHz there and %s kHz on this host: its clock would be wrong",
			strings.TrimPrefix(m.TSC, "tsc="), strings.TrimPrefix(d.TSCFrequency(), "tsc="))
	}
	return nil
}
