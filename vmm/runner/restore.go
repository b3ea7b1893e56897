package runner

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/runner/migrate"
	"github.com/blixard/blixard/vmm/storage"
)

// A start from a snapshot first reverts the VM's volumes (storage.Volumes.Revert). Just before the guest runs, the
// restore is committed, and is never repeated. If the instance ends earlier, the revert is undone.

// restoreDisks verifies a snapshot, and then gives the VM's volumes its content.
func (v *vm) restoreDisks(ctx context.Context, d driver.Driver, a *logv1.Assignment, from *logv1.RestoreFrom, r *record) error {
	if err := storage.CheckUID(from.Uid); err != nil {
		return err
	}
	dir := v.h.snapshots.Dir(from.Uid)
	m, _, err := storage.ReadManifest(dir)
	if err != nil {
		return err
	}
	if from.Memory && r.Nix == nil { // nixResumeCommand compares the machines of a runner
		if err := checkCompatible(m, d, r.Hypervisor, v.h.installed(r.Hypervisor).version, r.Machine); err != nil {
			return err
		}
	}
	if err := m.Verify(ctx, dir); err != nil {
		return err
	}

	if err := v.h.volumes.Revert(ctx, a, from, dir); err != nil {
		return err
	}

	r.Restoring = from.Index
	if from.Memory {
		r.ResyncName = a.GetName()
		r.Token = m.Token
	}
	return nil
}

// skipFinishedRestore makes a start an ordinary one if the volumes show that its restore was committed. The record of
// the VM lacks that after a crash in commitRestore, and in a new incarnation.
func (v *vm) skipFinishedRestore(a *vmm.Action, r *record) error {
	if a.Restore == nil {
		return nil
	}
	isDone, err := v.h.volumes.IsReverted(v.uid, a.Restore.Index, storage.VolumesOf(a.Assignment))
	if err != nil || !isDone {
		return err
	}

	r.Restored = a.Restore.Index
	a.Restore = nil
	return nil
}

// resolveRestore puts the earlier disks back after an uncommitted restore, or releases them after a committed one.
func (v *vm) resolveRestore() error { return v.h.volumes.SettleRevert(v.uid) }

// commitRestore makes a pending restore permanent. The call must precede running the guest, whose
// writes must never be rolled back.
func (v *vm) commitRestore() error {
	if v.rec.Restoring == 0 {
		return nil
	}
	if err := v.h.volumes.CommitRevert(v.uid, v.rec.Restoring, v.rec.Volumes); err != nil {
		return err
	}

	r := *v.rec
	r.Restored = r.Restoring
	r.Restoring = 0
	if err := r.writeFile(v.paths.State); err != nil {
		return err
	}
	v.rec = &r

	v.h.warnIfError("failed to release the disks from before a restore", v.resolveRestore())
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
	if image := v.replacedImage(); image != "" {
		err = fmt.Errorf("the runner has replaced %s, which the guest's memory depends on", image)
	}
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
		return v.failStart(vocab.StartFailed, err)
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
