package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// A copy of a replicated volume is a volume with a key. Only a block server writes to it:
//
//	a VM has it open for writing   the order   block server
//	and its guest may run here     any         the session of that guest
//	and its guest may not          mirror      a receiver, on the target or the old source of a live migration
//	without a session              any         none: the VM was started before the volume had copies
//	no                             mirror      a receiver
//	no                             writer      a session without a guest, while replica.NeedsSession

// guestServer is the block server under the shim of a VM.
type guestServer struct {
	vm, name string
	isActive bool // the guest may run here
}

// errOtherCopy means that the directory of a volume has another copy than the order names.
var errOtherCopy = errors.New("this host has another copy of the volume, which 'blixard disk list --orphaned' shows")

// UseServers sets the supervisor that replicated volumes need. The call must precede all orders and starts.
func (v *Volumes) UseServers(s *blockserver.Supervisor) { v.servers = s }

// Close cancels the conversions, and waits for them.
func (v *Volumes) Close() {
	v.mu.Lock()
	v.cancel()
	running := slices.Collect(maps.Values(v.conversions))
	v.mu.Unlock()
	for _, done := range running {
		<-done
	}
}

func isMirror(o *logv1.VolumeOrder) bool { return o.GetReplication() != nil && !o.Replication.Writer }

// newestOrder returns an assignment's order for a volume, unless the host's list has a newer one.
func (v *Volumes) newestOrder(o *logv1.VolumeOrder) *logv1.VolumeOrder {
	return replica.NewerOrder(o, v.orders[o.GetUid()])
}

// hasExisted reports whether the file of an order was seen since the daemon started.
func (v *Volumes) hasExisted(o *logv1.VolumeOrder) bool {
	return v.existed[o.Uid] && (!isMirror(o) || v.lastCopy[o.Uid] == o.Copy)
}

// ensureCopy prepares an existing directory for an order with replication. An open volume only gets its key.
func (v *Volumes) ensureCopy(o *logv1.VolumeOrder) error {
	r, err := v.readRecord(o.Uid)
	if err != nil {
		return err
	}
	if r.Copy != o.Copy {
		return errOtherCopy
	}
	// A conversion would hide the loss.
	if err := v.checkRecordedSize(o.Uid); err != nil {
		return err
	}
	if err := errors.Join(v.finishConversion(r), v.beginReplication(o)); err != nil {
		return err
	}
	switch {
	case v.isOpen(o.Uid) || v.busy[o.Uid] != "":
		return nil
	case r.Format == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2 && o.Format != r.Format:
		return v.startConversion(r)
	}

	// Zeros would hide the loss of a file that has shrunk. The report has that fault, and the receiver of a mirror
	// starts again with an empty label.
	switch err := v.checkCopy(o); {
	case errors.Is(err, replica.ErrShrunk):
		return nil
	case err != nil && !errors.Is(err, replica.ErrOutdated):
		return err
	}
	return v.grow(o)
}

// checkCopy returns why the labelled file of an order can't be believed, or can't be examined.
func (v *Volumes) checkCopy(o *logv1.VolumeOrder) error {
	label, err := blockserver.ReadLabel(v.dirOf(o.Uid))
	if err != nil {
		return err
	}
	_, err = v.faultOf(o.Uid, label, o.Replication)
	return err
}

// checkNotOutdated returns replica.ErrOutdated if a file of a volume has gone back in time.
func (v *Volumes) checkNotOutdated(uid string, copy uint64) error {
	label, err := blockserver.ReadLabel(v.dirOf(uid))
	if err != nil {
		return nil // a damaged label must not prevent a backup
	}
	if _, err := v.faultOf(uid, label, v.orderOfCopy(uid, copy)); errors.Is(err, replica.ErrOutdated) {
		return err
	}
	return nil
}

// faultOf returns the result of replica.Fault for the label that was just read from a copy. The order may be nil.
func (v *Volumes) faultOf(uid string, label *logv1.CopyLabel, o *logv1.ReplicationOrder) (logv1.FileFault, error) {
	info, err := os.Lstat(v.DiskPath(uid))
	if err != nil {
		return logv1.FileFault_FILE_FAULT_UNSPECIFIED, err
	}

	fault, err := replica.Fault(label, o, uint64(info.Size()))
	switch fault {
	case logv1.FileFault_FILE_FAULT_SHRUNK:
		err = fmt.Errorf("%w: %s has %d of %d bytes", err, v.DiskPath(uid), info.Size(), label.SizeBytes)
	case logv1.FileFault_FILE_FAULT_OUTDATED:
		err = fmt.Errorf("%w: was %s put back from a snapshot or a backup?", err, v.dirOf(uid))
	}
	return fault, err
}

// syncServersOf calls syncServers if one of some volumes is replicated, or has just been.
func (v *Volumes) syncServersOf(uids ...string) {
	if slices.ContainsFunc(uids, v.mayHaveServer) {
		v.syncServers()
	}
}

func (v *Volumes) mayHaveServer(uid string) bool {
	return v.orders[uid].GetReplication() != nil || v.guests[uid] != nil || v.listed[uid].isReplicated
}

// syncServers tells the supervisor which block servers should run.
func (v *Volumes) syncServers() {
	if v.servers == nil {
		return
	}
	orders := maps.Clone(v.assigned)
	for _, o := range v.orders {
		if o.Replication != nil && CheckUID(o.Uid) == nil {
			orders[o.Uid] = replica.NewerOrder(o, orders[o.Uid])
		}
	}
	var wants []blockserver.Want
	for uid, o := range orders {
		r, err := v.readRecord(uid)
		if err == nil && r.Copy != o.Copy {
			delete(orders, uid)
			continue
		}
		isUsable := err == nil && v.isRaw(r) && v.busy[uid] == "" && blockserver.IsReplicated(v.dirOf(uid))
		if isUsable && v.checkRecordedSize(uid) == nil { // the first session would copy a shrunk file
			wants = append(wants, blockserver.Want{Volume: uid, Dir: v.dirOf(uid), Saved: v.savedPath(uid), Order: o, IsIdle: !v.needsServer(o)})
		}
	}
	for uid, g := range v.guests {
		if g.isActive {
			wants = append(wants, blockserver.Want{Volume: uid, Dir: v.dirOf(uid), Saved: v.savedPath(uid), Order: orders[uid], Guest: g.name})
		}
	}
	v.servers.Set(wants)
}

// needsServer reports whether a copy needs a receiver, or a session without a guest.
func (v *Volumes) needsServer(o *logv1.VolumeOrder) bool {
	isWritten := slices.Contains(slices.Collect(maps.Values(v.open[o.Uid])), true)
	if isMirror(o) {
		guest := v.guests[o.Uid]
		isMoving := guest != nil && !guest.isActive
		return !isWritten || isMoving
	}
	// A session on a file that can't be believed would end at once.
	return !isWritten && replica.NeedsSession(o.Replication) && v.checkCopy(o) == nil
}

// openCopy completes the disk of a VM for a replicated volume, and gives a writing guest a block server.
func (v *Volumes) openCopy(vm string, o *logv1.VolumeOrder, isIncoming bool, d *Disk) error {
	current, err := v.inspect(o.Uid)
	if err != nil {
		return err
	}
	isQcow2 := current.Format == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2
	hasOther := slices.ContainsFunc(o.GetReplication().GetPeers(), func(p *logv1.CopyPeer) bool { return p.InSync })
	if current.Copy != o.Copy {
		return errOtherCopy
	}
	if isMirror(o) && !isIncoming {
		return errors.New("the copy on this host is not the writer")
	}
	if err := v.checkCopy(o); err != nil {
		return err
	}

	switch {
	case d.ReadOnly:
		d.Format = map[bool]string{true: "qcow2", false: "raw"}[isQcow2]
		return nil
	case isQcow2:
		return errors.New("the volume is being converted to raw")
	case hasOther && v.servers.Failure(o.Uid) != "": // a session would drop the copies that the VM can move to
		return errors.New(v.servers.Failure(o.Uid))
	}
	d.Server = blockserver.NewGuestName()
	d.Bytes = int64(current.SizeMib) << 20
	v.guests[o.Uid] = &guestServer{vm, d.Server, !isIncoming}
	v.assigned[o.Uid] = o
	return nil
}

// BeginSessions gives the block servers of a VM their copies, because its guest may run here. mounts may be nil.
func (v *Volumes) BeginSessions(vm string, mounts []*logv1.VolumeConfig) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, m := range mounts {
		if o := m.GetVolume(); v.guests[o.GetUid()] != nil && o.Replication != nil {
			v.assigned[o.Uid] = replica.NewerOrder(o, v.assigned[o.Uid])
		}
	}
	v.setActive(vm, true)
}

// CloseSessions ends the sessions of a VM whose guest was handed over. The wait for them is bounded.
func (v *Volumes) CloseSessions(vm string) {
	v.mu.Lock()
	names := v.setActive(vm, false)
	v.mu.Unlock()
	for _, name := range names {
		v.servers.AwaitClosed(name)
	}
}

func (v *Volumes) setActive(vm string, isActive bool) (names []string) {
	for _, g := range v.guests {
		if g.vm == vm {
			g.isActive = isActive
			names = append(names, g.name)
		}
	}
	if len(names) > 0 {
		v.syncServers()
	}
	return names
}

// reportCopy adds the key of a replicated volume, its fault, and the state of its block server to a report with a label.
func (v *Volumes) reportCopy(r *logv1.VolumeReport) {
	key, err := blockserver.ReadPublicKey(v.dirOf(r.Uid))
	if err != nil {
		r.Error = cmp.Or(r.Error, err.Error())
	} else if r.Label != nil {
		r.Replication = &logv1.ReplicationReport{Key: key}
	}

	if v.servers != nil {
		r.Error = cmp.Or(v.servers.Report(r.Uid, r.Replication), r.Error)
		fault, message := v.servers.Stall(r.Uid)
		if message != "" && r.Fault == logv1.FileFault_FILE_FAULT_UNSPECIFIED {
			r.Fault = fault
			r.Error = message
		}
	}
	if r.Replication == nil || r.Fault == logv1.FileFault_FILE_FAULT_SHRUNK {
		return
	}

	fault, err := v.faultOf(r.Uid, r.Label, v.orderOfCopy(r.Uid, r.Copy))
	if fault != logv1.FileFault_FILE_FAULT_UNSPECIFIED {
		r.Fault = fault
		r.Error = err.Error()
	}
}

// orderOfCopy returns the listed order for one file of a volume, or nil.
func (v *Volumes) orderOfCopy(uid string, copy uint64) *logv1.ReplicationOrder {
	if o := v.orders[uid]; o != nil && o.Copy == copy {
		return o.Replication
	}
	return nil
}

// Has reports whether this host has a directory for a volume.
func (v *Volumes) Has(uid string) bool { return CheckUID(uid) == nil && v.exists(uid) }

// convertedDisk is the complete raw file of a conversion. The file replaces the disk once the record has the format RAW.
const convertedDisk = "disk.raw"

// startConversion converts an unused qcow2 volume to raw in the background, or returns why the last attempt has failed.
func (v *Volumes) startConversion(r volumeRecord) error {
	if err := cmp.Or(v.ctx.Err(), v.conversionErrors[r.UID]); err != nil {
		return err
	}
	if err := v.checkNoHypervisor(r.UID); err != nil {
		return err
	}
	done := make(chan struct{})
	v.busy[r.UID] = "the volume is being converted to raw"
	v.conversions[r.UID] = done
	go func() {
		defer close(done)
		err := v.convert(r)
		v.mu.Lock()
		defer v.mu.Unlock()
		r.Format = logv1.VolumeFormat_VOLUME_FORMAT_RAW
		if err == nil {
			err = v.storeSize(r.UID, 0) // the new file may be smaller, and its size is recorded below
		}
		if err == nil {
			err = vmdir.WriteJSON(v.dirOf(r.UID), volumeFile, r)
		}
		if err != nil {
			v.conversionErrors[r.UID] = WrapDiskFull(fmt.Errorf("convert the volume to raw: %w", err), ErrDiskFull)
		}
		delete(v.busy, r.UID)
		delete(v.conversions, r.UID)
		v.applyOrders(r.UID)
		v.publish(false)
	}()
	return nil
}

func (v *Volumes) convert(r volumeRecord) error {
	current, err := v.inspect(r.UID)
	if err != nil {
		return err
	}
	from, err := os.OpenFile(v.DiskPath(r.UID), os.O_RDONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer from.Close()
	to, err := durable.Create(filepath.Join(v.dirOf(r.UID), convertedDisk), 0o600)
	if err != nil {
		return err
	}
	defer to.Close()
	size := int64(current.SizeMib) << 20
	// Without the check, each retry would fill the disk under other guests.
	if isImage, err := unpackImage(v.ctx, from, to.File, size, v.checkSpace); err != nil || !isImage {
		return cmp.Or(err, fmt.Errorf("%s is not a qcow2 image", from.Name()))
	}
	if err := to.Truncate(size); err != nil {
		return err
	}
	return to.Commit()
}

// isRaw reports whether a volume's file is raw. After a conversion, the record changes before the file.
func (v *Volumes) isRaw(r volumeRecord) bool {
	return r.Format != logv1.VolumeFormat_VOLUME_FORMAT_QCOW2 && !hostfs.Exists(filepath.Join(v.dirOf(r.UID), convertedDisk))
}

// finishConversion does the last step of a conversion, also after a crash.
func (v *Volumes) finishConversion(r volumeRecord) error {
	converted := filepath.Join(v.dirOf(r.UID), convertedDisk)
	if r.Format == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2 || !hostfs.Exists(converted) {
		return nil
	}
	return durable.Rename(converted, v.DiskPath(r.UID))
}

// AwaitConversions converts the volumes of a starting VM to raw, or to one copy, if their orders require that.
// Acquire reports a failure.
func (v *Volumes) AwaitConversions(ctx context.Context, mounts []*logv1.VolumeConfig) error {
	for _, m := range mounts {
		v.awaitEndOfReplication(ctx, m.GetVolume())

		v.mu.Lock()
		o := v.newestOrder(m.GetVolume())
		if o.GetReplication() != nil && v.Has(o.Uid) {
			_ = v.ensureCopy(o) // Acquire repeats the call
		}
		done := v.conversions[o.GetUid()]
		v.mu.Unlock()
		if done == nil {
			continue
		}
		select {
		case <-done:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
