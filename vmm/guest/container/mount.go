package container

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/archive"
	"github.com/blixard/blixard/vmm/guest/boot"
)

// The names of the disks with the image and the writable layer.
const (
	imageDisk = "root"
	layerDisk = "layer"
)

const (
	rootDir  = "/blixard/root"
	imageDir = "/blixard/image"
	layerDir = "/blixard/layer"
	// stagingDir is where a volume is mounted while it is filled.
	stagingDir = "/dev/.volume"
)

// Enter makes the image the root directory of this process, and mounts everything that the program
// sees. Enter reports whether the writable layer was used by an earlier start.
func (c *Config) Enter(p boot.Params) (used bool, err error) {
	if used, err = mountRoot(p); err != nil {
		return used, err
	}
	if c.layer, err = os.Open(layerDir); err != nil {
		return used, err
	}
	if err := switchRoot(); err != nil {
		return used, err
	}
	if err := WriteNames(c.Hostname, p.Nets.List()); err != nil && !errors.Is(err, unix.ENOSPC) { // a full VM must start, to be cleaned up
		return used, err
	}
	for _, m := range c.Mounts {
		if err := m.mountInRoot(p); err != nil {
			return used, fmt.Errorf("mount %s%s at %s: %w", m.Disk, m.Share, m.Path, err)
		}
	}
	return used, os.MkdirAll(cmp.Or(c.Dir, "/"), 0o755)
}

// Layer returns the root of the writable layer, to which no path leads after Enter; nil if Enter has failed earlier.
func (c *Config) Layer() *os.File { return c.layer }

// Leave writes all data to the disks. The volumes are unmounted, because a read-only disk can't
// replay a journal.
func (c *Config) Leave() {
	unix.Sync()
	for _, m := range slices.Backward(c.Mounts) {
		_ = unix.Unmount(m.Path, unix.MNT_DETACH) // the program may have unmounted it
	}
}

func mountRoot(p boot.Params) (used bool, err error) {
	image, err := findDisk(p, imageDisk)
	if err != nil {
		return false, err
	}
	layer, err := findDisk(p, layerDisk)
	if err != nil {
		return false, err
	}
	if err := mountAt(image, imageDir, "erofs", unix.MS_RDONLY, ""); err != nil {
		return false, err
	}
	if err := mountExt4(layer, layerDir, false); err != nil {
		return false, err
	}
	upper, work := filepath.Join(layerDir, "upper"), filepath.Join(layerDir, "work")
	_, err = os.Stat(upper)
	used = err == nil
	if err := errors.Join(os.MkdirAll(upper, 0o755), os.MkdirAll(work, 0o755)); err != nil {
		return used, err
	}
	return used, mountAt("overlay", rootDir, "overlay", 0, "lowerdir="+imageDir+",upperdir="+upper+",workdir="+work)
}

// switchRoot does what switch_root(8) does: an initramfs does not support pivot_root. Afterwards,
// absolute links of the image lead to places in the image.
func switchRoot() error {
	if err := cmp.Or(os.Chdir(rootDir), unix.Mount(".", "/", "", unix.MS_MOVE, ""), unix.Chroot("."), os.Chdir("/")); err != nil {
		return fmt.Errorf("change the root directory: %w", err)
	}
	for _, m := range []struct{ kind, dir, options string }{
		{"proc", "/proc", ""}, {"sysfs", "/sys", ""}, {"cgroup2", "/sys/fs/cgroup", ""}, {"devtmpfs", "/dev", ""},
		{"devpts", "/dev/pts", "ptmxmode=0666,mode=620,gid=5"}, {"tmpfs", "/dev/shm", "mode=1777"},
	} {
		if err := mountAt(m.kind, m.dir, m.kind, 0, m.options); err != nil {
			return err
		}
	}
	for name, target := range map[string]string{"fd": "", "stdin": "/0", "stdout": "/1", "stderr": "/2"} {
		if err := os.Symlink("/proc/self/fd"+target, "/dev/"+name); err != nil {
			return err
		}
	}
	// As in Docker, every user may use ping and ports below 1024.
	return errors.Join(
		os.WriteFile("/proc/sys/net/ipv4/ip_unprivileged_port_start", []byte("0"), 0),
		os.WriteFile("/proc/sys/net/ipv4/ping_group_range", []byte("0 2147483647"), 0))
}

func (m Mount) mountInRoot(p boot.Params) error {
	if m.Share != "" {
		var flags uintptr
		if m.ReadOnly {
			flags = unix.MS_RDONLY
		}
		return mountAt(m.Share, m.Path, "virtiofs", flags, "")
	}
	device, err := findDisk(p, m.Disk)
	if err != nil {
		return err
	}
	if m.ReadOnly {
		return mountExt4(device, m.Path, true)
	}
	defer os.Remove(stagingDir)
	if err := cmp.Or(os.MkdirAll(m.Path, 0o755), mountExt4(device, stagingDir, false)); err != nil {
		return err
	}
	if err := fillVolume(stagingDir, m.Path); err != nil {
		return fmt.Errorf("copy the files of the image to the volume: %w", err)
	}
	return unix.Mount(stagingDir, m.Path, "", unix.MS_MOVE, "")
}

// fillVolume gives a new volume the files, the owner and the mode that the image has at its place.
// A new volume has only lost+found, which databases reject. Under another name, it marks an unfinished copy.
func fillVolume(volume, from string) error {
	unfinished := filepath.Join(volume, ".blixard-unfinished")
	if entries, err := os.ReadDir(volume); err == nil && len(entries) == 1 && entries[0].Name() == "lost+found" {
		if err := os.Rename(filepath.Join(volume, "lost+found"), unfinished); err != nil {
			return err
		}
	}
	if _, err := os.Stat(unfinished); err != nil {
		return nil
	}
	r, w := io.Pipe()
	defer r.Close()
	go func() { w.CloseWithError(archive.Pack(w, from+"/.", false)) }()
	var st unix.Stat_t
	if err := cmp.Or(archive.Unpack(r, volume, archive.Options{KeepOwners: true, KeepSetID: true}), unix.Stat(from, &st)); err != nil {
		return err
	}
	if err := cmp.Or(os.Chown(volume, int(st.Uid), int(st.Gid)), unix.Chmod(volume, st.Mode&0o7777)); err != nil {
		return err
	}
	unix.Sync()
	return os.Remove(unfinished)
}

// WriteNames writes the files by which programs find the name of the guest and a name server. As in
// Docker, each start writes them again: a clone has another name, and a network may have changed.
func WriteNames(hostname string, nets []boot.Net) error {
	if err := os.MkdirAll("/etc", 0o755); err != nil {
		return err
	}
	for name, text := range map[string]string{
		"/etc/hostname":    hostname + "\n",
		"/etc/hosts":       boot.Hosts(hostname, nets),
		"/etc/resolv.conf": boot.ResolvConf(nets),
	} {
		if old, _ := os.ReadFile(name); text == "" || string(old) == text {
			continue
		}
		if err := os.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) { // it may be a link
			return err
		}
		if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
			return err
		}
	}
	return nil
}

// diskTimeout is how long a disk may take to appear.
const diskTimeout = 10 * time.Second

// findDisk waits for the disk with a name, and returns its device.
func findDisk(p boot.Params, name string) (string, error) {
	for end := time.Now().Add(diskTimeout); ; time.Sleep(5 * time.Millisecond) {
		if device, err := p.FindDisk(os.DirFS("/sys/block"), name); err == nil || time.Now().After(end) {
			return "/dev/" + device, err
		}
	}
}

func mountAt(source, dir, kind string, flags uintptr, options string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil && !errors.Is(err, unix.EROFS) {
		return err
	}
	if err := unix.Mount(source, dir, kind, flags, options); err != nil {
		return fmt.Errorf("mount %s (%s) at %s: %w", source, kind, dir, err)
	}
	return nil
}

func ioctl(f *os.File, request uintptr, value *uint64) error {
	if _, _, no := unix.Syscall(unix.SYS_IOCTL, f.Fd(), request, uintptr(unsafe.Pointer(value))); no != 0 {
		return no
	}
	return nil
}
