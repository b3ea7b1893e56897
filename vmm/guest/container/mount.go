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
	ownDir   = "/dev/.blixard"
	// AgentPath is the agent's program after Enter.
	AgentPath = ownDir + "/agent"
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
	if used, err = c.mountRoot(p, layer, warn); err != nil {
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
	for _, err := range []error{offerModules(p), c.writeNames(c.Hostname, p.Nets.List()), c.drawMachineID(used)} {
		if err != nil {
			warn(err)
		}
	}

	c.scanPartitions()
	if err := c.configureKernel(); err != nil {
		return used, err
	}
	if err := c.mountAll(p, !used); err != nil {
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
func (c *Config) mountAll(p boot.Params, firstStart bool) (err error) {
	hidden := map[int]int{} // directories of the image, by the index of their volume
	for i, m := range c.Mounts {
		isNested := slices.ContainsFunc(c.Mounts[:i], func(o Mount) bool { return strings.HasPrefix(m.Path, o.Path+"/") })
		if m.Disk == "" || m.Content || !isNested {
			continue
		}
		if slices.ContainsFunc(c.Mounts[:i], func(o Mount) bool { return o.Path == m.Path }) {
			continue
		}
		_ = os.MkdirAll(m.Path, 0o755) // a VM with a full writable layer must start
		if tree, err := unix.OpenTree(unix.AT_FDCWD, m.Path+"/", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC); err == nil {
			defer unix.Close(tree)
			hidden[i] = tree
		}
	}

	for i, m := range c.Mounts {
		if tree, ok := hidden[i]; ok {
			err = cmp.Or(os.MkdirAll(m.Path, 0o755), unix.MoveMount(tree, "", unix.AT_FDCWD, m.Path+"/", unix.MOVE_MOUNT_F_EMPTY_PATH))
		}
		if err == nil {
			err = m.mountInRoot(p, firstStart)
		}
		if err != nil {
			return fmt.Errorf("mount %s%s at %s: %w", m.Disk, m.Share, m.Path, err)
		}
	}
	return nil
}

func remountRoot(flags uintptr) error {
	return os.NewSyscallError("remount the root directory", unix.Mount("", "/", "", unix.MS_REMOUNT|unix.MS_BIND|flags, ""))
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
	_, err = os.Stat(upper)
	used = err == nil
	if err := errors.Join(os.MkdirAll(upper, 0o755), os.MkdirAll(work, 0o755)); err != nil {
		return used, fmt.Errorf("prepare the writable layer: %w", err)
	}
	return used, mountAt("overlay", rootDir, "overlay", 0, "lowerdir="+imageDir+",upperdir="+upper+",workdir="+work)
}

// chooseWritableLayer returns the directories of the first of some writable layers on a disk, and deletes the older layers that are not
// among them. A newer one stays: the cluster was restored from a backup that does not know it.
func chooseWritableLayer(disk string, layers []uint64, warn func(error)) (upper, work string) {
	if len(layers) == 0 {
		layers = []uint64{0}
	}
	entries, _ := os.ReadDir(disk) // the mount reports what matters
	for _, e := range entries {
		kind, number, _ := strings.Cut(e.Name(), "-")
		n, err := strconv.ParseUint(cmp.Or(number, "0"), 10, 64)
		isLayer := err == nil && (kind == "upper" || kind == "work")
		if !isLayer || slices.Contains(layers, n) {
			continue
		}

		switch {
		case n < slices.Max(layers):
			if err := os.RemoveAll(filepath.Join(disk, e.Name())); err != nil {
				warn(fmt.Errorf("delete an old writable layer: %w", err))
			}
		case kind == "upper":
			warn(fmt.Errorf("the writable layer %d is newer than the spec of the VM, so its files are not visible", n))
		}
	}

	suffix := strings.TrimSuffix(fmt.Sprint("-", layers[0]), "-0")
	return filepath.Join(disk, "upper"+suffix), filepath.Join(disk, "work"+suffix)
}

// switchRoot does what switch_root(8) does: an initramfs does not support pivot_root. Afterwards,
// absolute links of the image lead to places in the image.
func (c *Config) switchRoot(system System) error {
	if err := cmp.Or(os.Chdir(rootDir), unix.Mount(".", "/", "", unix.MS_MOVE, ""), unix.Chroot("."), os.Chdir("/")); err != nil {
		return fmt.Errorf("change the root directory: %w", err)
	}
	return c.attachSystem(system)
}

// mountInRoot mounts m at its path. firstStart is set at the first start of a VM.
func (m Mount) mountInRoot(p boot.Params, firstStart bool) error {
	if m.Tmpfs != nil {
		return m.Tmpfs.mount(m.Path)
	}
	if m.Content {
		return m.mountContent(p)
	}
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
	return m.mountVolume(device, firstStart)
}

// mount mounts a tmpfs. As in Docker, it has the mode of an existing directory, unless its options have one.
func (t Tmpfs) mount(dir string) error {
	var st unix.Stat_t
	if unix.Stat(dir, &st) != nil {
		if err := cmp.Or(os.MkdirAll(dir, 0o755), unix.Chmod(dir, 0o1777), unix.Stat(dir, &st)); err != nil { // later starts find this mode
			return err
		}
	}
	return mountAt("tmpfs", dir, "tmpfs", uintptr(t.Flags), fmt.Sprintf("mode=%o,%s", st.Mode&0o7777, t.Data))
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
	if _, _, no := unix.Syscall(unix.SYS_IOCTL, f.Fd(), request, uintptr(unsafe.Pointer(value))); no != 0 {
		return no
	}
	return nil
}
