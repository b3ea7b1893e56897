package container

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/guest/agent"
)

// trees are the agent's mounts that a sandbox gets.
type trees struct {
	openFiles
	root, tools, cgroup *os.File
	shm                 *os.File   // nil unless it is shared
	mounts              []*os.File // for each of Container.Mounts; may be nil
	masks               map[string]*os.File
}

// buildFiles moves this thread to a new mount namespace, and mounts everything that the container sees. Only /proc is left to
// the first process. So no link of the container can lead the agent to a process, or to a setting of the kernel.
func (s *Sandbox) buildFiles() error {
	t := s.cloneTrees()
	defer t.close()
	if t.err != nil {
		return t.err
	}

	s.mounts = s.files.add(s.guest.createNamespace(mountNamespace))
	if s.files.err != nil {
		return s.files.err
	}
	s.namespaces = append(s.namespaces, s.mounts)

	// /sys and /dev are completed in the agent's root, where no container can redirect a path.
	if err := s.replaceAgentMounts(t); err != nil {
		return fmt.Errorf("prepare /sys and /dev: %w", err)
	}
	if err := s.fillDev(t); err != nil {
		return fmt.Errorf("prepare /dev: %w", err)
	}
	if err := enterRoot(t); err != nil {
		return fmt.Errorf("change the root directory: %w", err)
	}

	s.writeStandardFiles()
	if err := s.attachMounts(t); err != nil {
		return err
	}
	if err := os.MkdirAll(cmp.Or(s.Dir, "/"), 0o755); err != nil {
		return fmt.Errorf("create the working directory: %w", err)
	}
	if err := s.writeSecrets(); err != nil {
		return err
	}

	if s.ReadOnly {
		if err := remount("/", unix.MS_RDONLY); err != nil {
			return err
		}
	}
	return s.createView()
}

func (s *Sandbox) cloneTrees() *trees {
	t := new(trees)
	t.root = t.add(cloneTree(s.root.dir, 0))
	t.tools = t.add(cloneTree(toolsDir, unix.AT_RECURSIVE))

	if s.InPod() {
		t.cgroup = t.add(cloneTree(string(s.cgroup), 0))
	}
	if s.guest.containers[s.IPCOf].ipc != nil {
		t.shm = t.add(cloneTree(filepath.Join(shmDir, s.IPCOf), 0))
	}
	if s.Confined {
		t.masks = cloneMasks(&t.openFiles, maskedInSys)
	}
	for _, m := range s.Mounts {
		t.mounts = append(t.mounts, t.add(m.cloneSource()))
	}
	return t
}

// cloneSource returns the mounted part of a disk or a share, or nil for other mounts.
func (m Mount) cloneSource() (*os.File, error) {
	dir := m.sourceDir()
	if dir == "" {
		return nil, nil
	}

	subpath := m.Subpath
	if m.Content {
		subpath = filepath.Join(abi.ContentName, subpath)
	}
	if m.Subpath != "" && isMissing(dir, subpath) { // a container has deleted it since the boot
		if err := createBeneath(dir, subpath); err != nil {
			return nil, m.mountError(err)
		}
	}

	tree, err := cloneBeneath(dir, subpath)
	if err != nil {
		return nil, m.mountError(err)
	}
	return tree, nil
}

// agentMounts has all mounts on the agent's root directory.
var agentMounts = []string{mountsDir, "/proc", "/sys", "/dev", "/run"}

// replaceAgentMounts gives a container of a pod its own /sys and /dev. The only container of a VM keeps the agent's.
func (s *Sandbox) replaceAgentMounts(t *trees) error {
	if !s.InPod() {
		return nil
	}

	// The new root would hide these mounts. But while the namespace has a whole /proc, a user namespace may mount another one.
	for _, dir := range agentMounts {
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
			return err
		}
	}

	if err := s.mountSys(t); err != nil {
		return err
	}
	if s.Confined {
		return mountOwnDevices(s.devices)
	}
	return mountAt("devtmpfs", "/dev", "devtmpfs", unix.MS_NOSUID, "") // has the same files as the agent's
}

// enterRoot changes the root directory, and takes /sys and /dev along.
func enterRoot(t *trees) error {
	sys := t.add(os.OpenFile("/sys", unix.O_PATH, 0))
	dev := t.add(os.OpenFile("/dev", unix.O_PATH, 0))
	if t.err != nil {
		return t.err
	}
	if err := moveToRoot(t.root); err != nil {
		return err
	}
	return errors.Join(attachTree(sys, "/sys"), attachTree(dev, "/dev"), os.MkdirAll("/proc", 0o755))
}

// attachMounts mounts parents first.
func (s *Sandbox) attachMounts(t *trees) error {
	for i, m := range s.Mounts {
		if s.isOnlySeed(m) {
			continue
		}

		// As in Docker, a mount at /etc does not hide the names.
		var names []*os.File
		if m.Path == "/etc" {
			for _, path := range []string{"/etc/hostname", "/etc/hosts", "/etc/resolv.conf"} {
				names = append(names, t.add(cloneTree(path, 0)))
			}
		}
		if err := m.attach(t.mounts[i]); err != nil {
			return m.mountError(err)
		}
		for _, file := range names {
			if file != nil {
				_ = attachTree(file, file.Name()) // fails if a read-only mount lacks the file
			}
		}

		if isRootCovered() {
			return m.mountError(errors.New("the mount point is a symbolic link to the root directory"))
		}
	}
	return nil
}

// isRootCovered reports whether another mount is on this thread's root directory, and would be that of the programs.
func isRootCovered() bool {
	own, _ := os.Stat("/") // SameFile accepts the nil of a failure
	top, _ := os.Stat("/..")
	return !os.SameFile(own, top)
}

func (s *Sandbox) mountSys(t *trees) error {
	if err := mountAt("sysfs", "/sys", "sysfs", restricted, ""); err != nil {
		return err
	}
	if err := attachTree(t.cgroup, string(rootCgroup)); err != nil {
		return err
	}
	if !s.Confined {
		return nil
	}

	for path, mask := range t.masks {
		if err := attachTree(mask, path); err != nil {
			return err
		}
	}
	return restrictMounts("/sys", unix.MOUNT_ATTR_RDONLY)
}

func (s *Sandbox) fillDev(t *trees) error {
	if err := attachTree(t.tools, ownDir); err != nil {
		return err
	}

	if s.Terminal {
		if err := createEmptyFile("/dev/console"); err != nil {
			return err
		}
	}

	if err := mountAt("devpts", "/dev/pts", "devpts", unix.MS_NOSUID|unix.MS_NOEXEC, "ptmxmode=0666,mode=620,gid=5"); err != nil {
		return err
	}
	s.terminals = s.files.add(os.OpenFile("/dev/pts", unix.O_PATH, 0))
	if s.files.err != nil {
		return s.files.err
	}

	err := mountAt("mqueue", "/dev/mqueue", "mqueue", restricted, "")
	if err != nil && !errors.Is(err, unix.ENODEV) { // a kernel may lack it
		return err
	}
	if t.shm != nil {
		return attachTree(t.shm, "/dev/shm")
	}
	return s.mountShm("/dev/shm")
}

func (c *Container) mountShm(dir string) error {
	const defaultBytes = 64 << 20
	return mountAt("tmpfs", dir, "tmpfs", restricted, "mode=1777,size="+strconv.FormatUint(cmp.Or(c.ShmBytes, defaultBytes), 10))
}

// writeStandardFiles creates the files that Docker gives each container. No program needs them to start.
func (s *Sandbox) writeStandardFiles() {
	// These exist after the first start.
	_ = unix.Mknod("/.dockerenv", unix.S_IFREG|0o755, 0) // programs and systemd detect a container by this file
	_ = os.Mkdir("/etc", 0o755)
	_ = os.Symlink("/proc/mounts", "/etc/mtab")
	if s.guest.devices[modulesDisk] != "" {
		linkModulesInImage()
	}

	if err := s.writeNames(s.options.Hostname, s.AddressedNets(s.options.Nets)); err != nil {
		s.guest.warn(s.Name, err)
	}
	if err := s.drawMachineID(s.root.hasRun); err != nil {
		s.guest.warn(s.Name, err)
	}
	s.root.hasRun = true
}

func (s *Sandbox) writeSecrets() error {
	// systemd would mount its own /run over the secrets.
	if len(s.options.Secrets) > 0 && s.RunsSystemd() {
		if err := agent.EnsureInMemory("/run"); err != nil {
			return err
		}
	}
	return agent.WriteSecrets(s.options.Secrets)
}

// createView sets the namespace for copies and for the lookup of users. A confined container can create a file for any
// device, and the filter of devices does not apply to the agent. So the agent gets a copy of the mounts in which no device
// can be opened, and /proc stays empty.
func (s *Sandbox) createView() error {
	if !s.Confined {
		s.view = s.mounts
		return nil
	}

	s.view = s.files.add(s.guest.createNamespace(mountNamespace))
	if s.files.err != nil {
		return s.files.err
	}
	return restrictMounts("/", unix.MOUNT_ATTR_NODEV)
}

// restrictMounts is restrictTree for the mount at a path.
func restrictMounts(path string, attribute uint64) error {
	tree, err := os.OpenFile(path, unix.O_PATH, 0)
	if err != nil {
		return err
	}
	defer tree.Close()
	return restrictTree(tree, attribute)
}

// Docker hides these paths from a container, or makes them read-only.
var (
	maskedInSys  = []string{"/sys/firmware", "/sys/devices/virtual/powercap"}
	maskedInProc = []string{
		"/proc/acpi", "/proc/asound", "/proc/interrupts", "/proc/kcore", "/proc/keys", "/proc/latency_stats", "/proc/sched_debug",
		"/proc/scsi", "/proc/timer_list", "/proc/timer_stats",
	}
	readOnlyInProc = []string{"/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"}
)

// cloneMasks returns an empty, read-only tree for each of the paths that the kernel has. The trees are the agent's, because
// a container may have replaced its /dev/null.
func cloneMasks(opened *openFiles, paths []string) map[string]*os.File {
	masks := map[string]*os.File{}
	for _, path := range paths {
		info, err := os.Stat(path)
		if err != nil {
			continue
		}

		source := os.DevNull
		if info.IsDir() {
			source = emptyDir
		}
		mask, err := cloneTree(source, 0)
		if err == nil {
			err = restrictTree(mask, unix.MOUNT_ATTR_RDONLY)
		}
		masks[path] = opened.add(mask, err)
	}
	return masks
}
