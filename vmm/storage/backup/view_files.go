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

func newIdleView(volume Volume, file *os.File) (view, error) {
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}

	// A write shows in the times of a file only after their clock has advanced. Some file systems store whole seconds.
	changedAt := changeTime(info)
	tick := 20 * time.Millisecond
	if changedAt.Nanosecond() == 0 {
		tick += time.Second
	}
	time.Sleep(min(tick, tick-time.Since(changedAt)))
	return idleView{volume: volume, file: file, before: info}, nil
}

// changeTime returns the time of the last change, which unlike that of the modification no program can set.
func changeTime(info os.FileInfo) time.Time {
	return time.Unix(info.Sys().(*syscall.Stat_t).Ctim.Unix())
}

func (v idleView) open(context.Context) (content, error) {
	disk, size, err := storage.OpenContent(v.file, v.volume.Format)
	token := v.token()
	description := &hostv1.CapturedVolume{Bytes: uint64(size), Token: token, Tracked: token != "" && token == v.volume.ParentToken}
	return content{description: description, disk: disk, check: v.check}, err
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

// copyView is a temporary copy of a file, or the archive of a directory.
type copyView struct {
	volume      Volume
	file        *os.File // nil for a directory
	archiver    storage.Archiver
	scratch     *os.File
	copiedBytes int64 // without those that a reflink shares
}

// take makes the copy. Requests that the guest began before its pause may still complete meanwhile. The guest has not
// seen their results, so the copy may have any part of them.
func (v *copyView) take(ctx context.Context) (err error) {
	if v.volume.isDirectory() {
		v.copiedBytes, err = v.archive(ctx)
	} else {
		v.copiedBytes, err = storage.AppendFile(ctx, v.scratch, 0, v.file)
	}

	if errors.Is(err, syscall.ENOSPC) {
		return fmt.Errorf("%w; %s", err, v.remedy())
	}
	return err
}

// archive tries again after a change, because an archive can't have a part of a rename.
func (v *copyView) archive(ctx context.Context) (int64, error) {
	const attempts = 3
	for attempt := 1; ; attempt++ {
		copied, err := v.archiver.Write(ctx, v.volume.Path, v.scratch)
		if !errors.Is(err, storage.ErrWritten) || attempt == attempts {
			return copied, err
		}
	}
}

func (v *copyView) remedy() string {
	if v.volume.isDirectory() {
		return "to avoid the copy, keep these data in a volume of their own; for large files, a data directory on XFS or Btrfs also helps"
	}
	return "to avoid the copy, give the VM two copies, run it with QEMU, or put the host's data directory on XFS or Btrfs"
}

func (v *copyView) open(context.Context) (content, error) {
	disk, size, err := storage.OpenContent(v.scratch, v.volume.Format)
	alwaysValid := func() error { return nil }
	return content{description: &hostv1.CapturedVolume{Bytes: uint64(size)}, disk: disk, check: alwaysValid}, err
}
