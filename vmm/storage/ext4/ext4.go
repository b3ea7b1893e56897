// Package ext4 creates the file system of a new volume, with mke2fs.
//
// The layout of a file system lasts as long as its data, and the volume may move to any host. So the layout depends
// on the size, and not on the host's mke2fs.conf. mke2fs chooses the size of the journal, the UUID and the hash seed.
//
// The journal keeps its size when the volume grows, which matters only for the smallest one. On a loop device, creating
// 30,000 empty files took 31 flushes with a journal of 4 MiB, 5 with 16 MiB, and 2 with 32 or 128 MiB.
//
// The host formats only a file that no guest has seen. It never mounts or checks a file system that a guest has had:
// package summary reads its counters, and e2fsck runs in a VM, from CheckerFiles.
package ext4

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"os"
	"os/exec"
	"strconv"

	"github.com/blixard/blixard/vmm/distro"
)

// features are the usual ones of ext4, without those that an older guest kernel would reject. With meta_bg in place of
// resize_inode, a guest can grow the mounted file system to any size.
const features = "none,has_journal,ext_attr,dir_index,filetype,meta_bg,extent,64bit,flex_bg," +
	"sparse_super,large_file,huge_file,dir_nlink,extra_isize,metadata_csum"

// FindMke2fs returns the path of mke2fs, which is often outside of the PATH of a user without root.
func FindMke2fs() (path string, ok bool) { return findProgram("mke2fs") }

func findProgram(name string) (path string, ok bool) {
	for _, dir := range []string{"", "/usr/sbin/", "/sbin/"} {
		if path, err := exec.LookPath(dir + name); err == nil {
			return path, true
		}
	}
	return "", false
}

// Format gives an empty file a size, and a file system that fills it. The file stays sparse.
func Format(ctx context.Context, file *os.File, size int64) error {
	return format(ctx, file, size, inodeCount(size))
}

func format(ctx context.Context, file *os.File, size, inodes int64) error {
	program, ok := FindMke2fs()
	if !ok {
		return fmt.Errorf("the host lacks mke2fs, which creates the file system: %s", distro.Detect(os.DirFS("/")).Mke2fs)
	}
	if err := file.Truncate(size); err != nil {
		return err
	}

	// mke2fs gets a descriptor, because it may outlive a killed daemon, whose successor uses the same path again.
	cmd := exec.CommandContext(ctx, program, "-q", "-F", "-T", "default", "-O", features,
		"-b", "4096", "-I", "256", "-N", strconv.FormatInt(inodes, 10), "-m", "0",
		"-E", "lazy_itable_init=1,lazy_journal_init=1,root_owner=0:0", // the holes of the file are zeros already
		"/proc/self/fd/3")
	cmd.ExtraFiles = []*os.File{file}
	cmd.Env = []string{"MKE2FS_CONFIG=" + os.DevNull}
	if output, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("create the file system: mke2fs: %w: %s", err, bytes.Join(bytes.Fields(output), []byte(" ")))
	}
	return nil
}

// inodeCount returns the usual inode for each 16 KiB, but counts whole block groups. Each group that a growth adds
// gets as many inodes as the first one, so a volume that began small would otherwise always be short of them.
func inodeCount(size int64) int64 {
	const (
		groupBytes     = 128 << 20
		inodesPerGroup = groupBytes / (16 << 10)
	)
	groups := (size + groupBytes - 1) / groupBytes
	return min(groups*inodesPerGroup, math.MaxInt32)
}
