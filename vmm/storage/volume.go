package storage

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage/qcow2"
)

// Volumes manages the volumes of this host. Each is a directory:
//
//	STATE/volumes/<uid>/volume.json   metadata
//	STATE/volumes/<uid>/disk          data
//	STATE/volumes/<uid>.new/          an incomplete volume
//
// A volume is created and removed atomically, by a rename. Only an explicit order removes it. A
// volume without any order is reported and kept.
//
// A volume from a live migration is marked as arriving before its first byte is written. A marked
// volume cannot be read or used for a start. The mark is durably cleared before the guest runs here,
// or when the cluster confirms the migration. The source keeps its copy until this host reports that
// the mark is gone.
//
// A VM has its volumes open from before its start until its last process ends. A writer has
// exclusive access, regardless of orders. After the cluster is restored from a backup, an old VM may
// still be stopping while a new one starts.
type Volumes struct {
	Root, Trash string
	observe     func(*logv1.VolumeInventory)
	warn        func(what string, err error)

	Mu           sync.Mutex
	revision     uint64 // revision of orders
	orders       []*logv1.VolumeOrder
	open         map[string]map[string]bool // by volume and VM; true if the VM writes
	made         map[string]bool            // volumes that have existed since the daemon started
	Busy         map[string]string          // by volume: why it is reserved
	failed       map[string]string          // by volume: the last error
	lastReported *logv1.VolumeInventory
}

// OpenVolume is one volume of an instance, as its record keeps it.
type OpenVolume struct {
	Volume string `json:"volume"`
	Writes bool   `json:"writes,omitempty"`
}

const (
	volumeFile  = "volume.json"
	volumeDisk  = "disk"
	NewVolume   = ".new"
	VolumeRetry = 30 * time.Second // interval at which failed orders are retried
)

// volumeRecord is volume.json, which describes a volume even without a cluster.
type volumeRecord struct {
	Version int                `json:"version"`
	Uid     string             `json:"uid"`
	Name    string             `json:"name"`
	Format  logv1.VolumeFormat `json:"format"`
	// Copy is the migration that brought the volume here. Arriving marks an unconfirmed copy: see
	// volumes.
	Copy     uint64 `json:"copy,omitempty"`
	Arriving bool   `json:"arriving,omitempty"`
}

func NewVolumes(state, trash string, observe func(*logv1.VolumeInventory), warn func(string, error)) *Volumes {
	return &Volumes{
		Root: filepath.Join(state, "volumes"), Trash: trash, observe: observe, warn: warn,
		open: map[string]map[string]bool{}, Busy: map[string]string{}, made: map[string]bool{}, failed: map[string]string{},
	}
}

// RecoverDir removes incomplete volumes, and returns the inventory.
func (s *Volumes) RecoverDir() (*logv1.VolumeInventory, error) {
	if err := os.MkdirAll(s.Root, 0o700); err != nil {
		return nil, err
	}
	half, err := filepath.Glob(filepath.Join(s.Root, "*"+NewVolume))
	if err != nil {
		return nil, err
	}
	for _, dir := range half {
		if err := os.RemoveAll(dir); err != nil {
			return nil, fmt.Errorf("remove an incomplete volume: %w", err)
		}
	}
	s.Mu.Lock()
	defer s.Mu.Unlock()
	return s.ListVolumes()
}

func (s *Volumes) DirOf(uid string) string  { return filepath.Join(s.Root, uid) }
func (s *Volumes) DiskOf(uid string) string { return filepath.Join(s.Root, uid, volumeDisk) }

// SetOrders applies a list of orders unless it is outdated, and reports the inventory.
func (s *Volumes) SetOrders(orders []*logv1.VolumeOrder, revision uint64) {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	if revision < s.revision {
		return
	}
	s.orders, s.revision = orders, revision
	s.applyOrders()
	s.reportInventory(true)
}

// RetryOrders applies the current orders again, and reports any change.
func (s *Volumes) RetryOrders() {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	s.applyOrders()
	s.reportInventory(false)
}

func (s *Volumes) applyOrders() {
	clear(s.failed)
	for _, o := range s.orders {
		err := CheckUID(o.GetUid())
		if err == nil && !o.Remove && !o.Arriving && s.HasVolume(o.Uid) {
			err = s.MarkArrived(o.Uid, o.Copy)
		}
		switch {
		case err != nil:
		case o.Remove:
			err = s.removeVolume(o)
		case o.Arriving: // the VM's Receive creates the volume
		case s.isOpen(o.Uid) || s.Busy[o.Uid] != "": // a volume in use grows later
		case o.Written && !o.Made && !s.HasVolume(o.Uid): // an upload creates the volume
		default:
			err = s.ensureVolume(o)
		}
		if err != nil {
			s.failed[o.Uid] = err.Error()
			s.warn("a volume can't be used", err)
		}
	}
}

func (s *Volumes) isOpen(uid string) bool { return len(s.open[uid]) > 0 }

func (s *Volumes) HasVolume(uid string) bool {
	_, err := os.Lstat(s.DirOf(uid))
	return err == nil
}

// ensureVolume creates or grows a volume. A volume that existed before and is missing is an error.
func (s *Volumes) ensureVolume(o *logv1.VolumeOrder) (err error) {
	defer func() {
		if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) || errors.Is(err, unix.EFBIG) {
			err = fmt.Errorf("%w: volume %s: %w", ErrDiskFull, o.Name, err)
		} else if err != nil {
			err = fmt.Errorf("volume %s: %w", o.Name, err)
		}
	}()
	switch {
	case s.HasVolume(o.Uid):
		if err := s.MarkArrived(o.Uid, o.Copy); err != nil {
			return err
		}
		return s.growVolume(o)
	case o.Made || s.made[o.Uid]:
		return fmt.Errorf("its directory %s is missing on this host; Blixard does not create it again, because an empty disk would hide the loss", s.DirOf(o.Uid))
	case o.Written:
		return errors.New("its data have not arrived yet")
	}
	size := int64(o.SizeMib) << 20
	if err := s.CheckSpace(size); err != nil {
		return err
	}
	return s.createVolume(o, blankWriter(o))
}

// blankWriter returns a function that initializes the file of an empty volume.
func blankWriter(o *logv1.VolumeOrder) func(*os.File) error {
	size := int64(o.SizeMib) << 20
	return func(f *os.File) error {
		if o.Format == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2 {
			return qcow2.MakeQcow2(f, size)
		}
		return f.Truncate(size)
	}
}

// CheckSpace returns an error unless bytes are free. Files are sparse, so the space is not reserved.
func (s *Volumes) CheckSpace(bytes int64) error {
	var st unix.Statfs_t
	if err := unix.Statfs(s.Root, &st); err != nil {
		return err
	}
	if free := int64(st.Bavail) * st.Bsize; bytes > free {
		return fmt.Errorf("it needs %d MiB, and %d MiB are free: %w", bytes>>20, free>>20, unix.ENOSPC)
	}
	return nil
}

// createVolume atomically creates a volume whose file is written by fill.
func (s *Volumes) createVolume(o *logv1.VolumeOrder, fill func(*os.File) error) error {
	return s.installVolume(o, func(path string) error {
		f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return err
		}
		if err = fill(f); err == nil {
			err = f.Sync()
		}
		return errors.Join(err, f.Close())
	})
}

// installVolume atomically creates a volume from the file that make puts at a path.
func (s *Volumes) installVolume(o *logv1.VolumeOrder, make func(path string) error) error {
	tmp := s.DirOf(o.Uid) + NewVolume
	if err := os.RemoveAll(tmp); err != nil {
		return err
	}
	if err := os.Mkdir(tmp, 0o700); err != nil {
		return err
	}
	defer os.RemoveAll(tmp)
	if err := make(filepath.Join(tmp, volumeDisk)); err != nil {
		return err
	}
	if err := vmdir.WriteJSON(tmp, volumeFile, volumeRecord{1, o.Uid, o.Name, o.Format, o.Copy, o.Arriving}); err != nil {
		return err
	}
	if err := os.Rename(tmp, s.DirOf(o.Uid)); err != nil {
		return err
	}
	return SyncDir(s.Root)
}

// growVolume grows an unused volume to the ordered size.
func (s *Volumes) growVolume(o *logv1.VolumeOrder) error {
	is, err := s.inspectVolume(o.Uid)
	if err != nil {
		return err
	}
	if is.Format != max(o.Format, logv1.VolumeFormat_VOLUME_FORMAT_RAW) {
		return fmt.Errorf("it should have the format %v, and %s has %v", o.Format, s.DirOf(o.Uid), is.Format)
	}
	if is.SizeMib >= o.SizeMib {
		return nil
	}
	size := int64(o.SizeMib) << 20
	if err := s.CheckSpace(size - int64(is.SizeMib)<<20); err != nil {
		return err
	}
	f, err := os.OpenFile(s.DiskOf(o.Uid), os.O_RDWR|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := checkUnlocked(f); err != nil {
		return err
	}
	if is.Format == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2 {
		err = qcow2.GrowQcow2(f, size)
	} else {
		err = f.Truncate(size)
	}
	return errors.Join(err, f.Sync())
}

// checkUnlocked returns an error if another process has a lock on f. QEMU and cloud-hypervisor lock
// every disk.
func checkUnlocked(f *os.File) error {
	l := unix.Flock_t{Type: unix.F_WRLCK}
	if err := unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &l); err != nil {
		return err
	}
	if l.Type != unix.F_UNLCK {
		return errors.New("another process has it open")
	}
	return nil
}

// removeVolume deletes a volume, unless it is in use.
func (s *Volumes) removeVolume(o *logv1.VolumeOrder) error {
	why := s.Busy[o.Uid]
	if !s.HasVolume(o.Uid) && why == "" {
		return nil
	}
	// An order is stale if it names another copy, or an arriving copy that has since arrived. If the
	// record is unreadable, the uid alone decides, except for an arriving copy.
	if r, err := s.readRecord(o.Uid); err == nil && (r.Copy != o.Copy || o.Arriving && !r.Arriving) || err != nil && o.Arriving {
		return nil
	}
	for vm := range s.open[o.Uid] {
		why = "VM " + vm + " has it open"
	}
	if f, err := os.OpenFile(s.DiskOf(o.Uid), os.O_RDWR|unix.O_NOFOLLOW, 0); err == nil {
		if err := checkUnlocked(f); err != nil && why == "" {
			why = err.Error()
		}
		f.Close()
	}
	if why != "" {
		return fmt.Errorf("can't remove the volume %s: %s", o.Name, why)
	}
	delete(s.made, o.Uid)
	trash := filepath.Join(s.Trash, fmt.Sprintf("volume.%s.%d", o.Uid, time.Now().UnixNano()))
	if err := errors.Join(os.Rename(s.DirOf(o.Uid), trash), SyncDir(s.Root)); err != nil {
		return err
	}
	if err := os.RemoveAll(trash); err != nil {
		s.warn("failed to delete the file of a removed volume; trying again at the next start of the daemon", err)
	}
	return nil
}

// readRecord reads volume.json.
func (s *Volumes) readRecord(uid string) (r volumeRecord, err error) {
	b, err := vmdir.ReadFile(filepath.Join(s.DirOf(uid), volumeFile), 64<<10)
	if err != nil {
		return r, err
	}
	if err := json.Unmarshal(b, &r); err != nil || r.Uid != uid {
		return r, fmt.Errorf("%s in %s does not describe this volume: %w", volumeFile, s.DirOf(uid), cmp.Or(err, errors.New("it has another uid")))
	}
	return r, nil
}

// inspectVolume returns the metadata and size of a local volume.
func (s *Volumes) inspectVolume(uid string) (*logv1.VolumeReport, error) {
	r, err := s.readRecord(uid)
	if err != nil {
		return nil, err
	}
	out := &logv1.VolumeReport{Uid: uid, Name: strings.ToValidUTF8(r.Name, "?"), Format: r.Format, Copy: r.Copy, Arriving: r.Arriving}
	f, err := os.OpenFile(s.DiskOf(uid), os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return out, err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return out, err
	}
	if !st.Mode().IsRegular() {
		return out, fmt.Errorf("%s is not a regular file", s.DiskOf(uid))
	}
	size := st.Size()
	if r.Format == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2 {
		if size, err = qcow2.Qcow2Size(f); err != nil {
			return out, err
		}
	}
	out.SizeMib = uint64(size) >> 20
	return out, nil
}

// ListVolumes returns all local volumes, and those that could not be created. A volume that was
// listed once is never created again.
func (s *Volumes) ListVolumes() (*logv1.VolumeInventory, error) {
	entries, err := os.ReadDir(s.Root)
	if err != nil {
		return nil, err
	}
	inv := &logv1.VolumeInventory{Revision: s.revision}
	here := map[string]bool{}
	for _, e := range entries {
		uid := e.Name()
		if !e.IsDir() || CheckUID(uid) != nil || strings.HasSuffix(uid, NewVolume) {
			continue
		}
		here[uid] = true
		r, err := s.inspectVolume(uid)
		if r == nil {
			r = &logv1.VolumeReport{Uid: uid}
		}
		s.made[uid] = !r.Arriving
		if r.Error = s.failed[uid]; r.Error == "" && err != nil {
			r.Error = err.Error()
		}
		r.Error = strings.ToValidUTF8(r.Error, "?")
		inv.Volumes = append(inv.Volumes, r)
	}
	for _, o := range s.orders {
		if why := s.failed[o.Uid]; why != "" && !here[o.Uid] {
			inv.Volumes = append(inv.Volumes, &logv1.VolumeReport{Uid: o.Uid, Name: o.Name, Format: o.Format, Absent: true, Error: strings.ToValidUTF8(why, "?")})
		}
	}
	slices.SortFunc(inv.Volumes, func(a, b *logv1.VolumeReport) int { return strings.Compare(a.Uid, b.Uid) })
	return inv, nil
}

// reportInventory reports the inventory if it has changed, or if always is set.
func (s *Volumes) reportInventory(always bool) {
	inv, err := s.ListVolumes()
	if err != nil {
		s.warn("failed to list the volumes", err)
		return
	}
	if always || !proto.Equal(inv, s.lastReported) {
		s.lastReported = inv
		s.observe(inv)
	}
}

// AcquireVolumes creates or grows the volumes of a starting VM, marks them as open, and returns
// their disks in order. Two VMs can share a volume only if both open it read-only.
func (s *Volumes) AcquireVolumes(vm string, mounts []*logv1.VolumeConfig) (list []Disk, err error) {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	defer func() {
		if err != nil {
			s.releaseLocked(vm)
		}
		s.reportInventory(false)
	}()
	if err := s.checkIncomingSpace(mounts); err != nil {
		return nil, err
	}
	for _, m := range mounts {
		o := m.GetVolume()
		if err := CheckUID(o.GetUid()); err != nil {
			return nil, err
		}
		if err := CheckDisk(&logv1.Disk{Name: m.Disk, SizeMib: o.SizeMib}); err != nil {
			return nil, err
		}
		if why := s.Busy[o.Uid]; why != "" {
			return nil, fmt.Errorf("can't open the volume %s: %s", o.Name, why)
		}
		for other, writes := range s.open[o.Uid] {
			if other != vm && (writes || !m.ReadOnly) {
				return nil, fmt.Errorf("the VM %[2]s still uses the volume %[1]s", o.Name, other)
			}
		}
		if o.Arriving {
			if err := s.createIncoming(o); err != nil {
				return nil, fmt.Errorf("volume %s: %w", o.Name, WrapDiskFull(err, ErrDiskFull))
			}
		} else if !s.isOpen(o.Uid) {
			if err := s.ensureVolume(o); err != nil {
				return nil, err
			}
		}
		s.markOpen(vm, OpenVolume{o.Uid, !m.ReadOnly})
		format := "raw"
		if o.Format == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2 {
			format = "qcow2"
		}
		list = append(list, Disk{Name: m.Disk, Path: s.DiskOf(o.Uid), ReadOnly: m.ReadOnly, Format: format, BytesPerSecond: m.Limit.GetBytesPerSecond(), OpsPerSecond: m.Limit.GetOpsPerSecond()})
	}
	return list, nil
}

// markOpen records that a VM has a volume open.
func (s *Volumes) markOpen(vm string, o OpenVolume) {
	if s.open[o.Volume] == nil {
		s.open[o.Volume] = map[string]bool{}
	}
	s.open[o.Volume][vm] = s.open[o.Volume][vm] || o.Writes
}

// AdoptVolumes records the open volumes of a VM that an earlier daemon started.
func (s *Volumes) AdoptVolumes(vm string, list []OpenVolume) {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	for _, o := range list {
		s.markOpen(vm, o)
	}
}

// ReleaseVolumes releases the volumes of a VM that has exited, and reports whether it had any. Orders
// may be waiting for them.
func (s *Volumes) ReleaseVolumes(vm string) bool {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	return s.releaseLocked(vm)
}

func (s *Volumes) releaseLocked(vm string) (some bool) {
	for uid, by := range s.open {
		if _, has := by[vm]; !has {
			continue
		}
		some = true
		if delete(by, vm); len(by) == 0 {
			delete(s.open, uid)
			if err := ReclaimFile(s.DiskOf(uid)); err != nil {
				s.warn("failed to change the owner of an unused volume", err)
			}
		}
	}
	return some
}

// VolumesOf returns the volumes that an assignment opens.
func VolumesOf(a *logv1.Assignment) (list []OpenVolume) {
	for _, m := range a.GetVolumes() {
		list = append(list, OpenVolume{m.GetVolume().GetUid(), !m.ReadOnly})
	}
	return list
}
