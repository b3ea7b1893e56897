package storage

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// OpenVolume is one volume of an instance, as its record keeps it.
type OpenVolume struct {
	Volume string `json:"volume"`
	// Disk is the name that the volume has in the VM.
	Disk   string `json:"disk"`
	Writes bool   `json:"writes,omitempty"`
	// Created is set once the volume has existed on this host.
	Created bool `json:"created,omitempty"`
	// Server is Disk.Server.
	Server string `json:"server,omitempty"`
	// Proxy is the name of a block server that exists only for backups, or "".
	Proxy string `json:"proxy,omitempty"`
}

// VolumesOf returns the volumes that an assignment opens.
func VolumesOf(assignment *logv1.Assignment) (list []OpenVolume) {
	for _, mount := range assignment.GetVolumes() {
		list = append(list, OpenVolume{Volume: mount.GetVolume().GetUid(), Disk: mount.Disk, Writes: !mount.ReadOnly})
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
	for _, volume := range list {
		if volume.Created {
			v.existed[volume.Volume] = true
		}
	}
}

// CheckNotLost returns ErrMissing or ErrShrunk if the only copy of a volume has lost data. The inventory then shows the loss.
func (v *Volumes) CheckNotLost(assigned *logv1.DesiredVolume) error {
	v.mu.Lock()
	defer v.mu.Unlock()

	desired := v.newestDesired(assigned)
	isOnlyCopy := desired.Replication == nil && !desired.Arriving
	if !isOnlyCopy || v.isNew(desired) {
		return nil
	}

	// Without a directory, the whole volume is missing.
	err := missingError(v.dirOf(desired.Uid))
	if v.Has(desired.Uid) {
		_, err = v.inspect(desired.Uid)
	}
	if err == nil { // inspect leaves the size to the block servers, until the label shows the end of the replication
		err = v.CheckSize(desired.Uid)
	}
	isLost := errors.Is(err, ErrMissing) || errors.Is(err, ErrShrunk)
	if !isLost {
		return nil // Acquire returns the other errors
	}

	v.reconcileAll(desired.Uid)
	v.publishIfChanged()
	return fmt.Errorf("%s: %w", describe(desired), err)
}

// Acquire creates or grows the volumes of a starting VM, marks them as open, and returns
// their disks in order. Two VMs can share a volume only if both open it read-only.
func (v *Volumes) Acquire(vm string, mounts []*logv1.VolumeConfig) ([]Disk, error) {
	return v.acquire(vm, mounts, false)
}

// AcquireIncoming is Acquire for the target of a live migration. Mirrors receive their streams until BeginReplicationSessions.
func (v *Volumes) AcquireIncoming(vm string, mounts []*logv1.VolumeConfig) ([]Disk, error) {
	return v.acquire(vm, mounts, true)
}

func (v *Volumes) acquire(vm string, mounts []*logv1.VolumeConfig, isIncoming bool) ([]Disk, error) {
	if len(mounts) == 0 {
		return nil, nil
	}
	v.mu.Lock()
	defer v.mu.Unlock()

	// A VM gets all its volumes, or none.
	disks, err := v.openVolumes(vm, mounts, isIncoming)
	if err != nil {
		v.releaseLocked(vm)
	}

	uids := uidsOf(mounts)
	v.reconcileServersOf(uids...)
	v.report(uids...)
	return disks, err
}

func (v *Volumes) openVolumes(vm string, mounts []*logv1.VolumeConfig, isIncoming bool) ([]Disk, error) {
	if err := v.checkIncomingSpace(mounts); err != nil {
		return nil, err
	}

	var disks []Disk
	for _, mount := range mounts {
		disk, err := v.openVolume(vm, mount, isIncoming)
		if err != nil {
			return nil, err
		}
		disks = append(disks, disk)
	}
	return disks, nil
}

func (v *Volumes) openVolume(vm string, mount *logv1.VolumeConfig, isIncoming bool) (Disk, error) {
	desired := v.newestDesired(mount.GetVolume())
	if err := v.checkMount(vm, mount, desired); err != nil {
		return Disk{}, err
	}
	if err := v.prepareToOpen(desired); err != nil {
		return Disk{}, err
	}
	v.markOpen(vm, OpenVolume{Volume: desired.Uid, Writes: !mount.ReadOnly})

	disk := Disk{
		Name:           mount.Disk,
		Path:           v.DiskPath(desired.Uid),
		ReadOnly:       mount.ReadOnly,
		BytesPerSecond: mount.Limit.GetBytesPerSecond(),
		OpsPerSecond:   mount.Limit.GetOpsPerSecond(),
	}
	if desired.Replication == nil {
		return disk, nil
	}

	if err := v.openCopy(vm, desired, isIncoming, &disk); err != nil {
		return Disk{}, fmt.Errorf("can't open the %s: %w", describe(desired), err)
	}
	return disk, nil
}

// checkMount returns why a VM can't open a desired volume now.
func (v *Volumes) checkMount(vm string, mount *logv1.VolumeConfig, desired *logv1.DesiredVolume) error {
	if err := CheckUID(desired.GetUid()); err != nil {
		return err
	}
	if desired.Owner == "" { // the name of an own disk is checked with its spec
		disk := &blixardv1.Disk{Name: mount.Disk, SizeBytes: desired.SizeMib * blixardv1.MiB}
		if err := CheckDisk(disk); err != nil {
			return err
		}
	}

	if why := v.busy[desired.Uid]; why != "" {
		return fmt.Errorf("can't open the %s: %s", describe(desired), why)
	}
	for _, other := range v.usersOf(desired.Uid) {
		areBothReaders := !v.open[desired.Uid][other] && mount.ReadOnly
		if other != vm && !areBothReaders {
			return fmt.Errorf("the VM %s still uses the %s", other, describe(desired))
		}
	}

	if err := v.checkMayOpen(desired.Uid, mount.ReadOnly); err != nil {
		return fmt.Errorf("can't open the %s: %w", describe(desired), err)
	}
	return nil
}

// prepareToOpen creates, labels and grows a desired volume, as far as its other users allow.
func (v *Volumes) prepareToOpen(desired *logv1.DesiredVolume) error {
	if desired.Arriving {
		if err := v.createIncoming(desired); err != nil {
			return fmt.Errorf("%s: %w", describe(desired), WrapDiskFull(err, ErrDiskFull))
		}
		return nil
	}

	if err := v.settleLabel(desired); err != nil {
		return fmt.Errorf("%s: %w", describe(desired), err)
	}

	// An open volume can't grow.
	if v.isOpen(desired.Uid) {
		sizeErr := v.checkRecordedSize(desired.Uid)
		claimErr := v.claim(desired)
		if err := errors.Join(sizeErr, claimErr); err != nil {
			return fmt.Errorf("%s: %w", describe(desired), err)
		}
		return nil
	}

	if err := v.ensure(desired); err != nil {
		return err
	}
	delete(v.failed, desired.Uid) // the file may just have returned
	return nil
}

// checkMayOpen returns ErrInUse if a process that this daemon has not started keeps a VM from opening a volume.
func (v *Volumes) checkMayOpen(uid string, isReadOnly bool) error {
	if isReadOnly { // other readers may have locked the disk
		return CheckDirUnlocked(v.sys, v.dirOf(uid))
	}

	isReplicated, err := v.isReplicated(uid)
	if err != nil {
		return err
	}
	if isReplicated { // the VM's block server waits for the lock of an earlier one
		return v.checkNoHypervisor(uid)
	}
	return v.checkUnused(uid)
}

// usersOf returns the VMs that have a volume open, sorted.
func (v *Volumes) usersOf(uid string) []string { return slices.Sorted(maps.Keys(v.open[uid])) }

// writersOf returns the VMs that have a volume open for writing.
func (v *Volumes) writersOf(uid string) []string {
	return slices.DeleteFunc(v.usersOf(uid), func(vm string) bool { return !v.open[uid][vm] })
}

// markOpen records that a VM has a volume open.
func (v *Volumes) markOpen(vm string, volume OpenVolume) {
	if v.open[volume.Volume] == nil {
		v.open[volume.Volume] = map[string]bool{}
	}
	v.open[volume.Volume][vm] = v.open[volume.Volume][vm] || volume.Writes
}

// Adopt records the open volumes of a VM that an earlier daemon started. If its guest may run, BeginReplicationSessions must follow.
func (v *Volumes) Adopt(vm string, list []OpenVolume) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, volume := range list {
		v.markOpen(vm, volume)
		if volume.Server != "" {
			v.guests[volume.Volume] = &guestServer{vm: vm, name: volume.Server}
		}
	}
}

// Release releases the volumes of a VM that has exited, and reports whether it had any. Reconciliation
// may be waiting for them, so ApplyPending should follow.
func (v *Volumes) Release(vm string) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	released := v.releaseLocked(vm)
	v.reconcileServersOf(released...)
	return len(released) > 0
}

func (v *Volumes) releaseLocked(vm string) (released []string) {
	for uid, users := range v.open { // any order: the result is sorted
		if _, isUser := users[vm]; isUser {
			released = append(released, uid)
		}
	}
	slices.Sort(released)

	for _, uid := range released {
		users := v.open[uid]
		v.pending[uid] = true
		if users[vm] {
			delete(v.guests, uid)
			delete(v.assigned, uid)
		}

		delete(users, vm)
		if len(users) == 0 {
			delete(v.open, uid)
			err := v.sys.Reclaim(v.DiskPath(uid))
			warnIfError(v.log, "failed to change the owner of an unused volume", err)
		}
	}
	return released
}
