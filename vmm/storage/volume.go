package storage

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/blockserver"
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
// A volume is created and removed atomically, by a rename. Only an explicit request removes it. A
// volume without any desired state is reported and kept.
//
// A volume from a migration is marked as arriving before its first byte is written. A marked
// volume cannot be read or used for a start. The mark is durably cleared before the guest runs here,
// or when the cluster confirms the migration. The source keeps its copy until this host reports that
// the mark is gone.
//
// A VM has its volumes open from before its start until its last process ends. A writer has
// exclusive access, regardless of the desired state.
type Volumes struct {
	sys           System
	root, garbage string
	observe       func(*logv1.VolumeInventory)
	log           *slog.Logger
	servers       BlockServers
	orphans       *Orphans // set by newOrphans

	revertsMu sync.Mutex // keeps the end of one revert from removing RevertsDir while another one begins

	mu           sync.Mutex
	revision     uint64                          // revision of desired
	confirmed    bool                            // see ConfirmDesired
	desired      map[string]*logv1.DesiredVolume // by volume
	pending      map[string]bool                 // volumes that ApplyPending reconciles again
	listed       map[string]listedVolume         // see inventory.go
	open         map[string]map[string]bool      // by volume and VM; true if the VM writes
	existed      map[string]bool                 // volumes that have existed since the daemon started
	busy         map[string]string               // by volume: why it is reserved
	failed       map[string]string               // by volume: the last error
	lastReported *logv1.VolumeInventory

	// These maps are by volume, and concern replicated volumes.
	lastCopyID map[string]uint64               // the copy that existed refers to
	guests     map[string]*guestServer         // of the VM that writes the volume
	assigned   map[string]*logv1.DesiredVolume // from the assignment of that VM
}

const (
	volumeFile = "volume.json"
	volumeDisk = blockserver.DiskFile

	rawFormat       = logv1.VolumeFormat_VOLUME_FORMAT_RAW
	qcow2Format     = logv1.VolumeFormat_VOLUME_FORMAT_QCOW2 // only of an upload
	directoryFormat = logv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY

	// recordVersion is volumeRecord.Version for a new volume.
	recordVersion = 2
)

// formatOrRaw returns a format, of which an unspecified one means raw.
func formatOrRaw(format logv1.VolumeFormat) logv1.VolumeFormat { return max(format, rawFormat) }

// desiredBytes returns the desired size of a volume.
func desiredBytes(desired *logv1.DesiredVolume) int64 { return int64(desired.SizeMib) << 20 }

// RetryInterval is how often [Volumes.RetryReconcile] should be called.
const RetryInterval = 30 * time.Second

// volumeRecord is volume.json, which describes a volume even without a cluster.
type volumeRecord struct {
	Version int                `json:"version"`
	UID     string             `json:"uid"`
	Name    string             `json:"name"`
	Format  logv1.VolumeFormat `json:"format"`
	// CopyRef is the migration that brought the volume here. Arriving marks an unconfirmed copy: see
	// Volumes.
	CopyID   uint64 `json:"copyId,omitempty"`
	Arriving bool   `json:"arriving,omitempty"`
	// Owner and Disk are set for an own disk of a VM, as in its desired state.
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

func newVolumes(sys System, state, garbage string, log *slog.Logger, observe func(*logv1.VolumeInventory)) *Volumes {
	return &Volumes{
		sys:     sys,
		root:    filepath.Join(state, "volumes"),
		garbage: garbage,
		observe: observe,
		log:     log,

		pending: map[string]bool{},
		listed:  map[string]listedVolume{},
		open:    map[string]map[string]bool{},
		existed: map[string]bool{},
		busy:    map[string]string{},
		failed:  map[string]string{},

		lastCopyID: map[string]uint64{},
		guests:     map[string]*guestServer{},
		assigned:   map[string]*logv1.DesiredVolume{},
	}
}

// recover creates the directory of volumes, and removes the incomplete ones of an earlier daemon.
// It continues after an error, and returns all errors.
func (v *Volumes) recover() error {
	incomplete, err := listTemporary(v.sys, v.root)
	errs := []error{err}
	for _, dir := range incomplete {
		if mayBeInUse(CheckDirUnlocked(v.sys, dir)) { // an upload can outlast a rejoin, and removes its own files
			continue
		}
		errs = append(errs, v.sys.RemoveAll(dir))
	}

	errs = append(errs, durable.MkdirAllIn(v.sys, v.root, 0o700))
	return errors.Join(errs...)
}

// Dir returns the directory with all volumes.
func (v *Volumes) Dir() string { return v.root }

// Has reports whether this host has a directory for a volume, or can't tell.
func (v *Volumes) Has(uid string) bool { return CheckUID(uid) == nil && v.mayExist(uid) }

func (v *Volumes) dirOf(uid string) string { return filepath.Join(v.root, uid) }

// DiskPath returns the path of a volume's data.
func (v *Volumes) DiskPath(uid string) string { return filepath.Join(v.root, uid, volumeDisk) }

func (v *Volumes) isOpen(uid string) bool { return len(v.open[uid]) > 0 }

// isInUse reports whether a VM has a volume open, or an operation has reserved it.
func (v *Volumes) isInUse(uid string) bool { return v.isOpen(uid) || v.busy[uid] != "" }

func (v *Volumes) mayExist(uid string) bool { return mayExist(v.sys, v.dirOf(uid)) }

// ErrMissing means that the data of a volume have existed on this host, and are gone.
var ErrMissing = errors.New("missing on this host")

func missingError(path string) error {
	return fmt.Errorf("%s is %w; Blixard does not create it again, because an empty disk would hide the loss; "+
		"'blixard disk list --trash' may have it", path, ErrMissing)
}

// describe returns what users call a desired volume.
func describe(desired *logv1.DesiredVolume) string {
	if desired.Owner != "" {
		return "disk " + desired.Disk
	}
	return "volume " + desired.Name
}

// readRecord reads volume.json.
func (v *Volumes) readRecord(uid string) (record volumeRecord, _ error) {
	content, err := vfs.ReadFile(v.sys, filepath.Join(v.dirOf(uid), volumeFile), maxRecordBytes)
	if err != nil {
		return record, err
	}

	invalid := func(cause error) error {
		return fmt.Errorf("%s in %s does not describe this volume: %w", volumeFile, v.dirOf(uid), cause)
	}
	if err := json.Unmarshal(content, &record); err != nil {
		return record, invalid(err)
	}
	if record.UID != uid {
		return record, invalid(errors.New("the uid differs"))
	}
	return record, nil
}

// inspect returns the metadata and size of a local volume. If only the data have a problem, it returns a report
// together with the error.
func (v *Volumes) inspect(uid string) (*logv1.VolumeReport, error) {
	record, err := v.readRecord(uid)
	if err != nil {
		return nil, err
	}

	report := &logv1.VolumeReport{
		Uid:      uid,
		Name:     strings.ToValidUTF8(record.Name, "?"),
		Format:   record.Format,
		CopyId:   record.CopyID,
		Arriving: record.Arriving,
	}
	return report, v.inspectData(report)
}

// inspectData checks the file or directory of a volume, and adds its size and its fault to a report.
func (v *Volumes) inspectData(report *logv1.VolumeReport) error {
	path := v.DiskPath(report.Uid)
	file, err := v.sys.OpenRead(path)
	if errors.Is(err, os.ErrNotExist) {
		return missingError(path)
	}
	if err != nil {
		return err
	}
	defer file.Close()

	info, err := file.Info()
	if err != nil {
		return err
	}
	if report.Format == directoryFormat {
		if !info.IsDir {
			return fmt.Errorf("%s is not a directory", path)
		}
		return nil
	}
	if !info.IsRegular {
		return fmt.Errorf("%s is not a regular file", path)
	}

	report.SizeMib = uint64(info.Size) >> 20
	if err := v.checkRecordedSize(report.Uid); err != nil {
		report.Fault = logv1.FileFault_FILE_FAULT_SHRUNK
		return err
	}
	return nil
}
