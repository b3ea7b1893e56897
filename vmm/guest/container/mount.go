package container

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/boot"
)

// The names of the disks with the image, the writable layer and the kernel's modules.
const (
	imageDisk         = "root"
	writableLayerDisk = "writable-layer"
	modulesDisk       = "kernel-modules"
)

const (
	rootDir  = "/blixard/root"
	imageDir = "/blixard/image"
	layerDir = "/blixard/layer"
	ownDir   = "/dev/.blixard" // has abi.AgentPath
	// ModulesDir has the kernel's modules after Enter.
	ModulesDir = ownDir + "/modules"
	// stagingDir is where a volume is mounted while it is filled.
	stagingDir = ownDir + "/volume"
)

// Enter makes the image the root directory of this process, and mounts everything that the program
// sees. Enter reports whether the writable layer was used by an earlier start. Problems that need not
// stop the program go to warn: a VM must start, so that its user can repair it.
func (c *Config) Enter(system System, p boot.Params, warn func(error)) (used bool, err error) {
	layer, err := findDisk(p, writableLayerDisk)
	if err != nil {
		return false, err
	}
	used, err = c.mountRoot(p, layer, warn)
	if err != nil {
		return used, err
	}
	c.layer, err = os.Open(layerDir)
	if err != nil {
		return used, fmt.Errorf("open the writable layer: %w", err)
	}
	defer restoreReserve(layer, c.layer)

	if err := c.switchRoot(system); err != nil {
		return used, err
	}
	if err := offerModules(p); err != nil {
		warn(err)
	}
	if err := c.writeNames(c.Hostname, p.Nets.List()); err != nil {
		warn(err)
	}
	if err := c.drawMachineID(used); err != nil {
		warn(err)
	}

	c.scanPartitions()
	if err := c.configureKernel(); err != nil {
		return used, err
	}
	firstStart := !used
	if err := c.mountAll(p, firstStart); err != nil {
		return used, err
	}
	if err := os.MkdirAll(cmp.Or(c.Dir, "/"), 0o755); err != nil {
		return used, fmt.Errorf("create the working directory: %w", err)
	}

	if !c.ReadOnly {
		return used, nil
	}
	return used, remountRoot(unix.MS_RDONLY)
}

// mountAll mounts parents first. As in Docker, a new volume below another mount gets the files of the image,
// and not those of that mount. Projects rely on this for node_modules.
func (c *Config) mountAll(p boot.Params, firstStart bool) error {
	// The directories of the image are cloned before another mount hides them.
	hidden := map[int]int{} // their descriptors, by the index of their volume
	for i, m := range c.Mounts {
		if !m.isNestedVolume(c.Mounts[:i]) {
			continue
		}
		_ = os.MkdirAll(m.Path, 0o755) // a VM with a full writable layer must start
		tree, err := unix.OpenTree(unix.AT_FDCWD, m.Path+"/", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		if err == nil {
			defer unix.Close(tree)
			hidden[i] = tree
		}
	}

	for i, m := range c.Mounts {
		if tree, ok := hidden[i]; ok {
			if err := attachTree(tree, m.Path); err != nil {
				return m.mountError(err)
			}
		}
		if err := m.mountInRoot(p, firstStart); err != nil {
			return m.mountError(err)
		}
	}
	return nil
}

// isNestedVolume reports whether m is a volume below one of the earlier mounts, and the first mount at its path.
func (m Mount) isNestedVolume(earlier []Mount) bool {
	if m.Disk == "" || m.Content {
		return false
	}

	isNested := false
	for _, other := range earlier {
		if other.Path == m.Path {
			return false
		}
		if strings.HasPrefix(m.Path, other.Path+"/") {
			isNested = true
		}
	}
	return isNested
}

func (m Mount) mountError(err error) error {
	return fmt.Errorf("mount %s at %s: %w", cmp.Or(m.Disk, m.Share, m.Bind), m.Path, err)
}

// attachTree mounts the result of open_tree(2) at a directory, which it creates if necessary.
func attachTree(tree int, dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return unix.MoveMount(tree, "", unix.AT_FDCWD, dir+"/", unix.MOVE_MOUNT_F_EMPTY_PATH)
}

// remountRoot makes the root directory read-only (unix.MS_RDONLY) or writable (0).
func remountRoot(flags uintptr) error {
	err := unix.Mount("", "/", "", unix.MS_REMOUNT|unix.MS_BIND|flags, "")
	return os.NewSyscallError("remount the root directory", err)
}

// WritableLayer returns the root of the writable layer, to which no path leads after Enter; nil if Enter has failed earlier.
func (c *Config) WritableLayer() *os.File { return c.layer }

// Leave writes all data to the disks. The volumes are unmounted, because a read-only disk can't
// replay a journal.
func (c *Config) Leave() {
	unix.Sync()
	for _, m := range slices.Backward(c.Mounts) {
		_ = unix.Unmount(m.Path, unix.MNT_DETACH) // the program may have unmounted it
	}
}

// mountRoot mounts the overlay at rootDir, and reports whether its writable layer has existed before.
func (c *Config) mountRoot(p boot.Params, layer string, warn func(error)) (used bool, err error) {
	image, err := findDisk(p, imageDisk)
	if err != nil {
		return false, err
	}
	if err := mountAt(image, imageDir, "erofs", unix.MS_RDONLY, ""); err != nil {
		return false, err
	}
	if err := mountExt4(layer, layerDir); err != nil {
		return false, fmt.Errorf("prepare the writable layer: %w", err)
	}
	releaseReserve(layer, layerDir)

	upper, work := chooseWritableLayer(layerDir, c.WritableLayers, warn)
	_, statErr := os.Stat(upper)
	used = statErr == nil
	upperErr := os.MkdirAll(upper, 0o755)
	workErr := os.MkdirAll(work, 0o755)
	if err := errors.Join(upperErr, workErr); err != nil {
		return used, fmt.Errorf("prepare the writable layer: %w", err)
	}

	options := "lowerdir=" + imageDir + ",upperdir=" + upper + ",workdir=" + work
	return used, mountAt("overlay", rootDir, "overlay", 0, options)
}

// chooseWritableLayer returns the directories of the first of some writable layers on a disk, and deletes the older layers that are not
// among them. A newer one stays: the cluster was restored from a backup that does not know it.
func chooseWritableLayer(disk string, layers []uint64, warn func(error)) (upper, work string) {
	if len(layers) == 0 {
		layers = []uint64{0}
	}

	entries, _ := os.ReadDir(disk) // the mount reports what matters
	for _, entry := range entries {
		kind, number, isLayer := parseLayerDir(entry.Name())
		if !isLayer || slices.Contains(layers, number) {
			continue
		}

		switch {
		case number < slices.Max(layers):
			if err := os.RemoveAll(filepath.Join(disk, entry.Name())); err != nil {
				warn(fmt.Errorf("delete an old writable layer: %w", err))
			}
		case kind == "upper": // one warning for the two directories
			warn(fmt.Errorf("the writable layer %d is newer than the spec of the VM, so its files are not visible", number))
		}
	}

	suffix := ""
	if layers[0] != 0 {
		suffix = fmt.Sprintf("-%d", layers[0])
	}
	return filepath.Join(disk, "upper"+suffix), filepath.Join(disk, "work"+suffix)
}

// parseLayerDir parses a name such as upper-3 or work-3. The directories of layer 0 have no number.
func parseLayerDir(name string) (kind string, number uint64, ok bool) {
	kind, digits, _ := strings.Cut(name, "-")
	if kind != "upper" && kind != "work" {
		return "", 0, false
	}
	if digits == "" {
		return kind, 0, true
	}
	number, err := strconv.ParseUint(digits, 10, 64)
	return kind, number, err == nil
}

// switchRoot does what switch_root(8) does: an initramfs does not support pivot_root. Afterwards,
// absolute links of the image lead to places in the image.
func (c *Config) switchRoot(system System) error {
	if err := moveToRoot(rootDir); err != nil {
		return fmt.Errorf("change the root directory: %w", err)
	}
	return c.attachSystem(system)
}

// moveToRoot makes the mount at dir the root directory and the working directory.
func moveToRoot(dir string) error {
	if err := os.Chdir(dir); err != nil {
		return err
	}
	if err := unix.Mount(".", "/", "", unix.MS_MOVE, ""); err != nil {
		return err
	}
	if err := unix.Chroot("."); err != nil {
		return err
	}
	return os.Chdir("/")
}

// mountInRoot mounts m at its path. firstStart is set at the first start of a VM.
func (m Mount) mountInRoot(p boot.Params, firstStart bool) error {
	if m.Tmpfs != nil {
		return m.Tmpfs.mount(m.Path)
	}
	if m.Bind != "" {
		return m.mountBind()
	}
	if m.Content {
		return m.mountContent(p)
	}
	if m.Share != "" {
		return mountAt(m.Share, m.Path, "virtiofs", m.flags(), "")
	}

	device, err := findDisk(p, m.Disk)
	if err != nil {
		return err
	}
	return m.mountVolume(device, firstStart)
}

// flags returns the flags of mount(2) for a share or for content.
func (m Mount) flags() uintptr {
	if m.ReadOnly {
		return unix.MS_RDONLY
	}
	return 0
}

// mount mounts a tmpfs. As in Docker, it has the mode of an existing directory, unless its options have one.
func (t Tmpfs) mount(dir string) error {
	var st unix.Stat_t
	if unix.Stat(dir, &st) != nil {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
		if err := unix.Chmod(dir, 0o1777); err != nil { // later starts find this mode
			return err
		}
		if err := unix.Stat(dir, &st); err != nil {
			return err
		}
	}

	options := fmt.Sprintf("mode=%o,%s", st.Mode&0o7777, t.Data)
	return mountAt("tmpfs", dir, "tmpfs", uintptr(t.Flags), options)
}

// diskTimeout is how long a disk may take to appear.
const diskTimeout = 10 * time.Second

// findDisk waits for the disk with a name, and returns its device.
func findDisk(p boot.Params, name string) (string, error) {
	if device, ok := knownDisks[name]; ok {
		return device, nil
	}

	deadline := time.Now().Add(diskTimeout)
	for {
		device, err := p.FindDisk(os.DirFS("/sys/block"), name)
		if err == nil || time.Now().After(deadline) {
			return "/dev/" + device, err
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// mountAt mounts a file system at a directory, which it creates if necessary.
func mountAt(source, dir, kind string, flags uintptr, options string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil && !errors.Is(err, unix.EROFS) {
		return err
	}
	if err := unix.Mount(source, dir, kind, flags, options); err != nil {
		return fmt.Errorf("mount %s (%s) at %s: %w", source, kind, dir, err)
	}
	return nil
}

func ioctl[T any](f *os.File, request uintptr, value *T) error {
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), request, uintptr(unsafe.Pointer(value)))
	if errno != 0 {
		return errno
	}
	return nil
}
