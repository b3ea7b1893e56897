package storage

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// A copy of a replicated volume is a volume with a key. Only a block server writes to it:
//
//	a VM has it open for writing   its role    block server
//	and its guest may run here     any         the replication session of that guest
//	and its guest may not          mirror      a receiver, on the target or the old source of a live migration
//	without a session              any         none: the VM was started before the volume had copies
//	no                             mirror      a receiver
//	no                             writer      a session without a guest, while replica.NeedsSession

// guestServer is the block server under the shim of a VM.
type guestServer struct {
	vm, name string
	isActive bool // the guest may run here
}

// errOtherCopy means that the directory of a volume has another copy than the desired state names.
var errOtherCopy = errors.New("this host has another copy of the volume, which 'blixard disk list --orphaned' shows")

// BlockServers runs the block servers of a host. Production has a [blockserver.Supervisor], which describes the methods.
type BlockServers interface {
	Set(wants []blockserver.Want)
	Sweep()
	Supervises(volume string) bool
	Report(volume string, report *logv1.ReplicationReport) (message string)
	Stall(volume string) (logv1.FileFault, string)
	Failure(volume string) string
	AwaitClosed(guest string)
}

// UseServers sets the block servers that replicated volumes need. The call must precede all reconciliation and starts.
func (v *Volumes) UseServers(s BlockServers) { v.servers = s }

func isMirror(desired *logv1.DesiredVolume) bool {
	return desired.GetReplication() != nil && !desired.Replication.Writer
}

// hasExisted reports whether the file of a desired volume was seen since the daemon started.
func (v *Volumes) hasExisted(desired *logv1.DesiredVolume) bool {
	if isMirror(desired) && v.lastCopyID[desired.Uid] != desired.CopyId {
		return false // that file was another copy
	}
	return v.existed[desired.Uid]
}

// ensureCopy prepares an existing directory for a desired volume with replication. An open volume only gets its key.
func (v *Volumes) ensureCopy(desired *logv1.DesiredVolume) error {
	record, err := v.readRecord(desired.Uid)
	if err != nil {
		return err
	}
	if record.CopyID != desired.CopyId {
		return errOtherCopy
	}

	if err := v.checkRecordedSize(desired.Uid); err != nil {
		return err
	}
	if err := v.beginReplication(desired); err != nil {
		return err
	}
	if v.isInUse(desired.Uid) {
		return nil
	}
	return v.growCopy(desired)
}

// growCopy gives the file of a copy its desired size, unless the file has shrunk.
func (v *Volumes) growCopy(desired *logv1.DesiredVolume) error {
	err := v.checkCopy(desired)
	if errors.Is(err, replica.ErrShrunk) {
		// Growing would fill the lost end with zeros, and so hide the loss. This is not a failure to reconcile: the
		// host reports the fault, and the receiver of a mirror starts again with an empty label.
		return nil
	}

	mayGrow := err == nil || errors.Is(err, replica.ErrOutdated)
	if !mayGrow {
		return err
	}
	return v.grow(desired)
}

// checkCopy returns why the labelled file of a desired volume can't be believed, or can't be examined.
func (v *Volumes) checkCopy(desired *logv1.DesiredVolume) error {
	label, err := blockserver.ReadLabel(v.sys, v.dirOf(desired.Uid))
	if err != nil {
		return err
	}
	_, err = v.faultOf(desired.Uid, label, desired.Replication)
	return err
}

// checkNotOutdated returns replica.ErrOutdated if a file of a volume has gone back in time.
func (v *Volumes) checkNotOutdated(uid string, copyID uint64) error {
	label, err := v.readLabel(uid)
	if label == nil { // a damaged label must not prevent a backup
		return err
	}

	_, err = v.faultOf(uid, label, v.desiredForCopy(uid, copyID))
	if errors.Is(err, replica.ErrOutdated) || hostfs.IsUnknown(err) {
		return err
	}
	return nil
}

// faultOf returns the result of replica.Fault for the label that was just read from a copy. The desired state may be nil.
func (v *Volumes) faultOf(uid string, label *logv1.CopyLabel, desired *logv1.DesiredReplication) (logv1.FileFault, error) {
	info, err := v.sys.Lstat(v.DiskPath(uid))
	if err != nil {
		return logv1.FileFault_FILE_FAULT_UNSPECIFIED, err
	}

	fault, err := replica.Fault(label, desired, uint64(info.Size))
	switch fault {
	case logv1.FileFault_FILE_FAULT_SHRUNK:
		err = fmt.Errorf("%w: %s has %d of %d bytes", err, v.DiskPath(uid), info.Size, label.SizeBytes)
	case logv1.FileFault_FILE_FAULT_OUTDATED:
		// The receiver of a mirror that has shrunk erases its checkpoint.
		err = fmt.Errorf("%w: was %s truncated, or put back from a snapshot or a backup?", err, v.dirOf(uid))
	}
	return fault, err
}

// reconcileServersOf calls reconcileServers if one of some volumes is replicated, or has just been.
func (v *Volumes) reconcileServersOf(uids ...string) {
	if slices.ContainsFunc(uids, v.mayHaveServer) {
		v.reconcileServers()
	}
}

// mayHaveServer reports whether a volume is replicated according to its desired state, its guest or its directory.
func (v *Volumes) mayHaveServer(uid string) bool {
	return v.desired[uid].GetReplication() != nil || v.guests[uid] != nil || v.listed[uid].isReplicated
}

// reconcileServers tells the supervisor which block servers should run.
func (v *Volumes) reconcileServers() {
	if v.servers == nil {
		return
	}

	var wants []blockserver.Want
	desiredVolumes := v.desiredReplicated()
	for _, uid := range slices.Sorted(maps.Keys(desiredVolumes)) {
		desired := desiredVolumes[uid]
		record, err := v.readRecord(uid)
		if err != nil {
			continue
		}
		if record.CopyID != desired.CopyId {
			delete(desiredVolumes, uid) // the block server of a guest must not get this desired state either
			continue
		}
		if !v.isServable(record) {
			continue
		}

		want := v.newWant(uid, desired)
		want.IsIdle = !v.needsServer(desired)
		wants = append(wants, want)
	}

	for _, uid := range slices.Sorted(maps.Keys(v.guests)) {
		if guest := v.guests[uid]; guest.isActive {
			want := v.newWant(uid, desiredVolumes[uid])
			want.Guest = guest.name
			wants = append(wants, want)
		}
	}

	v.servers.Set(wants)
}

// desiredReplicated returns a new map with the newest desired state of each replicated volume, from the list or an assignment.
func (v *Volumes) desiredReplicated() map[string]*logv1.DesiredVolume {
	desiredVolumes := maps.Clone(v.assigned)
	for _, listed := range v.desired { // any order: the result is a map
		if listed.Replication != nil && CheckUID(listed.Uid) == nil {
			desiredVolumes[listed.Uid] = replica.NewerDesired(listed, desiredVolumes[listed.Uid])
		}
	}
	return desiredVolumes
}

// isServable reports whether a block server without a guest may open the file of a volume now.
func (v *Volumes) isServable(record volumeRecord) bool {
	uid := record.UID
	if v.busy[uid] != "" {
		return false
	}
	if isReplicated, _ := v.isReplicated(uid); !isReplicated { // the report of the volume has the error
		return false
	}

	// The first replication session would copy a shrunk file to the mirrors.
	return v.checkRecordedSize(uid) == nil
}

func (v *Volumes) newWant(uid string, desired *logv1.DesiredVolume) blockserver.Want {
	return blockserver.Want{Volume: uid, Dir: v.dirOf(uid), Saved: v.savedPath(uid), Desired: desired}
}

// needsServer reports whether a copy needs a receiver, or a replication session without a guest.
func (v *Volumes) needsServer(desired *logv1.DesiredVolume) bool {
	isWritten := len(v.writersOf(desired.Uid)) > 0
	if isMirror(desired) {
		guest := v.guests[desired.Uid]
		isMoving := guest != nil && !guest.isActive
		return !isWritten || isMoving
	}

	if isWritten || !replica.NeedsSession(desired.Replication) {
		return false
	}

	// A session on a file that can't be believed would end at once.
	return v.checkCopy(desired) == nil
}

// openCopy completes the disk of a VM for a replicated volume, and gives a writing guest a block server.
func (v *Volumes) openCopy(vm string, desired *logv1.DesiredVolume, isIncoming bool, disk *Disk) error {
	current, err := v.inspect(desired.Uid)
	if err != nil {
		return err
	}
	if current.CopyId != desired.CopyId {
		return errOtherCopy
	}
	if isMirror(desired) && !isIncoming {
		return errors.New("the copy on this host is not the writer")
	}
	if err := v.checkCopy(desired); err != nil {
		return err
	}

	// A reader needs no block server.
	if disk.ReadOnly {
		return nil
	}

	// After a failure of this disk, a session would drop the copies that the VM can move to.
	hasInSyncPeer := slices.ContainsFunc(desired.GetReplication().GetPeers(), (*logv1.CopyPeer).GetInSync)
	if hasInSyncPeer {
		if failure := v.servers.Failure(desired.Uid); failure != "" {
			return errors.New(failure)
		}
	}

	disk.Server = blockserver.NewGuestName(v.sys.Random())
	disk.Bytes = int64(current.SizeMib) << 20
	v.guests[desired.Uid] = &guestServer{vm: vm, name: disk.Server, isActive: !isIncoming}
	v.assigned[desired.Uid] = desired
	return nil
}

// BeginReplicationSessions gives the block servers of a VM their copies, because its guest may run here. mounts may be nil.
func (v *Volumes) BeginReplicationSessions(vm string, mounts []*logv1.VolumeConfig) {
	v.mu.Lock()
	defer v.mu.Unlock()

	for _, mount := range mounts {
		desired := mount.GetVolume()
		if v.guests[desired.GetUid()] != nil && desired.Replication != nil {
			v.assigned[desired.Uid] = replica.NewerDesired(desired, v.assigned[desired.Uid])
		}
	}

	guests := v.guestsOf(vm)
	for _, guest := range guests {
		guest.isActive = true
	}
	if len(guests) > 0 {
		v.reconcileServers()
	}
}

// CloseReplicationSessions ends the replication sessions of a VM whose guest was handed over. The wait for them is bounded.
func (v *Volumes) CloseReplicationSessions(vm string) {
	v.mu.Lock()
	guests := v.guestsOf(vm)
	for _, guest := range guests {
		guest.isActive = false
	}
	if len(guests) > 0 {
		v.reconcileServers()
	}
	v.mu.Unlock()

	for _, guest := range guests {
		v.servers.AwaitClosed(guest.name)
	}
}

// guestsOf returns the block servers under the shim of a VM.
func (v *Volumes) guestsOf(vm string) (guests []*guestServer) {
	for _, uid := range slices.Sorted(maps.Keys(v.guests)) {
		if guest := v.guests[uid]; guest.vm == vm {
			guests = append(guests, guest)
		}
	}
	return guests
}

// reportCopy adds the key of a replicated volume, its fault, and the state of its block server to a report with a label.
func (v *Volumes) reportCopy(report *logv1.VolumeReport, keys *blockserver.KeyCache) {
	key, err := keys.ReadPublicKey(v.sys, v.dirOf(report.Uid))
	if err != nil {
		keepFirstError(report, err)
	} else if report.Label != nil {
		report.Replication = &logv1.ReplicationReport{Key: key}
	}

	if v.servers != nil {
		v.reportServer(report)
	}

	if report.Replication == nil || report.Fault == logv1.FileFault_FILE_FAULT_SHRUNK {
		return
	}
	fault, err := v.faultOf(report.Uid, report.Label, v.desiredForCopy(report.Uid, report.CopyId))
	if fault != logv1.FileFault_FILE_FAULT_UNSPECIFIED {
		report.Fault = fault
		report.Error = err.Error()
	}
}

// reportServer adds the state of a volume's block server to a report.
func (v *Volumes) reportServer(report *logv1.VolumeReport) {
	if message := v.servers.Report(report.Uid, report.Replication); message != "" {
		report.Error = message
	}

	fault, message := v.servers.Stall(report.Uid)
	if message != "" && report.Fault == logv1.FileFault_FILE_FAULT_UNSPECIFIED {
		report.Fault = fault
		report.Error = message
	}
}

// desiredForCopy returns the listed desired state for one file of a volume, or nil.
func (v *Volumes) desiredForCopy(uid string, copyID uint64) *logv1.DesiredReplication {
	if desired := v.desired[uid]; desired != nil && desired.CopyId == copyID {
		return desired.Replication
	}
	return nil
}
