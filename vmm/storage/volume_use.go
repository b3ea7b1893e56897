package storage

import (
	"errors"
	"fmt"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// OpenVolume is one volume of an instance, as its record keeps it.
type OpenVolume struct {
	Volume string `json:"volume"`
	// Disk is the name that the volume has in the VM.
	Disk   string `json:"disk"`
	Writes bool   `json:"writes,omitempty"`
	// Made is set once the volume has existed on this host.
	Made bool `json:"made,omitempty"`
	// Server is Disk.Server.
	Server string `json:"server,omitempty"`
}

// VolumesOf returns the volumes that an assignment opens.
func VolumesOf(a *logv1.Assignment) (list []OpenVolume) {
	for _, m := range a.GetVolumes() {
		list = append(list, OpenVolume{Volume: m.GetVolume().GetUid(), Disk: m.Disk, Writes: !m.ReadOnly})
	}
	return list
}

func uidsOf(mounts []*logv1.VolumeConfig) (uids []string) {
	for _, m := range mounts {
		uids = append(uids, m.GetVolume().GetUid())
	}
	return uids
}

// Remember takes the volumes from the record of an earlier daemon. They are not created again, even if that daemon
// has never reported them.
func (v *Volumes) Remember(list []OpenVolume) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, o := range list {
		if o.Made {
			v.existed[o.Volume] = true
		}
	}
}

// CheckNotLost returns ErrMissing or ErrShrunk if the only copy of a volume has lost data. The inventory then shows the loss.
func (v *Volumes) CheckNotLost(assigned *logv1.VolumeOrder) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	o := v.newestOrder(assigned)
	isOnlyCopy := o.Replication == nil && !o.Arriving
	if !isOnlyCopy || v.isNew(o) {
		return nil
	}

	err := missingError(v.dirOf(o.Uid))
	if v.Has(o.Uid) {
		_, err = v.inspect(o.Uid)
	}
	if !errors.Is(err, ErrMissing) && !errors.Is(err, ErrShrunk) {
		return nil // Acquire returns the other errors
	}

	v.applyOrders(o.Uid)
	v.publish(false)
	return fmt.Errorf("%s: %w", describe(o), err)
}

// Acquire creates or grows the volumes of a starting VM, marks them as open, and returns
// their disks in order. Two VMs can share a volume only if both open it read-only.
func (v *Volumes) Acquire(vm string, mounts []*logv1.VolumeConfig) ([]Disk, error) {
	return v.acquire(vm, mounts, false)
}

// AcquireIncoming is Acquire for the target of a live migration. Mirrors receive their streams until BeginSessions.
func (v *Volumes) AcquireIncoming(vm string, mounts []*logv1.VolumeConfig) ([]Disk, error) {
	return v.acquire(vm, mounts, true)
}

func (v *Volumes) acquire(vm string, mounts []*logv1.VolumeConfig, isIncoming bool) (list []Disk, err error) {
	if len(mounts) == 0 {
		return nil, nil
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	defer func() {
		if err != nil {
			v.releaseLocked(vm)
		}
		v.syncServersOf(uidsOf(mounts)...)
		v.report(uidsOf(mounts)...)
	}()

	if err := v.checkIncomingSpace(mounts); err != nil {
		return nil, err
	}
	for _, m := range mounts {
		d, err := v.openVolume(vm, m, isIncoming)
		if err != nil {
			return nil, err
		}
		list = append(list, d)
	}
	return list, nil
}

func (v *Volumes) openVolume(vm string, m *logv1.VolumeConfig, isIncoming bool) (Disk, error) {
	o := v.newestOrder(m.GetVolume())
	if err := v.checkMount(vm, m, o); err != nil {
		return Disk{}, err
	}
	if err := v.prepareToOpen(o); err != nil {
		return Disk{}, err
	}
	v.markOpen(vm, OpenVolume{Volume: o.Uid, Writes: !m.ReadOnly})

	d := Disk{
		Name: m.Disk, Path: v.DiskPath(o.Uid), ReadOnly: m.ReadOnly, Format: "raw",
		BytesPerSecond: m.Limit.GetBytesPerSecond(), OpsPerSecond: m.Limit.GetOpsPerSecond(),
	}
	if o.Format == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2 {
		d.Format = "qcow2"
	}
	if o.Replication == nil {
		return d, nil
	}

	if err := v.openCopy(vm, o, isIncoming, &d); err != nil {
		return Disk{}, fmt.Errorf("can't open the %s: %w", describe(o), err)
	}
	return d, nil
}

// checkMount returns why a VM can't open the volume of an order now.
func (v *Volumes) checkMount(vm string, m *logv1.VolumeConfig, o *logv1.VolumeOrder) error {
	if err := CheckUID(o.GetUid()); err != nil {
		return err
	}
	if o.Owner == "" { // the name of an own disk is checked with its spec
		if err := CheckDisk(&blixardv1.Disk{Name: m.Disk, SizeBytes: o.SizeMib * blixardv1.MiB}); err != nil {
			return err
		}
	}

	if why := v.busy[o.Uid]; why != "" {
		return fmt.Errorf("can't open the %s: %s", describe(o), why)
	}
	for other, writes := range v.open[o.Uid] {
		if other != vm && (writes || !m.ReadOnly) {
			return fmt.Errorf("the VM %s still uses the %s", other, describe(o))
		}
	}
	if err := v.checkMayOpen(o.Uid, m.ReadOnly); err != nil {
		return fmt.Errorf("can't open the %s: %w", describe(o), err)
	}
	return nil
}

// prepareToOpen creates, labels and grows the volume of an order, as far as its other users allow.
func (v *Volumes) prepareToOpen(o *logv1.VolumeOrder) error {
	var err error
	switch {
	case o.Arriving:
		err = WrapDiskFull(v.createIncoming(o), ErrDiskFull)
	case v.isOpen(o.Uid):
		err = errors.Join(v.checkRecordedSize(o.Uid), v.claim(o))
	default:
		if err := v.ensure(o); err != nil {
			return err
		}
		delete(v.failed, o.Uid) // the file may just have returned
	}
	if err != nil {
		return fmt.Errorf("%s: %w", describe(o), err)
	}
	return nil
}

// checkMayOpen returns ErrInUse if a process that this daemon has not started keeps a VM from opening a volume.
func (v *Volumes) checkMayOpen(uid string, isReadOnly bool) error {
	switch {
	case isReadOnly: // other readers may have locked the disk
		return CheckDirUnlocked(v.dirOf(uid))
	case blockserver.IsReplicated(v.dirOf(uid)): // the VM's block server waits for the lock of an earlier one
		return v.checkNoHypervisor(uid)
	}
	return v.checkUnused(uid)
}

// markOpen records that a VM has a volume open.
func (v *Volumes) markOpen(vm string, o OpenVolume) {
	if v.open[o.Volume] == nil {
		v.open[o.Volume] = map[string]bool{}
	}
	v.open[o.Volume][vm] = v.open[o.Volume][vm] || o.Writes
}

// Adopt records the open volumes of a VM that an earlier daemon started. If its guest may run, BeginSessions must follow.
func (v *Volumes) Adopt(vm string, list []OpenVolume) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, o := range list {
		v.markOpen(vm, o)
		if o.Server != "" {
			v.guests[o.Volume] = &guestServer{vm: vm, name: o.Server}
		}
	}
}

// Release releases the volumes of a VM that has exited, and reports whether it had any. Orders
// may be waiting for them, so ApplyPending should follow.
func (v *Volumes) Release(vm string) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	released := v.releaseLocked(vm)
	v.syncServersOf(released...)
	return len(released) > 0
}

func (v *Volumes) releaseLocked(vm string) (released []string) {
	for uid, users := range v.open {
		writes, isUser := users[vm]
		if !isUser {
			continue
		}
		released = append(released, uid)
		v.pending[uid] = true
		if writes {
			delete(v.guests, uid)
			delete(v.assigned, uid)
		}

		delete(users, vm)
		if len(users) == 0 {
			delete(v.open, uid)
			warnIfError(v.log, "failed to change the owner of an unused volume", hostfs.ReclaimFile(v.DiskPath(uid)))
		}
	}
	return released
}
