package container

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/archive"
	"github.com/blixard/blixard/vmm/guest/modprobe"
)

// A new volume has only lost+found, which databases reject. Under the other name, that directory marks an unfinished copy.
// The mark also has stepAttribute, because a mere name could come from any user of the volume.
const (
	lostAndFound = "lost+found"
	unfinished   = ".blixard-unfinished"
	stepFilling  = "filling"
)

// mountVolume mounts the volume on a device, and gives it its first content. A read-only volume that needs a write
// gets it in memory: the replay of its journal after a crash, the end of an import, or its first files.
func mountVolume(device, dir string, uses []use) error {
	isReadOnly := areReadOnly(uses)
	if isReadOnly {
		isMounted, err := mountWithoutWrite(device, dir, uses)
		if isMounted || err != nil {
			return err
		}

		overlay, err := overlayInMemory(ModulesDir, device, math.MaxInt64)
		if err != nil {
			return fmt.Errorf("the volume is new or was not unmounted, and needs a temporary overlay: %w", err)
		}
		device = overlay.device
	}

	if err := mountExt4(device, dir); err != nil {
		return err
	}
	if err := settleImport(dir); err != nil {
		return fmt.Errorf("settle an interrupted import: %w", err)
	}
	if err := fillVolume(dir, uses); err != nil {
		return fmt.Errorf("copy the files of the image to the volume: %w", err)
	}

	if isReadOnly {
		return unix.Mount("", dir, "", unix.MS_REMOUNT|unix.MS_RDONLY, "")
	}
	setReservedBlocks(device, reservedBlocks)
	if slices.ContainsFunc(uses, func(u use) bool { return u.Sync }) {
		return unix.Mount("", dir, "", unix.MS_REMOUNT|unix.MS_SYNCHRONOUS, "")
	}
	return nil
}

// mountWithoutWrite mounts a volume read-only, unless it needs a write, and reports whether it has.
func mountWithoutWrite(device, dir string, uses []use) (bool, error) {
	if !isClean(device) {
		return false, nil
	}
	if err := mountReadOnly(device, dir); err != nil {
		return false, err
	}

	lacksSubpath := slices.ContainsFunc(uses, func(u use) bool { return isMissing(dir, u.Subpath) })
	if isNew(listNames(dir)) || hasUnsettledImport(dir) || lacksSubpath {
		return false, unix.Unmount(dir, 0)
	}
	return true, nil
}

// leaveEmpty removes everything from a new volume, and at last the mark of an unfinished copy.
func leaveEmpty(volume string) error {
	if err := clearVolume(volume); err != nil {
		return err
	}
	return os.Remove(filepath.Join(volume, unfinished))
}

// listNames returns the first names in the root of a volume, and always the mark of an unfinished copy.
func listNames(volume string) []string {
	if isUnfinished(volume) {
		return []string{unfinished}
	}

	// An unreadable volume must not pass for an empty one, which would be cleared.
	occupied := []string{"."}
	dir, err := os.Open(volume)
	if err != nil {
		return occupied
	}
	defer dir.Close()
	names, err := dir.Readdirnames(2) // enough for isNew
	if err != nil && !errors.Is(err, io.EOF) {
		return occupied
	}
	if slices.Contains(names, unfinished) { // a user's file
		return occupied
	}

	// After the loss of the root directory, e2fsck leaves all files in lost+found.
	if isNew(names) && !isEmptyDir(filepath.Join(volume, lostAndFound)) {
		return occupied
	}
	return names
}

func isEmptyDir(path string) bool {
	dir, err := os.OpenFile(path, unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return false
	}
	defer dir.Close()
	_, err = dir.Readdirnames(1)
	return errors.Is(err, io.EOF)
}

func isUnfinished(volume string) bool {
	step, _ := importStep(filepath.Join(volume, unfinished)) // empty without the directory
	return step == stepFilling
}

// isNew reports whether the result of listNames is that of a volume that has never got its first content completely.
func isNew(names []string) bool {
	return slices.Equal(names, []string{lostAndFound}) || slices.Equal(names, []string{unfinished})
}

// clearVolume leaves only the mark of an unfinished copy in a new or empty volume.
func clearVolume(volume string) error {
	if !isUnfinished(volume) {
		// The volume counts as new after each of these steps.
		mark := filepath.Join(volume, lostAndFound)
		_ = os.Mkdir(mark, 0o700) // may exist
		if err := setImportStep(mark, stepFilling); err != nil {
			return err
		}
		if err := os.Rename(mark, filepath.Join(volume, unfinished)); err != nil {
			return err
		}
	}

	// An interrupted copy can't be continued, because its directories lack their modes.
	return removeAllExcept(volume, unfinished)
}

// removeAllExcept removes all but one of the entries in the root of a volume.
func removeAllExcept(volume, kept string) error {
	entries, firstErr := os.ReadDir(volume)
	for _, entry := range entries {
		if entry.Name() == kept {
			continue
		}
		if err := os.RemoveAll(filepath.Join(volume, entry.Name())); firstErr == nil {
			firstErr = err
		}
	}
	return firstErr
}

var exactCopy = archive.Options{KeepOwners: true, Privileged: true, UpdateDirectories: true}

// copyContent copies everything in one directory to another, which also gets its owner, mode and attributes.
func copyContent(from, to string) error {
	const followLink = false
	packed := archive.Pipe(func(w io.Writer) error { return archive.Pack(w, from+"/.", followLink, nil) })
	defer packed.Close()
	return archive.Unpack(packed, to, exactCopy)
}

// memoryOverlay is a device with the content of origin, whose changes stay in memory, on the loop device changes.
// See Documentation/admin-guide/device-mapper/snapshot.rst of Linux.
type memoryOverlay struct{ device, origin, changes string }

// overlayPrefix begins the name of each such device.
const overlayPrefix = "/dev/dm-"

// overlayInMemory returns an overlay of a device that takes at most maxBytes of changes. modules is the
// directory of the kernel's modules.
func overlayInMemory(modules, origin string, maxBytes int64) (*memoryOverlay, error) {
	if err := modprobe.Load(modules, "loop", "dm-snapshot"); err != nil {
		return nil, err
	}

	disk, err := os.Open(origin)
	if err != nil {
		return nil, err
	}
	defer disk.Close()
	size, err := disk.Seek(0, io.SeekEnd)
	if err != nil {
		return nil, err
	}

	changes, err := createMemoryDisk(min(size, maxBytes))
	if err != nil {
		return nil, fmt.Errorf("create a loop device: %w", err)
	}
	device, err := createSnapshotDevice(origin, changes, size)
	if err != nil {
		return nil, err
	}
	return &memoryOverlay{device: device, origin: origin, changes: changes}, nil
}

// hasOverflowed reports whether an unmounted overlay has got too many changes. The kernel then fails each read.
func (o *memoryOverlay) hasOverflowed() bool {
	disk, err := os.Open(o.device)
	if err != nil {
		return true
	}
	defer disk.Close()
	_, err = disk.Read(make([]byte, 1))
	return err != nil
}

// remove releases the origin and the memory of an unmounted overlay.
func (o *memoryOverlay) remove() error {
	if _, err := newMapperRequest(o.origin).send(unix.DM_DEV_REMOVE); err != nil {
		return fmt.Errorf("remove the snapshot device: %w", err)
	}

	loop, err := os.Open(o.changes)
	if err != nil {
		return err
	}
	defer loop.Close()
	return os.NewSyscallError("LOOP_CLR_FD", unix.IoctlSetInt(int(loop.Fd()), unix.LOOP_CLR_FD, 0))
}

// mapperRequest is the argument of the device mapper's ioctls, with a table of one target.
type mapperRequest struct {
	unix.DmIoctl
	target unix.DmTargetSpec
	table  [64]byte
}

// newMapperRequest returns a request about the snapshot device of origin.
func newMapperRequest(origin string) mapperRequest {
	var request mapperRequest
	request.Version[0] = unix.DM_VERSION_MAJOR
	request.Data_size = uint32(unsafe.Sizeof(request))
	request.Data_start = unix.SizeofDmIoctl
	copy(request.Name[:], "blixard-"+filepath.Base(origin))
	return request
}

// send runs some commands with the request, and returns the last reply.
func (r mapperRequest) send(commands ...uintptr) (reply mapperRequest, _ error) {
	control, err := os.Open("/dev/mapper/control")
	if err != nil {
		return reply, err
	}
	defer control.Close()

	for _, command := range commands {
		reply = r // the kernel overwrites its argument
		if err := ioctl(control, command, &reply); err != nil {
			return reply, err
		}
	}
	return reply, nil
}

// createSnapshotDevice returns a device with the content of origin, which has size bytes. Writes go to the device changes.
func createSnapshotDevice(origin, changes string, size int64) (string, error) {
	const sectorSize = 512

	request := newMapperRequest(origin)
	request.Target_count = 1
	request.target.Length = uint64(size) / sectorSize
	copy(request.target.Target_type[:], "snapshot")
	copy(request.table[:], origin+" "+changes+" N 8") // not persistent, in pieces of 8 sectors

	// Without a flag, DM_DEV_SUSPEND resumes the device.
	reply, err := request.send(unix.DM_DEV_CREATE, unix.DM_TABLE_LOAD, unix.DM_DEV_SUSPEND)
	if err != nil {
		return "", fmt.Errorf("create a snapshot device: %w", err)
	}
	return fmt.Sprint(overlayPrefix, unix.Minor(reply.Dev)), nil
}

// createMemoryDisk returns a device that uses memory only for what is written to it.
func createMemoryDisk(size int64) (string, error) {
	memory, err := unix.MemfdCreate("changes", unix.MFD_CLOEXEC)
	if err != nil {
		return "", err
	}
	defer unix.Close(memory)

	control, err := os.Open("/dev/loop-control")
	if err != nil {
		return "", err
	}
	defer control.Close()
	number, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
	if err != nil {
		return "", err
	}
	loop, err := os.OpenFile(fmt.Sprint("/dev/loop", number), os.O_RDWR, 0)
	if err != nil {
		return "", err
	}
	defer loop.Close() // used only for an ioctl

	if err := unix.Ftruncate(memory, size); err != nil {
		return "", err
	}
	if err := unix.IoctlSetInt(int(loop.Fd()), unix.LOOP_SET_FD, memory); err != nil {
		return "", err
	}
	return loop.Name(), nil
}
