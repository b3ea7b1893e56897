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

	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/guest/modprobe"
)

// The agent's directories; see the package's doc.
const (
	mountsDir = "/blixard"
	disksDir  = mountsDir + "/disks"
	sharesDir = mountsDir + "/shares"
	layerDir  = mountsDir + "/layer"
	rootsDir  = mountsDir + "/roots"
	shmDir    = mountsDir + "/shm"
	emptyDir  = "/empty"
	toolsDir  = "/tools"
	// ModulesDir has the kernel's modules after NewGuest.
	ModulesDir   = toolsDir + "/modules"
	modprobePath = toolsDir + "/" + modprobe.Name

	// ownDir is toolsDir in a container, and has abi.AgentPath.
	ownDir = "/dev/.blixard"
)

// restricted are the mount flags of most of the kernel's file systems.
const restricted = unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC

// Prepare does the part of the set-up that is the same for all VMs, so that a template includes it. ConfigFile is gone afterwards.
func Prepare() error {
	for _, step := range []func() error{fillInitramfs, mountOwnDirs, linkDevices, setDefaults} {
		if err := step(); err != nil {
			return fmt.Errorf("prepare the guest: %w", err)
		}
	}
	return nil
}

func fillInitramfs() error {
	if err := os.RemoveAll("/" + ConfigFile); err != nil {
		return err
	}
	for _, dir := range []string{ModulesDir, emptyDir, ownDir} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
	}

	agentName := filepath.Base(abi.AgentPath)
	if err := os.Link("/init", filepath.Join(toolsDir, agentName)); err != nil {
		return err
	}
	return os.Symlink(agentName, modprobePath)
}

func mountOwnDirs() error {
	if err := mountAt("tmpfs", mountsDir, "tmpfs", 0, "mode=700"); err != nil {
		return err
	}
	if err := mountAt("cgroup2", string(rootCgroup), "cgroup2", restricted, ""); err != nil {
		return err
	}

	// A container reaches the agent's file by ownDir, and by /proc/self/exe while its program starts.
	return remount("/", unix.MS_RDONLY)
}

// defaultSysctls give a program what it has under Docker. The kernel would derive its limits from the small memory of a guest.
var defaultSysctls = [][2]string{
	{"fs.file-max", "9223372036854775807"},
	{"kernel.threads-max", "1048576"},
	{"kernel.pid_max", "4194304"},
}

// networkSysctls are Docker's defaults for each network namespace.
var networkSysctls = [][2]string{
	{"net.ipv4.ip_unprivileged_port_start", "0"},
	{"net.ipv4.ping_group_range", "0 2147483647"},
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

	if err := setSysctls(slices.Concat(defaultSysctls, networkSysctls)); err != nil {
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

// offerModules lets the kernel load the modules on a device on demand, with the agent as its modprobe.
func offerModules(device string) error {
	if err := mountAt(device, ModulesDir, "erofs", unix.MS_RDONLY, ""); err != nil {
		return err
	}

	// The programs start also after an error here, so each step is tried.
	helperErr := setSysctl("kernel.modprobe", modprobePath)
	devicesErr := modprobe.CreateDevices(ModulesDir)
	return cmp.Or(helperErr, devicesErr)
}

// linkModulesInImage creates /lib/modules/RELEASE, where the modprobe of an image looks for modules.
func linkModulesInImage() {
	var system unix.Utsname
	_ = unix.Uname(&system) // fails only for a bad pointer
	release := unix.ByteSliceToString(system.Release[:])

	if info, err := os.Stat("/lib"); err == nil && info.IsDir() { // an image without /lib has no modprobe
		_ = os.Mkdir("/lib/modules", 0o755)
		_ = os.Symlink(ownDir+"/modules", "/lib/modules/"+release) // both may exist
	}
}
