package container

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/guest/modprobe"
)

// System has the kernel's file systems for the program, as a descriptor for each of systemDirs.
type System []int

var systemDirs = []string{"/proc", "/sys", "/dev"}

const (
	// systemDir has these file systems until Enter.
	systemDir = "/blixard/system"
	// restricted are the mount flags of most of these file systems.
	restricted = unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC
)

// Prepare does the part of the set-up that is the same for all VMs, so that a template includes it.
func Prepare() (s System, err error) {
	if err := prepareGuest(); err != nil {
		return nil, fmt.Errorf("prepare the guest: %w", err)
	}

	for _, dir := range systemDirs {
		fd, err := unix.Open(systemDir+dir, unix.O_PATH|unix.O_CLOEXEC, 0)
		if err != nil {
			return nil, fmt.Errorf("open the mount for %s: %w", dir, err)
		}
		s = append(s, fd)
	}
	return s, nil
}

func prepareGuest() error {
	if err := mountSystem(); err != nil {
		return err
	}
	if err := setDefaults(); err != nil {
		return err
	}
	for _, dir := range []string{rootDir, imageDir, layerDir} {
		if err := os.Mkdir(dir, 0o755); err != nil {
			return err
		}
	}
	return nil
}

var systemMounts = []struct {
	kind, dir string
	flags     uintptr
	options   string
}{
	{"proc", "/proc", restricted, ""},
	{"sysfs", "/sys", restricted, ""},
	{"cgroup2", "/sys/fs/cgroup", restricted, ""},
	{"devtmpfs", "/dev", unix.MS_NOSUID, ""},
	{"devpts", "/dev/pts", unix.MS_NOSUID | unix.MS_NOEXEC, "ptmxmode=0666,mode=620,gid=5"},
	{"mqueue", "/dev/mqueue", restricted, ""},
	{"tmpfs", "/dev/shm", restricted, "mode=1777,size=64m"},
}

// deviceLinks has the targets of the symbolic links in /dev.
var deviceLinks = map[string]string{
	"/dev/fd":     "/proc/self/fd",
	"/dev/stdin":  "/proc/self/fd/0",
	"/dev/stdout": "/proc/self/fd/1",
	"/dev/stderr": "/proc/self/fd/2",
	"/dev/core":   "/proc/kcore",
}

// mountSystem mounts the kernel's file systems below systemDir.
func mountSystem() error {
	for _, m := range systemMounts {
		err := mountAt(m.kind, systemDir+m.dir, m.kind, m.flags, m.options)
		if err != nil && !errors.Is(err, unix.ENODEV) { // a kernel may lack mqueue
			return err
		}
	}

	// All mounts of devtmpfs have the same files, so those in the agent's /dev are also in that of the program.
	for link, target := range deviceLinks {
		if err := os.Symlink(target, link); err != nil {
			return err
		}
	}
	return fillOwnDir()
}

// fillOwnDir creates ModulesDir, and mounts the agent at abi.AgentPath.
func fillOwnDir() error {
	if err := os.MkdirAll(ModulesDir, 0o755); err != nil {
		return err
	}
	if err := os.WriteFile(abi.AgentPath, nil, 0o755); err != nil {
		return err
	}
	err := unix.Mount("/init", systemDir+abi.AgentPath, "", unix.MS_BIND, "")
	return os.NewSyscallError("mount the agent", err)
}

// attachSystem moves the kernel's file systems to the new root, and creates the files that Docker gives each container.
func (c *Config) attachSystem(s System) error {
	for i, dir := range systemDirs {
		if err := moveSystemMount(s[i], dir); err != nil {
			return fmt.Errorf("mount %s: %w", dir, err)
		}
	}
	if c.ShmBytes != 0 {
		options := fmt.Sprint("size=", c.ShmBytes)
		if err := mountAt("tmpfs", "/dev/shm", "tmpfs", restricted|unix.MS_REMOUNT, options); err != nil {
			return err
		}
	}

	// These exist after the first start, and no program needs them to start.
	_ = unix.Mknod("/.dockerenv", unix.S_IFREG|0o755, 0) // programs and systemd detect a container by this file
	_ = os.Mkdir("/etc", 0o755)
	_ = os.Symlink("/proc/mounts", "/etc/mtab")
	return nil
}

// moveSystemMount moves a mount to a directory, and closes its descriptor.
func moveSystemMount(fd int, dir string) error {
	defer unix.Close(fd) // only a path

	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return unix.MoveMount(fd, "", unix.AT_FDCWD, dir, unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_SYMLINKS)
}

// defaultSysctls give a program what it has under Docker. The kernel would derive its limits from the small memory of a guest.
var defaultSysctls = [][2]string{
	{"net.ipv4.ip_unprivileged_port_start", "0"},
	{"net.ipv4.ping_group_range", "0 2147483647"},
	{"fs.file-max", "9223372036854775807"},
	{"kernel.threads-max", "1048576"},
	{"kernel.pid_max", "4194304"},
}

// configureKernel sets the names, parameters and limits that all processes inherit.
func (c *Config) configureKernel() error {
	if err := unix.Sethostname([]byte(c.Hostname)); err != nil {
		return fmt.Errorf("set the host name: %w", err)
	}
	if c.DomainName != "" {
		if err := unix.Setdomainname([]byte(c.DomainName)); err != nil {
			return fmt.Errorf("set the domain name: %w", err)
		}
	}
	if err := setSysctls(c.Sysctls); err != nil {
		return err
	}

	if c.Limits.Pids == 0 {
		return nil
	}
	return limitPids(c.Limits.Pids)
}

// setDefaults sets the limits and parameters that don't depend on the VM.
func setDefaults() error {
	limits := map[int]uint64{
		unix.RLIMIT_NOFILE:     1 << 20,
		unix.RLIMIT_SIGPENDING: 1 << 16,
		unix.RLIMIT_NPROC:      unix.RLIM_INFINITY,
		unix.RLIMIT_CORE:       unix.RLIM_INFINITY,
	}
	for resource, n := range limits {
		if err := unix.Setrlimit(resource, &unix.Rlimit{Cur: n, Max: n}); err != nil {
			return os.NewSyscallError("setrlimit", err)
		}
	}

	// For huge pages, the kernel would keep up to 5% of a small guest free, which is more than the guest has besides the program's memory.
	const (
		leastFreeKiB = 2 << 10
		mostFreeKiB  = 64 << 10
	)
	var info unix.Sysinfo_t
	_ = unix.Sysinfo(&info) // fails only for a bad pointer
	totalKiB := info.Totalram >> 10
	keptFreeKiB := min(max(totalKiB/256, leastFreeKiB), mostFreeKiB)

	if err := setSysctls(defaultSysctls); err != nil {
		return err
	}
	return setSysctl("vm.min_free_kbytes", fmt.Sprint(keptFreeKiB))
}

func setSysctls(list [][2]string) error {
	for _, pair := range list {
		name := pair[0]
		value := pair[1]
		if err := setSysctl(name, value); err != nil {
			return err
		}
	}
	return nil
}

// The cgroups of a program with Limits.Pids. Commands have their own, because systemd lets no process join the one that it divides.
const (
	limitedCgroup = "/sys/fs/cgroup/program"
	MainCgroup    = limitedCgroup + "/main"
	CommandCgroup = limitedCgroup + "/commands"
)

func limitPids(limit uint32) error {
	if err := createLimitedCgroups(limit); err != nil {
		return fmt.Errorf("limit the number of processes: %w", err)
	}
	return nil
}

func createLimitedCgroups(maxPids uint32) error {
	if err := os.WriteFile("/sys/fs/cgroup/cgroup.subtree_control", []byte("+pids"), 0); err != nil {
		return err
	}
	if err := os.MkdirAll(MainCgroup, 0o755); err != nil {
		return err
	}
	if err := os.Mkdir(CommandCgroup, 0o755); err != nil {
		return err
	}
	return os.WriteFile(limitedCgroup+"/pids.max", fmt.Append(nil, maxPids), 0)
}

func setSysctl(name, value string) error {
	path := "/proc/sys/" + strings.ReplaceAll(name, ".", "/")
	if err := writeExisting(path, value+"\n"); err != nil {
		cause := errors.Unwrap(err) // without the path
		return fmt.Errorf("set the kernel parameter %s to %q: %w", name, value, cause)
	}
	return nil
}

// writeExisting writes to a file of the kernel. Unlike os.WriteFile, it does not try to create the file.
func writeExisting(path, text string) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	_ = f.Close() // the write itself sets the parameter
	return err
}

// offerModules lets the kernel load modules on demand, with the agent as its modprobe. The modprobe of an image finds them, too.
func offerModules(p boot.Params) error {
	device, found := findModulesDisk(p)
	if !found {
		return nil
	}

	helper := filepath.Join(ownDir, modprobe.Name)
	mountErr := mountAt(device, ModulesDir, "erofs", unix.MS_RDONLY, "")
	linkErr := os.Symlink(abi.AgentPath, helper)
	if err := cmp.Or(mountErr, linkErr); err != nil {
		return err
	}

	// The program starts also after an error here, so each step is tried.
	helperErr := setSysctl("kernel.modprobe", helper)
	devicesErr := modprobe.CreateDevices(ModulesDir)
	if err := cmp.Or(helperErr, devicesErr); err != nil {
		return err
	}
	return linkModulesInImage()
}

// findModulesDisk does not wait, because the disks appear together, and the others have been found.
func findModulesDisk(p boot.Params) (device string, found bool) {
	if device, ok := knownDisks[modulesDisk]; ok {
		return device, true
	}
	name, err := p.FindDisk(os.DirFS("/sys/block"), modulesDisk)
	return "/dev/" + name, err == nil
}

// linkModulesInImage links /lib/modules/RELEASE to ModulesDir.
func linkModulesInImage() error {
	var system unix.Utsname
	if err := unix.Uname(&system); err != nil {
		return err
	}
	release := unix.ByteSliceToString(system.Release[:])

	if info, err := os.Stat("/lib"); err == nil && info.IsDir() { // an image without /lib has no modprobe
		_ = os.Mkdir("/lib/modules", 0o755)
		_ = os.Symlink(ModulesDir, "/lib/modules/"+release) // both may exist
	}
	return nil
}

// KilledForMemory reports whether the kernel has killed a process for lack of memory.
func KilledForMemory() bool {
	counters, _ := os.ReadFile("/proc/vmstat")
	_, count, found := strings.Cut(string(counters), "\noom_kill ")
	return found && !strings.HasPrefix(count, "0")
}
