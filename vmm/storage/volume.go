package storage

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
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
	"github.com/blixard/blixard/vmm/storage/replica"
)

// Volumes manages the volumes of this host. Each is a directory:
//
//	STATE/volumes/<uid>/volume.json   metadata
//	STATE/volumes/<uid>/disk          data: a file, or a directory
//	STATE/volumes/<uid>/label         see label.go and size.go
//	STATE/volumes/<uid>/lock          see lock.go
//	STATE/volumes/<uid>/key           of a replicated volume: see copies.go
//	STATE/volumes/<uid>.new/          an incomplete volume
//
// A volume is created and removed atomically, by a rename. Only an explicit order removes it. A
// volume without any order is reported and kept.
//
// A volume from a migration is marked as arriving before its first byte is written. A marked
// volume cannot be read or used for a start. The mark is durably cleared before the guest runs here,
// or when the cluster confirms the migration. The source keeps its copy until this host reports that
// the mark is gone.
//
// A VM has its volumes open from before its start until its last process ends. A writer has
// exclusive access, regardless of orders.
type Volumes struct {
	root, trash string
	observe     func(*logv1.VolumeInventory)
	log         *slog.Logger
	servers     *blockserver.Supervisor
	orphans     *Orphans        // set by NewOrphans
	ctx         context.Context // ends with Close
	cancel      context.CancelFunc

	mu           sync.Mutex
	revision     uint64                        // revision of orders
	confirmed    bool                          // see ConfirmOrders
	orders       map[string]*logv1.VolumeOrder // by volume
	pending      map[string]bool               // volumes whose orders ApplyPending applies again
	listed       map[string]listedVolume       // see inventory.go
	open         map[string]map[string]bool    // by volume and VM; true if the VM writes
	existed      map[string]bool               // volumes that have existed since the daemon started
	busy         map[string]string             // by volume: why it is reserved
	failed       map[string]string             // by volume: the last error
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

	directoryFormat = logv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY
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
	// Owner and Disk are set for an own disk of a VM, as in its order.
	Owner string `json:"owner,omitempty"`
	Disk  string `json:"disk,omitempty"`
	// Reverted identifies the newest committed revert: see revert.go.
	Reverted string `json:"reverted,omitempty"`
}

// vmName returns the name of the VM that owns the volume, or "".
func (r volumeRecord) vmName() string {
	if r.Owner == "" {
		return ""
	}
	name, _, _ := strings.Cut(r.Name, ".")
	return name
}

// NewVolumes returns the volumes below the directory state. observe gets each new inventory.
func NewVolumes(state, trash string, log *slog.Logger, observe func(*logv1.VolumeInventory)) *Volumes {
	ctx, cancel := context.WithCancel(context.Background())
	return &Volumes{
		root: filepath.Join(state, "volumes"), trash: trash, observe: observe, log: log, ctx: ctx, cancel: cancel,
		open: map[string]map[string]bool{}, busy: map[string]string{}, existed: map[string]bool{}, failed: map[string]string{},
		lastCopy: map[string]uint64{}, guests: map[string]*guestServer{}, assigned: map[string]*logv1.VolumeOrder{},
		pending: map[string]bool{}, listed: map[string]listedVolume{},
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
	return errors.Join(err, durable.MkdirAll(v.root, 0o700))
}

func (v *Volumes) dirOf(uid string) string { return filepath.Join(v.root, uid) }

// DiskPath returns the path of a volume's data.
func (v *Volumes) DiskPath(uid string) string { return filepath.Join(v.root, uid, volumeDisk) }

// SetOrders takes a list of orders unless it is outdated, applies those that are new or have failed, and reports the inventory.
func (v *Volumes) SetOrders(orders []*logv1.VolumeOrder, revision uint64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if revision < v.revision {
		return
	}

	isFirst := v.revision == 0
	changed := v.replaceOrders(orders)
	v.revision = revision
	if isFirst {
		changed = v.allUIDs()
	}

	v.syncServersOf(changed...) // a guest may be waiting for a Drop, and a removal may be slow
	v.applyOrders(changed...)
	if isFirst && v.servers != nil {
		v.servers.Sweep()
	}
	v.publish(true)
}

// replaceOrders stores a list, and returns the volumes whose orders have changed, ended or not been carried out.
func (v *Volumes) replaceOrders(orders []*logv1.VolumeOrder) (changed []string) {
	earlier := v.orders
	v.orders = make(map[string]*logv1.VolumeOrder, len(orders))
	for _, o := range orders {
		v.orders[o.Uid] = proto.CloneOf(o)
		isUnfinished := v.failed[o.Uid] != "" || v.pending[o.Uid]
		if isUnfinished || !proto.Equal(o, earlier[o.Uid]) {
			changed = append(changed, o.Uid)
		}
		delete(earlier, o.Uid)
	}
	return slices.AppendSeq(changed, maps.Keys(earlier))
}

// RetryOrders reads all volumes, applies their orders again, and reports any change.
func (v *Volumes) RetryOrders() {
	v.mu.Lock()
	defer v.mu.Unlock()
	clear(v.conversionErrors)
	v.applyOrders(v.allUIDs()...)
	v.publish(false)
}

// ApplyPending applies the orders that have waited for a VM or a block server, and reports any change.
func (v *Volumes) ApplyPending() {
	v.mu.Lock()
	defer v.mu.Unlock()
	if len(v.pending) == 0 {
		return
	}
	v.applyOrders(slices.Sorted(maps.Keys(v.pending))...)
	v.publish(false)
}

// applyOrders applies the orders of some volumes, and reads these volumes again.
func (v *Volumes) applyOrders(uids ...string) {
	for _, uid := range uids {
		delete(v.failed, uid)
		delete(v.pending, uid)
		o := v.orders[uid]
		if o == nil {
			continue
		}

		switch err := v.applyOrder(o); {
		case err == nil:
		case errors.Is(err, errOtherCopy): // the report shows the id of that copy
		case errors.Is(err, replica.ErrStaleOrder): // an assignment was faster than the list
		case errors.Is(err, blockserver.ErrServed):
			v.pending[uid] = true
		default:
			v.failed[uid] = err.Error()
			v.log.Warn("a volume can't be used", "err", err)
		}
	}
	v.syncServersOf(uids...)
	v.reread(uids...)
}

func (v *Volumes) applyOrder(o *logv1.VolumeOrder) error {
	if err := CheckUID(o.Uid); err != nil {
		return err
	}

	exists := v.exists(o.Uid)
	isInUse := v.isOpen(o.Uid) || v.busy[o.Uid] != ""
	switch {
	case o.Remove:
		return v.remove(o)
	case o.Arriving: // the move creates the volume
		return nil
	case exists && o.Replication != nil:
		return v.ensure(o)
	case exists && isInUse: // the volume grows later
		return v.claim(o)
	case isInUse:
		return nil
	case o.Written && v.isNew(o): // an upload or a start creates the volume
		return nil
	}
	return v.ensure(o)
}

func (v *Volumes) isOpen(uid string) bool { return len(v.open[uid]) > 0 }

func (v *Volumes) exists(uid string) bool {
	_, err := os.Lstat(v.dirOf(uid))
	return err == nil
}

// ErrMissing means that the data of a volume have existed on this host, and are gone.
var ErrMissing = errors.New("missing on this host")

func missingError(path string) error {
	return fmt.Errorf("%s is %w; Blixard does not create it again, because an empty disk would hide the loss", path, ErrMissing)
}

// describe returns what users call the volume of an order.
func describe(o *logv1.VolumeOrder) string {
	if o.Owner != "" {
		return "disk " + o.Disk
	}
	return "volume " + o.Name
}

// ensure creates or grows a volume. A volume that existed before and is missing is an error.
func (v *Volumes) ensure(o *logv1.VolumeOrder) (err error) {
	defer func() {
		if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) || errors.Is(err, unix.EFBIG) {
			err = fmt.Errorf("%w: %s: %w", ErrDiskFull, describe(o), err)
		} else if err != nil {
			err = fmt.Errorf("%s: %w", describe(o), err)
		}
	}()
	switch {
	case v.exists(o.Uid):
		if err := v.claim(o); err != nil {
			return err
		}
		if o.Replication != nil {
			return v.ensureCopy(o)
		}
		return v.grow(o)
	case o.Made || v.hasExisted(o):
		return missingError(v.dirOf(o.Uid))
	case o.Written && !isMirror(o):
		return errors.New("the data have not arrived yet")
	}
	size := int64(o.SizeMib) << 20
	if err := v.checkSpace(reservedBytes(o, size)); err != nil {
		return err
	}
	return v.install(o, fillBlank(o))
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

// grow grows an unused volume to the ordered size, and records the size of its file. A shrunk file is an error.
func (v *Volumes) grow(o *logv1.VolumeOrder) error {
	current, err := v.inspect(o.Uid)
	if err != nil {
		return err
	}
	if current.Format != max(o.Format, logv1.VolumeFormat_VOLUME_FORMAT_RAW) {
		return fmt.Errorf("the volume should have the format %v, and %s has %v", o.Format, v.dirOf(o.Uid), current.Format)
	}
	if current.Format == directoryFormat {
		return nil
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
	if err := v.keepIfShrunk(o); err != nil {
		return fmt.Errorf("can't remove the volume %s: %w", o.Name, err)
	}
	delete(v.existed, o.Uid)
	delete(v.lastCopy, o.Uid)
	return v.discard(o.Uid)
}

// discard atomically removes the directory of a volume.
func (v *Volumes) discard(uid string) error {
	trash := filepath.Join(v.trash, fmt.Sprintf("volume.%s.%d", uid, time.Now().UnixNano()))
	if err := durable.Rename(v.dirOf(uid), trash); err != nil {
		return err
	}
	v.removeEmptySaved(uid)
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
	if errors.Is(err, os.ErrNotExist) {
		return out, missingError(v.DiskPath(uid))
	}
	if err != nil {
		return out, err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return out, err
	}
	if r.Format == directoryFormat {
		if !st.IsDir() {
			return out, fmt.Errorf("%s is not a directory", v.DiskPath(uid))
		}
		return out, nil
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

// Dir returns the directory with all volumes.
func (v *Volumes) Dir() string { return v.root }
