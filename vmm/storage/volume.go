package storage

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/qcow2"
)

// Volumes manages the volumes of this host. Each is a directory:
//
//	STATE/volumes/<uid>/volume.json   metadata
//	STATE/volumes/<uid>/disk          data
//	STATE/volumes/<uid>/lock          see lock.go
//	STATE/volumes/<uid>/label, key    of a replicated volume: see copies.go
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
	root, trash string
	observe     func(*logv1.VolumeInventory)
	log         *slog.Logger
	servers     *blockserver.Supervisor
	orphans     *Orphans        // set by NewOrphans
	ctx         context.Context // ends with Close
	cancel      context.CancelFunc

	mu           sync.Mutex
	revision     uint64 // revision of orders
	confirmed    bool   // see ConfirmOrders
	orders       []*logv1.VolumeOrder
	open         map[string]map[string]bool // by volume and VM; true if the VM writes
	existed      map[string]bool            // volumes that have existed since the daemon started
	busy         map[string]string          // by volume: why it is reserved
	failed       map[string]string          // by volume: the last error
	lastReported *logv1.VolumeInventory

	// These maps are by volume, and concern replicated volumes.
	lastCopy         map[string]uint64             // the copy that existed refers to
	guests           map[string]*guestServer       // of the VM that writes the volume
	assigned         map[string]*logv1.VolumeOrder // from the assignment of that VM
	conversions      map[string]chan struct{}      // closed at the end
	conversionErrors map[string]error              // until RetryOrders
}

const (
	volumeFile = "volume.json"
	volumeDisk = blockserver.DiskFile
)

// RetryInterval is how often [Volumes.RetryOrders] should be called.
const RetryInterval = 30 * time.Second

// volumeRecord is volume.json, which describes a volume even without a cluster.
type volumeRecord struct {
	Version int                `json:"version"`
	UID     string             `json:"uid"`
	Name    string             `json:"name"`
	Format  logv1.VolumeFormat `json:"format"`
	// Copy is the migration that brought the volume here. Arriving marks an unconfirmed copy: see
	// Volumes.
	Copy     uint64 `json:"copy,omitempty"`
	Arriving bool   `json:"arriving,omitempty"`
	// Bytes is the size that the file has durably had, or 0: see size.go.
	Bytes int64 `json:"bytes,omitempty"`
}

// NewVolumes returns the volumes below the directory state. observe gets each new inventory.
func NewVolumes(state, trash string, log *slog.Logger, observe func(*logv1.VolumeInventory)) *Volumes {
	ctx, cancel := context.WithCancel(context.Background())
	return &Volumes{
		root: filepath.Join(state, "volumes"), trash: trash, observe: observe, log: log, ctx: ctx, cancel: cancel,
		open: map[string]map[string]bool{}, busy: map[string]string{}, existed: map[string]bool{}, failed: map[string]string{},
		lastCopy: map[string]uint64{}, guests: map[string]*guestServer{}, assigned: map[string]*logv1.VolumeOrder{},
		conversions: map[string]chan struct{}{}, conversionErrors: map[string]error{},
	}
}

// Recover creates the directory of volumes, and removes the incomplete ones of an earlier daemon.
func (v *Volumes) Recover() error {
	incomplete, err := filepath.Glob(filepath.Join(v.root, "*"+tempSuffix))
	for _, dir := range incomplete {
		if errors.Is(CheckDirUnlocked(dir), ErrInUse) { // an upload can outlast a rejoin, and removes its own files
			continue
		}
		err = errors.Join(err, os.RemoveAll(dir))
	}
	converted, _ := filepath.Glob(filepath.Join(v.root, "*", convertedDisk))
	for _, path := range converted {
		if r, unreadable := v.readRecord(filepath.Base(filepath.Dir(path))); unreadable == nil {
			err = errors.Join(err, v.finishConversion(r))
		}
	}
	return errors.Join(err, v.recoverReplacements(), durable.MkdirAll(v.root, 0o700))
}

// Inventory returns all local volumes, and those that could not be created.
func (v *Volumes) Inventory() (*logv1.VolumeInventory, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.list()
}

func (v *Volumes) dirOf(uid string) string { return filepath.Join(v.root, uid) }

// DiskPath returns the path of a volume's disk image.
func (v *Volumes) DiskPath(uid string) string { return filepath.Join(v.root, uid, volumeDisk) }

// SetOrders applies a list of orders unless it is outdated, and reports the inventory.
func (v *Volumes) SetOrders(orders []*logv1.VolumeOrder, revision uint64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if revision < v.revision {
		return
	}
	isFirst := v.revision == 0
	v.orders, v.revision = orders, revision
	v.syncServers() // a guest may be waiting for a Drop, and a removal may be slow
	if v.applyOrders(); isFirst && v.servers != nil {
		v.servers.Sweep()
	}
	v.reportInventory(true)
}

// RetryOrders applies the current orders again, and reports any change.
func (v *Volumes) RetryOrders() {
	v.mu.Lock()
	defer v.mu.Unlock()
	clear(v.conversionErrors)
	v.applyOrders()
	v.reportInventory(false)
}

func (v *Volumes) applyOrders() {
	clear(v.failed)
	for _, o := range v.orders {
		err := CheckUID(o.GetUid())
		if err == nil && !o.Remove && !o.Arriving && v.exists(o.Uid) {
			err = v.markArrived(o.Uid, o.Copy)
		}
		switch {
		case err != nil:
		case o.Remove:
			err = v.remove(o)
		case o.Arriving: // the VM's Receive creates the volume
		case o.Replication != nil && v.exists(o.Uid):
			err = v.ensure(o)
		case v.isOpen(o.Uid) || v.busy[o.Uid] != "": // a volume in use grows later
		case o.Written && !o.Made && !v.exists(o.Uid) && !isMirror(o): // an upload or a start creates the volume
		default:
			err = v.ensure(o)
		}
		if err != nil && !errors.Is(err, errOtherCopy) { // the report shows the id of that copy
			v.failed[o.Uid] = err.Error()
			v.log.Warn("a volume can't be used", "err", err)
		}
	}
	v.syncServers()
}

func (v *Volumes) isOpen(uid string) bool { return len(v.open[uid]) > 0 }

func (v *Volumes) exists(uid string) bool {
	_, err := os.Lstat(v.dirOf(uid))
	return err == nil
}

// ensure creates or grows a volume. A volume that existed before and is missing is an error.
func (v *Volumes) ensure(o *logv1.VolumeOrder) (err error) {
	defer func() {
		if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) || errors.Is(err, unix.EFBIG) {
			err = fmt.Errorf("%w: volume %s: %w", ErrDiskFull, o.Name, err)
		} else if err != nil {
			err = fmt.Errorf("volume %s: %w", o.Name, err)
		}
	}()
	switch {
	case v.exists(o.Uid):
		if err := v.markArrived(o.Uid, o.Copy); err != nil {
			return err
		}
		if o.Replication != nil {
			return v.ensureCopy(o)
		}
		return v.grow(o)
	case o.Made || v.hasExisted(o):
		return fmt.Errorf("the directory %s is missing on this host; Blixard does not create it again, because an empty disk would hide the loss",
			v.dirOf(o.Uid))
	case o.Written && !isMirror(o):
		return errors.New("the data have not arrived yet")
	}
	size := int64(o.SizeMib) << 20
	if err := v.checkSpace(reservedBytes(o, size)); err != nil {
		return err
	}
	return v.create(o, blankWriter(o))
}

// blankWriter returns a function that initializes the file of an empty volume.
func blankWriter(o *logv1.VolumeOrder) func(*os.File) error {
	size := int64(o.SizeMib) << 20
	return func(f *os.File) error {
		if o.Format == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2 {
			return qcow2.Create(f, size)
		}
		return f.Truncate(size)
	}
}

// reservedBytes returns how much of some bytes of a volume the cluster has reserved.
func reservedBytes(o *logv1.VolumeOrder, bytes int64) int64 {
	return bytes * 1000 / int64(max(o.OvercommitMilli, 1000))
}

// checkSpace returns an error unless bytes are free. Files are sparse, so the space is not reserved.
func (v *Volumes) checkSpace(bytes int64) error {
	var st unix.Statfs_t
	if err := unix.Statfs(v.root, &st); err != nil {
		return err
	}
	if free := int64(st.Bavail) * st.Bsize; bytes > free {
		return fmt.Errorf("the volume needs %d MiB, and %d MiB are free: %w", bytes>>20, free>>20, unix.ENOSPC)
	}
	return nil
}

// create atomically creates a volume whose file is written by fill.
func (v *Volumes) create(o *logv1.VolumeOrder, fill func(*os.File) error) error {
	return v.install(o, func(path string) error {
		f, err := durable.Create(path, 0o600)
		if err != nil {
			return err
		}
		defer f.Close()
		if err := fill(f.File); err != nil {
			return err
		}
		return f.Commit()
	})
}

// install atomically creates a volume from the file that write puts at a path.
func (v *Volumes) install(o *logv1.VolumeOrder, write func(path string) error) error {
	tmp := v.dirOf(o.Uid) + tempSuffix
	if err := CheckDirUnlocked(tmp); errors.Is(err, ErrInUse) {
		return err
	}
	if err := os.RemoveAll(tmp); err != nil {
		return err
	}
	if err := os.Mkdir(tmp, 0o700); err != nil {
		return err
	}

	lock, err := vmdir.Lock(tmp)
	if err != nil {
		return errors.Join(err, os.Remove(tmp))
	}
	defer vmdir.Unlock(lock)
	defer os.RemoveAll(tmp)

	if err := write(filepath.Join(tmp, volumeDisk)); err != nil {
		return err
	}
	if o.Replication != nil {
		if err := blockserver.CreateLabel(tmp, firstLabel(o)); err != nil {
			return err
		}
	}

	record := volumeRecord{Version: 1, UID: o.Uid, Name: o.Name, Format: o.Format, Copy: o.Copy, Arriving: o.Arriving}
	if !isMirror(o) {
		size, err := SizeToRecord(filepath.Join(tmp, volumeDisk), 0)
		if err != nil {
			return err
		}
		record.Bytes = size
	}
	if err := vmdir.WriteJSON(tmp, volumeFile, record); err != nil {
		return err
	}
	return durable.Rename(tmp, v.dirOf(o.Uid))
}

// grow grows an unused volume to the ordered size, and records the size of its file. A shrunk file is an error.
func (v *Volumes) grow(o *logv1.VolumeOrder) error {
	current, err := v.inspect(o.Uid)
	if err != nil {
		return err
	}
	if current.Format != max(o.Format, logv1.VolumeFormat_VOLUME_FORMAT_RAW) {
		return fmt.Errorf("the volume should have the format %v, and %s has %v", o.Format, v.dirOf(o.Uid), current.Format)
	}
	if current.SizeMib >= o.SizeMib {
		return v.recordSize(o)
	}
	size := int64(o.SizeMib) << 20
	if err := v.checkSpace(reservedBytes(o, size-int64(current.SizeMib)<<20)); err != nil {
		return err
	}
	f, err := os.OpenFile(v.DiskPath(o.Uid), os.O_RDWR|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := v.checkUnused(o.Uid); err != nil {
		return err
	}
	if current.Format == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2 {
		err = qcow2.Grow(f, size)
	} else {
		err = f.Truncate(size)
	}
	if err := errors.Join(err, f.Sync()); err != nil {
		return err
	}
	return v.recordSize(o)
}

// remove deletes a volume, unless it is in use.
func (v *Volumes) remove(o *logv1.VolumeOrder) error {
	why := v.busy[o.Uid]
	if !v.exists(o.Uid) && why == "" {
		return nil
	}
	// An order is stale if it names another copy, or an arriving copy that has since arrived. If the
	// record is unreadable, the uid alone decides, except for an arriving copy.
	if r, err := v.readRecord(o.Uid); err == nil && (r.Copy != o.Copy || o.Arriving && !r.Arriving) || err != nil && o.Arriving {
		return nil
	}
	for vm := range v.open[o.Uid] {
		why = "VM " + vm + " has it open"
	}
	if err := v.checkUnused(o.Uid); errors.Is(err, ErrInUse) && why == "" {
		why = err.Error()
	}
	if why != "" {
		return fmt.Errorf("can't remove the volume %s: %s", o.Name, why)
	}
	if err := v.keepIfShrunk(o.Uid); err != nil {
		return fmt.Errorf("can't remove the volume %s: %w", o.Name, err)
	}
	delete(v.existed, o.Uid)
	trash := filepath.Join(v.trash, fmt.Sprintf("volume.%s.%d", o.Uid, time.Now().UnixNano()))
	if err := durable.Rename(v.dirOf(o.Uid), trash); err != nil {
		return err
	}
	v.removeEmptySaved(o.Uid)
	go func() { // a large file takes long, and the proposals of block servers need the lock
		if err := os.RemoveAll(trash); err != nil {
			v.log.Warn("failed to delete the file of a removed volume; trying again at the next start of the daemon", "err", err)
		}
	}()
	return nil
}

// readRecord reads volume.json.
func (v *Volumes) readRecord(uid string) (r volumeRecord, err error) {
	b, err := vmdir.ReadFile(filepath.Join(v.dirOf(uid), volumeFile), 64<<10)
	if err != nil {
		return r, err
	}
	if err := json.Unmarshal(b, &r); err != nil || r.UID != uid {
		return r, fmt.Errorf("%s in %s does not describe this volume: %w", volumeFile, v.dirOf(uid), cmp.Or(err, errors.New("the uid differs")))
	}
	return r, nil
}

// inspect returns the metadata and size of a local volume.
func (v *Volumes) inspect(uid string) (*logv1.VolumeReport, error) {
	r, err := v.readRecord(uid)
	if err != nil {
		return nil, err
	}
	out := &logv1.VolumeReport{Uid: uid, Name: strings.ToValidUTF8(r.Name, "?"), Format: r.Format, Copy: r.Copy, Arriving: r.Arriving}
	f, err := os.OpenFile(v.DiskPath(uid), os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return out, err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return out, err
	}
	if !st.Mode().IsRegular() {
		return out, fmt.Errorf("%s is not a regular file", v.DiskPath(uid))
	}
	size := st.Size()
	if r.Format == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2 {
		size, err = qcow2.Size(f)
	}
	out.SizeMib = uint64(size) >> 20

	// A shrunk qcow2 file may also lack its header.
	if shrunk := v.checkRecordedSize(uid); shrunk != nil {
		out.Fault = logv1.FileFault_FILE_FAULT_SHRUNK
		return out, shrunk
	}
	return out, err
}

// list returns all local volumes, and those that could not be created. A volume that was
// listed once is never created again.
func (v *Volumes) list() (*logv1.VolumeInventory, error) {
	entries, err := os.ReadDir(v.root)
	if err != nil {
		return nil, err
	}
	inv := &logv1.VolumeInventory{Revision: v.revision}
	present := map[string]bool{}
	for _, e := range entries {
		uid := e.Name()
		if !e.IsDir() || CheckUID(uid) != nil || strings.HasSuffix(uid, tempSuffix) {
			continue
		}
		present[uid] = true
		r, err := v.inspect(uid)
		if r == nil {
			r = &logv1.VolumeReport{Uid: uid}
		}
		v.existed[uid], v.lastCopy[uid] = !r.Arriving, r.Copy
		r.Error = v.failed[uid]
		if errors.Is(err, ErrShrunk) || (err != nil && r.Error == "") {
			r.Error = err.Error()
		}
		v.reportCopy(r)
		r.Error = strings.ToValidUTF8(r.Error, "?")
		inv.Volumes = append(inv.Volumes, r)
	}
	for _, o := range v.orders {
		if why := v.failed[o.Uid]; why != "" && !present[o.Uid] {
			r := &logv1.VolumeReport{Uid: o.Uid, Name: o.Name, Format: o.Format, Absent: true, Error: strings.ToValidUTF8(why, "?")}
			if o.Replication != nil {
				r.Copy = o.Copy
			}
			inv.Volumes = append(inv.Volumes, r)
		}
	}
	slices.SortFunc(inv.Volumes, func(a, b *logv1.VolumeReport) int { return strings.Compare(a.Uid, b.Uid) })
	return inv, nil
}

// reportInventory reports the inventory if it has changed, or if always is set.
func (v *Volumes) reportInventory(always bool) {
	inv, err := v.list()
	if err != nil {
		v.log.Warn("failed to list the volumes", "err", err)
		return
	}
	if always || !proto.Equal(inv, v.lastReported) {
		v.lastReported = inv
		v.observe(inv)
	}
}

// Dir returns the directory with all volumes.
func (v *Volumes) Dir() string { return v.root }
