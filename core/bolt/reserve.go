package bolt

import (
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/durable/vfs"
)

// leastReserve is the smallest reserve that is of use, in bytes.
const leastReserve = 1 << 20

// reserveAgain is how often a disk that was too full for its reserve is tried again.
const reserveAgain = 10 * time.Second

// reserveSpace allocates the file's holes and Options.Reserve bytes after its end, whenever the file has
// grown. So the next transactions succeed on a full file system. With less free space, the reserve
// is smaller.
func (d *Disk) reserveSpace() {
	if d.opts.Reserve == 0 {
		return
	}
	mayHaveGrown := d.wal.next == 0 // only a checkpoint lets the file grow
	if !mayHaveGrown && !d.reserveIsShort {
		return
	}

	info, err := d.file.Info()
	if err != nil {
		return
	}
	isRetryDue := d.reserveIsShort && time.Since(d.reserveTime) >= reserveAgain
	if info.Size == d.reservedAtSize && !isRetryDue {
		return
	}

	d.reservedAtSize = info.Size
	d.reserveIsShort = false
	d.reserveTime = time.Now()

	for extra := d.opts.Reserve; extra >= leastReserve; extra /= 2 {
		err := unix.Fallocate(int(d.file.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, info.Size+extra)
		isDiskFull := errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT)
		if !isDiskFull {
			return // the space is reserved, or the file system can't reserve any
		}
		d.reserveIsShort = true
	}
}

// overwriteInPlace turns off copy-on-write for an empty file, as chattr +C does. Otherwise each write on btrfs needs free
// space, also within the reserve. The file loses the checksums of btrfs, but its records have their own.
// Other file systems reject the flag.
func overwriteInPlace(f vfs.File) {
	const noCopyOnWrite = 0x00800000 // FS_NOCOW_FL
	flags, err := unix.IoctlGetUint32(int(f.Fd()), unix.FS_IOC_GETFLAGS)
	if err == nil {
		_ = unix.IoctlSetPointerInt(int(f.Fd()), unix.FS_IOC_SETFLAGS, int(flags|noCopyOnWrite))
	}
}
