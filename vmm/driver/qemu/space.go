package qemu

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qmp"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// sparseFile in Dir.Run lists the paths of the writable layer and the writable volumes, separated by zero bytes.
const sparseFile = "sparse"

// listSparseDisks writes sparseFile, so that the session of a later daemon finds the disks too.
func listSparseDisks(b driver.Boot) error {
	var paths []string
	for _, d := range b.Disks {
		isLayer := b.Program && d.Name == bootspec.WritableLayerDisk
		if (isLayer || !isOwnDisk(b, d)) && !d.ReadOnly {
			paths = append(paths, d.Path)
		}
	}
	if paths == nil {
		return nil
	}
	return durable.WriteFile(filepath.Join(b.Dir.Run, sparseFile), []byte(strings.Join(paths, "\x00")), 0o600)
}

// isOwnDisk reports whether a disk belongs to the VM.
func isOwnDisk(b driver.Boot, d storage.Disk) bool {
	holdsDisk := func(v *logv1.VolumeConfig) bool { return v.Volume.GetOwner() != "" && v.Disk == d.Name }
	return slices.ContainsFunc(b.Assignment.GetVolumes(), holdsDisk)
}

// measureSparseDisks returns how many bytes the disks of sparseFile use on the host.
func (s *Session) measureSparseDisks() (bytes int64) {
	list, _ := os.ReadFile(filepath.Join(s.dir.Run, sparseFile))
	for path := range strings.FieldsFuncSeq(string(list), func(r rune) bool { return r == 0 }) {
		bytes += hostfs.Usage(path)
	}
	return bytes
}

// guardSpace pauses a guest whose writable layer or volume grows while the disk of the host is nearly full. These
// are overcommitted, so they must not use the space that other disks and the daemon need. See
// resumeIfSpace for the reverse.
func (s *Session) guardSpace(ctx context.Context, c *qmp.Client) {
	before := s.sparseBytes
	s.sparseBytes = s.measureSparseDisks()
	if s.sparseBytes <= before {
		return
	}
	shortage := storage.MeasureShortage(s.dir.State, nil)
	if shortage == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	if status, err := c.Status(ctx); err != nil || status != "running" {
		return
	}
	s.mu.Lock()
	exempt := s.sending || s.stopping
	if !exempt {
		s.shortage = shortage
	}
	s.mu.Unlock()
	if !exempt {
		err := control{c}.Pause(ctx)
		s.log.Warn("pausing a VM, because its writable layer or volume grows and the disk of the host is nearly full",
			"dir", s.dir.State, "needed_mib", shortage.NeededMib, "err", err)
	}
}

// resumeIfSpace resumes a guest that was paused by a full disk, once there is space. QEMU retries
// the failed write, so no data is lost.
func (s *Session) resumeIfSpace(ctx context.Context, c *qmp.Client) {
	s.mu.Lock()
	resume := s.diskFull && !s.pauseOrdered && s.hasSpace()
	s.diskFull = s.diskFull && !resume
	s.mu.Unlock()
	if resume {
		resumeCtx, cancel := context.WithTimeout(ctx, qmpTimeout)
		_ = s.resumeIfAllowed(resumeCtx, c) // the next event shows the result
		cancel()
	}
}

// enoughSpace is the free disk space, in bytes, that a guest needs to continue. With less,
// its next writes would pause it again at once, and each time is an event.
const enoughSpace = 16 << 20

func (s *Session) hasSpace() bool {
	if s.shortage != nil {
		return storage.MeasureShortage(s.dir.State, s.shortage) == nil
	}
	var st unix.Statfs_t
	dir := cmp.Or(s.dir.State, s.dir.Run)
	return unix.Statfs(dir, &st) != nil || st.Bavail*uint64(st.Bsize) >= enoughSpace
}
