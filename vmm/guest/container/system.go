package container

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/guest/modprobe"
)

// System has the kernel's file systems for the program, as a descriptor for each of systemDirs.
type System []int

var systemDirs = []string{"/proc", "/sys", "/dev"}

const (
	// systemDir has these file systems until Enter.
	systemDir = "/blixard/system"
	plain     = unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC
)

// Prepare does the part of the set-up that is the same for all VMs, so that a template includes it.
func Prepare() (s System, err error) {
	if err := cmp.Or(mountSystem(), setDefaults(), os.Mkdir(rootDir, 0o755), os.Mkdir(imageDir, 0o755), os.Mkdir(layerDir, 0o755)); err != nil {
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

func mountSystem() error {
	for _, m := range []struct {
		kind, dir string
		flags     uintptr
		options   string
	}{
		{"proc", "/proc", plain, ""}, {"sysfs", "/sys", plain, ""}, {"cgroup2", "/sys/fs/cgroup", plain, ""}, {"devtmpfs", "/dev", unix.MS_NOSUID, ""},
		{"devpts", "/dev/pts", plain &^ unix.MS_NODEV, "ptmxmode=0666,mode=620,gid=5"}, {"mqueue", "/dev/mqueue", plain, ""},
		{"tmpfs", "/dev/shm", plain, "mode=1777,size=64m"},
	} {
		if err := mountAt(m.kind, systemDir+m.dir, m.kind, m.flags, m.options); err != nil && !errors.Is(err, unix.ENODEV) { // a kernel may lack mqueue
			return err
		}
	}

	for name, target := range map[string]string{"fd": "self/fd", "stdin": "self/fd/0", "stdout": "self/fd/1", "stderr": "self/fd/2", "core": "kcore"} {
		if err := os.Symlink("/proc/"+target, "/dev/"+name); err != nil {
			return err
		}
	}
	return cmp.Or(os.MkdirAll(ModulesDir, 0o755), os.WriteFile(AgentPath, nil, 0o755),
		os.NewSyscallError("mount the agent", unix.Mount("/init", systemDir+AgentPath, "", unix.MS_BIND, "")))
}

// attachSystem moves the kernel's file systems to the new root, and creates the files that Docker gives each container.
func (c *Config) attachSystem(s System) error {
	for i, dir := range systemDirs {
		const flags = unix.MOVE_MOUNT_F_EMPTY_PATH | unix.MOVE_MOUNT_T_SYMLINKS
		if err := cmp.Or(os.MkdirAll(dir, 0o755), unix.MoveMount(s[i], "", unix.AT_FDCWD, dir, flags), unix.Close(s[i])); err != nil {
			return fmt.Errorf("mount %s: %w", dir, err)
		}
	}
	if c.ShmBytes != 0 {
		if err := mountAt("tmpfs", "/dev/shm", "tmpfs", plain|unix.MS_REMOUNT, fmt.Sprint("size=", c.ShmBytes)); err != nil {
			return err
		}
	}

	// These exist after the first start, and no program needs them to start.
	_ = unix.Mknod("/.dockerenv", unix.S_IFREG|0o755, 0) // programs and systemd detect a container by this file
	_ = os.Mkdir("/etc", 0o755)
	_ = os.Symlink("/proc/mounts", "/etc/mtab")
	return nil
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
	var info unix.Sysinfo_t
	_ = unix.Sysinfo(&info) // fails only for a bad pointer
	totalKiB := info.Totalram >> 10
	keptFreeKiB := min(max(totalKiB/256, 2048), 64<<10)
	keptFree := [2]string{"vm.min_free_kbytes", fmt.Sprint(keptFreeKiB)}
	return setSysctls(slices.Concat(defaultSysctls, [][2]string{keptFree}))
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

func limitPids(n uint32) error {
	if err := cmp.Or(os.WriteFile("/sys/fs/cgroup/cgroup.subtree_control", []byte("+pids"), 0), os.MkdirAll(MainCgroup, 0o755),
		os.Mkdir(CommandCgroup, 0o755), os.WriteFile(limitedCgroup+"/pids.max", fmt.Append(nil, n), 0)); err != nil {
		return fmt.Errorf("limit the number of processes: %w", err)
	}
	return nil
}

func setSysctl(name, value string) error {
	f, err := os.OpenFile("/proc/sys/"+strings.ReplaceAll(name, ".", "/"), os.O_WRONLY, 0)
	if err == nil {
		_, err = f.WriteString(value + "\n")
		_ = f.Close() // the write itself sets the parameter
	}
	if err != nil {
		return fmt.Errorf("set the kernel parameter %s to %q: %w", name, value, errors.Unwrap(err))
	}
	return nil
}

// offerModules lets the kernel load modules on demand, with the agent as its modprobe. The modprobe of an image finds them, too.
func offerModules(p boot.Params) error {
	device, known := knownDisks[modulesDisk]
	if !known {
		name, err := p.FindDisk(os.DirFS("/sys/block"), modulesDisk) // disks appear together
		if err != nil {
			return nil
		}
		device = "/dev/" + name
	}

	helper := filepath.Join(ownDir, modprobe.Name)
	if err := cmp.Or(mountAt(device, ModulesDir, "erofs", unix.MS_RDONLY, ""), os.Symlink(AgentPath, helper)); err != nil {
		return err
	}
	var name unix.Utsname
	if err := cmp.Or(setSysctl("kernel.modprobe", helper), modprobe.CreateDevices(ModulesDir), unix.Uname(&name)); err != nil {
		return err
	}

	if info, err := os.Stat("/lib"); err == nil && info.IsDir() { // an image without /lib has no modprobe
		_ = os.Mkdir("/lib/modules", 0o755)
		_ = os.Symlink(ModulesDir, "/lib/modules/"+unix.ByteSliceToString(name.Release[:])) // both may exist
	}
	return nil
}

// KilledForMemory reports whether the kernel has killed a process for lack of memory.
func KilledForMemory() bool {
	counters, _ := os.ReadFile("/proc/vmstat")
	_, count, found := strings.Cut(string(counters), "\noom_kill ")
	return found && !strings.HasPrefix(count, "0")
}
