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
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage/artifact"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// A copy of a replicated volume is a volume with a label and a key. Only a block server writes to it:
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

// Refresh reports the inventory, if it has changed.
func (v *Volumes) Refresh() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.reportInventory(false)
}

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

func firstLabel(o *logv1.VolumeOrder) *logv1.CopyLabel {
	if isMirror(o) {
		return replica.NewLabel(o.Replication)
	}
	return &logv1.CopyLabel{}
}

// newerOrder returns the order with the higher version, or else a. Either may be nil.
func newerOrder(a, b *logv1.VolumeOrder) *logv1.VolumeOrder {
	x, y := a.GetReplication(), b.GetReplication()
	if y != nil && (x == nil || cmp.Or(cmp.Compare(x.Generation, y.Generation), cmp.Compare(x.Version, y.Version)) < 0) {
		return b
	}
	return a
}

// newestOrder returns an assignment's order for a volume, unless the host's list has a newer one.
func (v *Volumes) newestOrder(o *logv1.VolumeOrder) *logv1.VolumeOrder {
	if i := slices.IndexFunc(v.orders, func(listed *logv1.VolumeOrder) bool { return listed.Uid == o.GetUid() }); i >= 0 {
		return newerOrder(o, v.orders[i])
	}
	return o
}

// hasExisted reports whether the file of an order was seen since the daemon started.
func (v *Volumes) hasExisted(o *logv1.VolumeOrder) bool {
	return v.existed[o.Uid] && (!isMirror(o) || v.lastCopy[o.Uid] == o.Copy)
}

// ensureCopy prepares an existing directory for an order with replication. An open volume is only labelled.
func (v *Volumes) ensureCopy(o *logv1.VolumeOrder) error {
	r, err := v.readRecord(o.Uid)
	if err != nil {
		return err
	}
	if r.Copy != o.Copy {
		return errOtherCopy
	}
	// A label would record the size of a shrunk file as the right one.
	if err := v.checkRecordedSize(o.Uid); err != nil {
		return err
	}
	if err := errors.Join(v.finishConversion(r), blockserver.CreateLabel(v.dirOf(o.Uid), firstLabel(o))); err != nil {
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
	report, err := blockserver.ReadLabel(v.dirOf(o.Uid))
	if err != nil {
		return err
	}
	_, err = v.faultOf(o.Uid, report.Label, o.Replication)
	return err
}

// checkNotOutdated returns replica.ErrOutdated if a file of a volume has gone back in time.
func (v *Volumes) checkNotOutdated(uid string, copy uint64) error {
	report, err := blockserver.ReadLabel(v.dirOf(uid))
	if err != nil {
		return nil // a volume without copies has no label, and a damaged one must not prevent a backup
	}
	if _, err := v.faultOf(uid, report.Label, v.orderOfCopy(uid, copy)); errors.Is(err, replica.ErrOutdated) {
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

// syncServers tells the supervisor which block servers should run.
func (v *Volumes) syncServers() {
	if v.servers == nil {
		return
	}
	orders := maps.Clone(v.assigned)
	for _, o := range v.orders {
		if o.Replication != nil && CheckUID(o.Uid) == nil {
			orders[o.Uid] = newerOrder(o, orders[o.Uid])
		}
	}
	var wants []blockserver.Want
	for uid, o := range orders {
		r, err := v.readRecord(uid)
		if err == nil && r.Copy != o.Copy {
			delete(orders, uid)
			continue
		}
		isUsable := err == nil && v.isRaw(r) && v.busy[uid] == "" && blockserver.HasLabel(v.dirOf(uid))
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

// openCopy completes the disk of a VM for a volume that has a label, and gives a writing guest a block server.
func (v *Volumes) openCopy(vm string, o *logv1.VolumeOrder, isIncoming bool, d *Disk) error {
	current, err := v.inspect(o.Uid)
	if err != nil {
		return err
	}
	isQcow2 := current.Format == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2
	hasOther := slices.ContainsFunc(o.GetReplication().GetPeers(), func(p *logv1.CopyPeer) bool { return p.InSync })
	if o.Replication != nil && current.Copy != o.Copy {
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
	case o.Replication == nil:
		return errors.New("the volume has copies, and the cluster has not sent their list")
	case isQcow2:
		return errors.New("the volume is being converted to raw")
	case hasOther && v.servers.Failure(o.Uid) != "": // a session would drop the copies that the VM can move to
		return errors.New(v.servers.Failure(o.Uid))
	}
	d.Server, d.Bytes = blockserver.NewGuestName(), int64(current.SizeMib)<<20
	v.guests[o.Uid], v.assigned[o.Uid] = &guestServer{vm, d.Server, !isIncoming}, o
	return nil
}

// BeginSessions gives the block servers of a VM their copies, because its guest may run here. mounts may be nil.
func (v *Volumes) BeginSessions(vm string, mounts []*logv1.VolumeConfig) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, m := range mounts {
		if o := m.GetVolume(); v.guests[o.GetUid()] != nil && o.Replication != nil {
			v.assigned[o.Uid] = newerOrder(o, v.assigned[o.Uid])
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
			g.isActive, names = isActive, append(names, g.name)
		}
	}
	if len(names) > 0 {
		v.syncServers()
	}
	return names
}

// reportCopy adds the label of a volume, and the state of its block server, to a report.
func (v *Volumes) reportCopy(r *logv1.VolumeReport) {
	if !blockserver.HasLabel(v.dirOf(r.Uid)) {
		return
	}
	var err error
	if r.Replication, err = blockserver.ReadLabel(v.dirOf(r.Uid)); err != nil {
		r.Error = cmp.Or(r.Error, err.Error())
	}
	if v.servers != nil {
		r.Error = cmp.Or(v.servers.Report(r.Uid, r.Replication), r.Error)
		fault, message := v.servers.Stall(r.Uid)
		if message != "" && r.Fault == logv1.FileFault_FILE_FAULT_UNSPECIFIED {
			r.Fault = fault
			r.Error = message
		}
	}
	if r.Replication == nil {
		return
	}

	fault, err := v.faultOf(r.Uid, r.Replication.Label, v.orderOfCopy(r.Uid, r.Copy))
	if fault != logv1.FileFault_FILE_FAULT_UNSPECIFIED {
		r.Fault = fault
		r.Error = err.Error()
	}
	r.Replication.Label = replica.ForReport(r.Replication.Label)
}

// orderOfCopy returns the listed order for one file of a volume, or nil.
func (v *Volumes) orderOfCopy(uid string, copy uint64) *logv1.ReplicationOrder {
	for _, o := range v.orders {
		if o.Uid == uid && o.Copy == copy {
			return o.Replication
		}
	}
	return nil
}

// Has reports whether this host has a directory for a volume.
func (v *Volumes) Has(uid string) bool { return CheckUID(uid) == nil && v.exists(uid) }

// CreateOwn creates the volume that holds the disk d of the VM with the directory state, unless it has existed. The
// volume takes over the disk's file if m.From names it. Otherwise it has the disk's source, or is blank.
func (v *Volumes) CreateOwn(ctx context.Context, store *artifact.Store, state string, d *blixardv1.Disk, m *logv1.VolumeConfig) error {
	file := DiskPath(state, d.Name)
	return v.createOwn(m, file, func(path string, mib uint64) error {
		if m.From != nil && hostfs.Exists(file) {
			if err := errors.Join(os.Link(file, path), hostfs.ReclaimFile(path)); err != nil {
				return err
			}
		}
		d = proto.CloneOf(d)
		d.SizeBytes = mib * blixardv1.MiB
		return createDiskAt(ctx, store, path, d) // only grows the linked file
	})
}

// CreateFromFile is CreateOwn for a disk whose content is always a file: the one at file, or one that source creates
// elsewhere. source is called only for a new volume, and returns the path.
func (v *Volumes) CreateFromFile(m *logv1.VolumeConfig, file string, source func() (string, error)) error {
	return v.createOwn(m, file, func(path string, mib uint64) error {
		from, err := source()
		if err != nil {
			return err
		}
		if err := os.Link(from, path); err != nil {
			return err
		}
		st, err := os.Lstat(path)
		if err != nil {
			return err
		}
		if has := uint64(st.Size()+1<<20-1) >> 20; has > mib { // the other copies would lack the rest
			return fmt.Errorf("the file of the volume %s has %d MiB, and the flake or the spec has %d: correct the volume's size", m.Disk, has, mib)
		}
		if err := growDisk(path, st, int64(mib)<<20); err != nil {
			return err
		}
		return errors.Join(hostfs.ReclaimFile(path), durable.SyncFile(path))
	})
}

// createOwn installs the volume that write creates at a path, unless it has existed. If the volume is a link to file, that name is removed.
func (v *Volumes) createOwn(m *logv1.VolumeConfig, file string, write func(path string, mib uint64) error) error {
	if err := CheckUID(m.GetVolume().GetUid()); err != nil {
		return err
	}
	v.mu.Lock()
	o := v.newestOrder(m.Volume)
	isNew := !v.exists(o.Uid) && !o.Made && !v.hasExisted(o) && !isMirror(o) && v.busy[o.Uid] == ""
	if isNew {
		v.busy[o.Uid] = "the volume is being created"
		defer v.unreserve(o.Uid)
	}
	v.mu.Unlock()
	if isNew {
		if err := v.install(o, func(path string) error { return write(path, o.SizeMib) }); err != nil {
			return err
		}
	}
	// The old name goes last, possibly in a later start.
	old, _ := os.Lstat(file)
	if now, _ := os.Lstat(v.DiskPath(o.Uid)); !os.SameFile(old, now) {
		return nil
	}
	return errors.Join(os.Remove(file), durable.SyncDir(filepath.Dir(file)))
}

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
	v.busy[r.UID], v.conversions[r.UID] = "the volume is being converted to raw", done
	go func() {
		defer close(done)
		err := v.convert(r)
		v.mu.Lock()
		defer v.mu.Unlock()
		r.Format = logv1.VolumeFormat_VOLUME_FORMAT_RAW
		r.Bytes = 0 // applyOrders records the size of the new file, which may be smaller
		if err == nil {
			err = vmdir.WriteJSON(v.dirOf(r.UID), volumeFile, r)
		}
		if err != nil {
			v.conversionErrors[r.UID] = WrapDiskFull(fmt.Errorf("convert the volume to raw: %w", err), ErrDiskFull)
		}
		delete(v.busy, r.UID)
		delete(v.conversions, r.UID)
		v.applyOrders()
		v.reportInventory(false)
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

// AwaitConversions converts the volumes of a starting VM to raw, if their orders require that. Acquire reports a failure.
func (v *Volumes) AwaitConversions(ctx context.Context, mounts []*logv1.VolumeConfig) error {
	for _, m := range mounts {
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
