package storage

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/storage/ext4/summary"
)

// ReadFileSystems returns the ext4 file systems in the local file of a volume, which a guest may be writing. It fails
// for a missing volume and for a directory.
func (v *Volumes) ReadFileSystems(uid string) ([]summary.FileSystem, error) {
	if err := CheckUID(uid); err != nil {
		return nil, err
	}
	file, err := os.OpenFile(v.DiskPath(uid), os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	info, err := file.Stat()
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() {
		return nil, fmt.Errorf("%s is not a regular file", file.Name())
	}

	// A hypervisor may write with O_DIRECT, so nothing is read ahead into the cache.
	_ = unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_RANDOM)
	return summary.Read(file, info.Size())
}
