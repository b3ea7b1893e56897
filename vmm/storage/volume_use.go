package storage

import (
	"fmt"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// OpenVolume is one volume of an instance, as its record keeps it.
type OpenVolume struct {
	Volume string `json:"volume"`
	Writes bool   `json:"writes,omitempty"`
	// Own is the name of the VM's own disk that the volume holds, or "".
	Own string `json:"own,omitempty"`
	// Server is Disk.Server.
	Server string `json:"server,omitempty"`
	// Disk is the name of the disk that Server serves.
	Disk string `json:"disk,omitempty"`
}

// VolumesOf returns the volumes that an assignment opens.
func VolumesOf(a *logv1.Assignment) (list []OpenVolume) {
	for _, m := range a.GetVolumes() {
		list = append(list, OpenVolume{Volume: m.GetVolume().GetUid(), Writes: !m.ReadOnly})
		if m.Own {
			list[len(list)-1].Own = m.Disk
		}
	}
	return list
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
	v.mu.Lock()
	defer v.mu.Unlock()
	defer func() {
		if err != nil {
			v.releaseLocked(vm)
		}
		v.syncServers()
		v.reportInventory(false)
	}()
	if err := v.checkIncomingSpace(mounts); err != nil {
		return nil, err
	}
	for _, m := range mounts {
		o := v.newestOrder(m.GetVolume())
		if err := CheckUID(o.GetUid()); err != nil {
			return nil, err
		}
		name := m.Disk
		if m.Own && CheckUID(name) == nil { // the file of a NixOS volume
			name = "own"
		}
		if err := CheckDisk(&blixardv1.Disk{Name: name, SizeBytes: o.SizeMib * blixardv1.MiB}); err != nil {
			return nil, err
		}
		if why := v.busy[o.Uid]; why != "" {
			return nil, fmt.Errorf("can't open the volume %s: %s", o.Name, why)
		}
		for other, writes := range v.open[o.Uid] {
			if other != vm && (writes || !m.ReadOnly) {
				return nil, fmt.Errorf("the VM %[2]s still uses the volume %[1]s", o.Name, other)
			}
		}
		if err := v.checkMayOpen(o.Uid, m.ReadOnly); err != nil {
			return nil, fmt.Errorf("can't open the volume %s: %w", o.Name, err)
		}
		if o.Arriving {
			if err := v.createIncoming(o); err != nil {
				return nil, fmt.Errorf("volume %s: %w", o.Name, WrapDiskFull(err, ErrDiskFull))
			}
		} else if !v.isOpen(o.Uid) {
			if err := v.ensure(o); err != nil {
				return nil, err
			}
		} else if err := v.checkRecordedSize(o.Uid); err != nil {
			return nil, fmt.Errorf("volume %s: %w", o.Name, err)
		}
		v.markOpen(vm, OpenVolume{Volume: o.Uid, Writes: !m.ReadOnly})
		format := "raw"
		if o.Format == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2 {
			format = "qcow2"
		}
		d := Disk{
			Name: m.Disk, Path: v.DiskPath(o.Uid), ReadOnly: m.ReadOnly, Format: format,
			BytesPerSecond: m.Limit.GetBytesPerSecond(), OpsPerSecond: m.Limit.GetOpsPerSecond(),
		}
		if o.Replication != nil || blockserver.HasLabel(v.dirOf(o.Uid)) {
			if err := v.openCopy(vm, o, isIncoming, &d); err != nil {
				return nil, fmt.Errorf("can't open the volume %s: %w", o.Name, err)
			}
		}
		list = append(list, d)
	}
	return list, nil
}

// checkMayOpen returns ErrInUse if a process that this daemon has not started keeps a VM from opening a volume.
func (v *Volumes) checkMayOpen(uid string, isReadOnly bool) error {
	switch {
	case isReadOnly: // other readers may have locked the disk
		return CheckDirUnlocked(v.dirOf(uid))
	case blockserver.HasLabel(v.dirOf(uid)): // the VM's block server waits for the lock of an earlier one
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
		if v.markOpen(vm, o); o.Server != "" {
			v.guests[o.Volume] = &guestServer{vm: vm, name: o.Server}
		}
	}
}

// Release releases the volumes of a VM that has exited, and reports whether it had any. Orders
// may be waiting for them.
func (v *Volumes) Release(vm string) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	released := v.releaseLocked(vm)
	if released {
		v.syncServers()
	}
	return released
}

func (v *Volumes) releaseLocked(vm string) (released bool) {
	for uid, by := range v.open {
		if _, has := by[vm]; !has {
			continue
		}
		if released = true; by[vm] {
			delete(v.guests, uid)
			delete(v.assigned, uid)
		}
		if delete(by, vm); len(by) == 0 {
			delete(v.open, uid)
			if err := hostfs.ReclaimFile(v.DiskPath(uid)); err != nil {
				v.log.Warn("failed to change the owner of an unused volume", "err", err)
			}
		}
	}
	return released
}
