package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	"github.com/blixard/blixard/vmm/storage"
)

// This file has the views that need no help from the writer.

// idleView is a file that nothing writes. A backup never delays the start of a VM, so it fails after a write.
type idleView struct {
	volume Volume
	file   *os.File
	before os.FileInfo
}

func newIdleView(volume Volume, file *os.File, info os.FileInfo) view {
	// A write shows in the times of a file only after their clock has advanced. Some file systems store whole seconds.
	changedAt := storage.ChangeTime(info)
	tick := 20 * time.Millisecond
	if changedAt.Nanosecond() == 0 {
		tick += time.Second
	}
	time.Sleep(min(tick, tick-time.Since(changedAt)))
	return idleView{volume: volume, file: file, before: info}
}

func (v idleView) open(context.Context) (content, error) {
	token := v.token()
	description := &hostv1.CapturedVolume{Bytes: uint64(v.before.Size()), Token: token, Tracked: token != "" && token == v.volume.ParentToken}
	return content{description: description, disk: storage.Sparse(v.file), check: v.check}, nil
}

// token stays the same until the file changes. The id of the boot tells hosts apart, and covers writes that a power cut
// has taken back.
func (v idleView) token() string {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return ""
	}
	stat := v.before.Sys().(*syscall.Stat_t)
	return fmt.Sprintf("file-%s-%d-%d-%d-%d", bytes.TrimSpace(boot), stat.Dev, stat.Ino, stat.Size, stat.Ctim.Nano())
}

func (v idleView) check() error {
	after, err := os.Lstat(v.volume.Path)
	if err != nil {
		return err
	}
	if !storage.IsUntouched(v.before, after) {
		return storage.ErrWritten
	}
	return nil
}

// fileView is a reflink or a copy of a file whose writer can't keep its content.
type fileView struct {
	file, scratch *os.File
}

// maxAvoidableCopyBytes limits the copy during a pause, if a restart of the VM would avoid it. Otherwise the first
// backup of a cluster could pause a large database for minutes, without a warning.
const maxAvoidableCopyBytes = 256 << 20

func (c *capture) newFileView(volume Volume, file *os.File) (view, error) {
	if size := storage.AllocatedBytes(file); volume.LacksProxy && size > maxAvoidableCopyBytes {
		return nil, fmt.Errorf("the VM has run since before backups covered it, so its hypervisor would have to pause it "+
			"for a copy of %d MiB; restart the VM once", size>>20)
	}

	scratch, err := c.createScratch(0)
	if err != nil {
		return nil, err
	}

	// A reflink first writes the cached data, which should not happen during the pause.
	return fileView{file: file, scratch: scratch}, file.Sync()
}

func (v fileView) take(ctx context.Context) (int64, error) {
	return storage.AppendFile(ctx, v.scratch, 0, v.file)
}

func (v fileView) remedy() string {
	return "to avoid the copy, restart the VM once while backups cover it (that needs a daemon as root, and /dev/fuse), " +
		"run it with QEMU, or put the host's data directory on XFS or Btrfs"
}

func (v fileView) open(context.Context) (content, error) {
	info, err := v.scratch.Stat()
	if err != nil {
		return content{}, err
	}
	return copiedContent(storage.Sparse(v.scratch), info.Size()), nil
}

func copiedContent(disk storage.RawDisk, size int64) content {
	alwaysValid := func() error { return nil }
	return content{description: &hostv1.CapturedVolume{Bytes: uint64(size)}, disk: disk, check: alwaysValid}
}

// directoryView is the archive of a temporary copy.
type directoryView struct{ *storage.DirectoryCopy }

func (v directoryView) take(ctx context.Context) (int64, error) { return finishCopy(ctx, v.Finish) }

// finishCopy tries again after a change, because an archive must not have a part of a rename.
func finishCopy(ctx context.Context, finish func(context.Context) (int64, error)) (total int64, _ error) {
	const attempts = 3
	for attempt := 1; ; attempt++ {
		copied, err := finish(ctx)
		total += copied
		if !errors.Is(err, storage.ErrWritten) || attempt == attempts {
			return total, err
		}
	}
}

func (v directoryView) remedy() string {
	return "to avoid the copy, keep large files that change often in a volume, or put the host's data directory on XFS or Btrfs"
}

func (v directoryView) open(context.Context) (content, error) {
	disk, size, err := v.Archive()
	return copiedContent(disk, size), err
}
