package container

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/archive"
	"github.com/blixard/blixard/vmm/guest/modprobe"
)

// A new volume has only lost+found, which databases reject. Under the other name, that directory marks an unfinished copy.
const (
	lostAndFound = "lost+found"
	unfinished   = ".blixard-unfinished"
)

// mountVolume mounts the volume on a device. A read-only volume that needs a write gets it in memory: the replay of
// its journal after a crash, or its first files.
func (m Mount) mountVolume(device string, firstStart bool) (err error) {
	_, missing := os.Stat(m.Path)
	if err := os.MkdirAll(m.Path, 0o755); err != nil {
		return err
	}
	defer func() { _ = os.Remove(stagingDir) }() // at worst, an empty directory remains

	if m.ReadOnly {
		if isClean(device) {
			if err := mountAt(device, stagingDir, "ext4", unix.MS_RDONLY, ""); err != nil {
				return err
			}
			if !isNew(listNames(stagingDir)) {
				return unix.Mount(stagingDir, m.Path, "", unix.MS_MOVE, "")
			}
			if err := unix.Unmount(stagingDir, 0); err != nil {
				return err
			}
		}
		if device, err = overlayInMemory(device); err != nil {
			return fmt.Errorf("the volume is new or was not unmounted, and needs a temporary overlay: %w", err)
		}
	}
	if err := mountExt4(device, stagingDir); err != nil {
		return err
	}

	// As in Docker, a new VM also fills an old volume that is empty.
	names := listNames(stagingDir)
	refills := len(names) == 0 && firstStart && missing == nil && !m.NoCopy
	switch {
	case m.NoCopy && isNew(names):
		if err := cmp.Or(clearVolume(stagingDir), os.Remove(filepath.Join(stagingDir, unfinished))); err != nil {
			return fmt.Errorf("prepare the new volume: %w", err)
		}
	case isNew(names) || refills:
		if err := fillVolume(stagingDir, m.Path); err != nil {
			return fmt.Errorf("copy the files of the image to the volume: %w", err)
		}
	}

	if m.ReadOnly {
		if err := unix.Mount("", stagingDir, "", unix.MS_REMOUNT|unix.MS_RDONLY, ""); err != nil {
			return err
		}
	} else {
		setReservedBlocks(device, 256)
	}
	return unix.Mount(stagingDir, m.Path, "", unix.MS_MOVE, "")
}

// listNames returns the first names in the root of a volume, and always the mark of an unfinished copy.
func listNames(volume string) []string {
	if _, err := os.Lstat(filepath.Join(volume, unfinished)); err == nil {
		return []string{unfinished}
	}
	dir, err := os.Open(volume)
	if err != nil {
		return []string{"."}
	}
	defer dir.Close()

	// An unreadable volume must not pass for an empty one, which would be cleared.
	names, err := dir.Readdirnames(2)
	if err != nil && !errors.Is(err, io.EOF) {
		return []string{"."}
	}
	return names
}

func isNew(names []string) bool {
	return slices.Equal(names, []string{lostAndFound}) || slices.Equal(names, []string{unfinished})
}

// clearVolume leaves only the mark of an unfinished copy in a new or empty volume.
func clearVolume(volume string) error {
	mark := filepath.Join(volume, unfinished)
	if err := os.Rename(filepath.Join(volume, lostAndFound), mark); errors.Is(err, os.ErrNotExist) {
		_ = os.Mkdir(mark, 0o700) // exists after an interrupted copy
	} else if err != nil {
		return err
	}

	left, err := os.ReadDir(volume)
	for _, e := range left {
		if e.Name() != unfinished { // the directories of an interrupted copy lack their modes
			err = cmp.Or(err, os.RemoveAll(filepath.Join(volume, e.Name())))
		}
	}
	return err
}

// fillVolume gives an empty volume the files, the owner, the mode and the time that the image has at its place.
func fillVolume(volume, from string) error {
	if err := clearVolume(volume); err != nil {
		return err
	}

	r, w := io.Pipe()
	defer r.Close()
	go func() { w.CloseWithError(archive.Pack(w, from+"/.", false)) }()
	var st unix.Stat_t
	if err := cmp.Or(archive.Unpack(r, volume, archive.Options{KeepOwners: true, Privileged: true}), unix.Stat(from, &st)); err != nil {
		return err
	}
	if err := cmp.Or(os.Chown(volume, int(st.Uid), int(st.Gid)), unix.Chmod(volume, st.Mode&0o7777)); err != nil {
		return err
	}

	unix.Sync()
	return cmp.Or(os.Remove(filepath.Join(volume, unfinished)), unix.UtimesNano(volume, []unix.Timespec{st.Atim, st.Mtim}))
}

// overlayInMemory returns a device with the content of a read-only one, whose changes stay in memory.
// See Documentation/admin-guide/device-mapper/snapshot.rst of Linux.
func overlayInMemory(device string) (string, error) {
	if err := modprobe.Load(ModulesDir, "loop", "dm-snapshot"); err != nil {
		return "", err
	}
	disk, err := os.Open(device)
	if err != nil {
		return "", err
	}
	defer disk.Close()
	size, err := disk.Seek(0, io.SeekEnd)
	if err != nil {
		return "", err
	}
	changes, err := createMemoryDisk(size)
	if err != nil {
		return "", fmt.Errorf("create a loop device: %w", err)
	}

	control, err := os.Open("/dev/mapper/control")
	if err != nil {
		return "", err
	}
	defer control.Close()
	var number uint64
	for _, request := range []uintptr{unix.DM_DEV_CREATE, unix.DM_TABLE_LOAD, unix.DM_DEV_SUSPEND} { // the last one resumes
		var arg struct {
			unix.DmIoctl
			target unix.DmTargetSpec
			table  [64]byte
		}
		arg.Version[0] = unix.DM_VERSION_MAJOR
		arg.Data_size = uint32(unsafe.Sizeof(arg))
		arg.Data_start = unix.SizeofDmIoctl
		arg.Target_count = 1
		arg.target.Length = uint64(size) / 512
		copy(arg.Name[:], "blixard-"+filepath.Base(device))
		copy(arg.target.Target_type[:], "snapshot")
		copy(arg.table[:], device+" "+changes+" N 8") // not persistent, in pieces of 8 sectors
		if err := ioctl(control, request, &arg); err != nil {
			return "", fmt.Errorf("create a snapshot device: %w", err)
		}
		number = arg.Dev
	}
	return fmt.Sprint("/dev/dm-", unix.Minor(number)), nil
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
	defer loop.Close()
	return loop.Name(), cmp.Or(unix.Ftruncate(memory, size), unix.IoctlSetInt(int(loop.Fd()), unix.LOOP_SET_FD, memory))
}
