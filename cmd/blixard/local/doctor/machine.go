package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/vmm/distro"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/kvm"
	"github.com/blixard/blixard/vmm/executor/isolate/cgroup"
	"github.com/blixard/blixard/vmm/guest/hostkernel"
	"github.com/blixard/blixard/vmm/storage/ext4"
)

func (d doctor) checkKVM() *check {
	const device = "/dev/kvm"
	use := kvm.Use(d.Setting("BLIXARD_KVM", string(d.Config.KVM)))
	if use == kvm.No {
		return kvmProblem(use, "the node's settings turn KVM off", d.adviseRemoval("kvm", "BLIXARD_KVM"))
	}

	err := unix.Access(device, unix.R_OK|unix.W_OK)
	switch {
	case errors.Is(err, unix.ENOENT):
		return kvmProblem(use, device+" does not exist", "turn virtualization on in the firmware, or nested virtualization for this VM")
	case err != nil && d.ofRoot: // the node is root's, so the caller needs no access
		return ok("%s exists", device)
	case err != nil:
		return kvmProblem(use, "you can't open "+device, "run 'sudo usermod -aG kvm $USER', and reboot")
	}

	dir, err := os.MkdirTemp("", "blixard-doctor-")
	if err != nil {
		return warning("KVM was not tested: "+err.Error(), "set TMPDIR to a directory that you can write to")
	}
	defer func() { _ = os.RemoveAll(dir) }() // a temporary directory

	result, err := kvm.Probe(use, dir, "")
	if err != nil || !result.Usable {
		return kvmProblem(use, result.Why, "use a machine with working KVM, or set kvm = \"yes\" to use it anyway")
	}
	return ok("%s", result.Why)
}

// adviseRemoval returns how to remove a setting, which has a key in the configuration and a variable.
func (d doctor) adviseRemoval(key, variable string) string {
	dir := filepath.Dir(d.SettingsFile)
	if os.Getenv(variable) != "" {
		// A command that starts the node also stores the variable.
		return "unset " + variable + " in your environment, and check that no file in " + dir + " has it"
	}
	return "remove " + key + " or " + variable + " from the files in " + dir
}

// kvmProblem returns a failure if the node requires KVM, and otherwise a warning.
func kvmProblem(use kvm.Use, message, advice string) *check {
	if use == kvm.Yes {
		return failed(message, advice)
	}
	return warning(message+", so QEMU emulates the VMs", advice)
}

func checkQEMU(ctx context.Context) *check {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	path, version, err := driver.FindProgram(ctx, "qemu-system-x86_64")
	switch {
	case errors.Is(err, exec.ErrNotFound):
		return failed("qemu-system-x86_64 is not installed", installAdvice().QEMU)
	case err != nil:
		return failed(err.Error(), "repeat the check when the machine is idle; if it fails again, reinstall QEMU")
	}
	return ok("%s, version %s", path, version)
}

func installAdvice() distro.Advice { return distro.Detect(os.DirFS("/")) }

func checkAgent() *check {
	if _, err := daemon.ReadAgent(); err != nil {
		message := err.Error()
		if unusable, ok := errors.AsType[*daemon.AgentError](err); ok {
			message = unusable.Problem
		}
		return failed(message, "install the package, or run 'CGO_ENABLED=0 go install ./cmd/...' in the source")
	}
	return ok("%s", daemon.AgentPath())
}

func (d doctor) checkKernel() *check {
	k, err := daemon.FindKernel(func(*hostkernel.Kernel) error { return nil })
	missing, isMissing := errors.AsType[*hostkernel.NotFoundError](err)
	switch {
	case err == nil:
		return ok("guests can boot Linux %s", k.Version)
	case !isMissing:
		return failed(err.Error(), "run 'blixard kernel list' to see whether the cluster has a kernel")
	case missing.Denied && d.ofRoot:
		return warning("only root can read the kernels", "run 'sudo blixard doctor' to check them")
	}
	return failed(err.Error(), missing.Advice)
}

func (d doctor) checkNix() *check {
	path, err := exec.LookPath(cmp.Or(d.Setting("BLIXARD_NIX", d.Config.Nix.Path), "nix"))
	if err != nil {
		return ok("not installed; only NixOS VMs need it")
	}

	_, err = user.Lookup("microvm")
	if err != nil && d.nodeRunsAsRoot() {
		return warning("the user microvm is missing, so hypervisors of NixOS VMs run as root",
			"run 'sudo useradd -r -g kvm microvm', and 'sudo blixard node restart'")
	}
	return ok("%s", path)
}

func checkMke2fs() *check {
	path, isInstalled := ext4.FindMke2fs()
	if !isInstalled {
		return failed("mke2fs is not installed, so this machine can't create volumes or containers", installAdvice().Mke2fs)
	}
	return ok("%s", path)
}

func (d doctor) checkRestic() *check {
	path, err := exec.LookPath("restic")
	switch {
	case err == nil:
		return ok("%s", path)
	case d.Config.IsHost():
		return ok("not installed; only servers need it, for backups")
	}
	return warning("restic is not installed, so backups fail while this server leads", "install the package restic")
}

func (d doctor) checkCgroups() *check {
	const unlimited = ", so VMs have no limits"
	configured := d.Setting("BLIXARD_CGROUP", d.Config.Cgroup)
	if configured == "none" {
		return warning("the node's settings turn cgroups off"+unlimited, d.adviseRemoval("cgroup", "BLIXARD_CGROUP"))
	}

	// A normal user gets a cgroup only from the configuration, or from systemd.
	canHaveCgroup := configured != "" || d.Service != nil
	if !canHaveCgroup && os.Geteuid() != 0 {
		return warning("the node is not a service"+unlimited, "see the check of the service")
	}

	if lacking := lackingControllers(cgroupRoot); lacking != "" {
		return warning("cgroup v2 lacks "+lacking+unlimited, "boot with systemd.unified_cgroup_hierarchy=1, and without cgroup_disable")
	}
	if !d.nodeRunsAsRoot() {
		if lacking := undelegatedControllers(); lacking != "" {
			return warning("your systemd lacks "+lacking, "set Delegate=cpu memory pids with 'sudo systemctl edit user@.service', and reboot")
		}
	}
	return ok("version 2, with %s", strings.Join(cgroup.Controllers, ", "))
}

// checkFreezer checks that the end of a lease suspends a VM. A node that runs has tried that, and for others it is a prediction.
func (d doctor) checkFreezer(ctx context.Context) *check {
	const (
		suspends = "this host can suspend VMs when their leases end"
		kills    = ", so the end of a lease kills a VM, and a failover takes about 20 s"
	)
	if status := d.ownStatus(ctx); status.GetCapacity() != nil {
		if !status.Freezes {
			return warning("the node can't freeze VMs ("+status.FreezeMessage+")"+kills, "run the node as root or as a service, with cgroups of version 2")
		}
		return ok(suspends)
	}

	configured := d.Setting("BLIXARD_CGROUP", d.Config.Cgroup)
	canHaveCgroup := configured != "" || d.Service != nil || os.Geteuid() == 0
	if configured == "none" || !canHaveCgroup {
		return warning("VMs have no cgroups"+kills, "see the check of the cgroups")
	}

	// The freezer needs no controller, so the hierarchy beside those of version 1 is enough.
	for _, root := range []string{cgroupRoot, cgroupRoot + "/unified"} {
		if _, err := os.Stat(root + "/cgroup.controllers"); err == nil {
			return ok(suspends)
		}
	}
	return warning("cgroup v2 is not mounted"+kills, "boot with systemd.unified_cgroup_hierarchy=1")
}

const cgroupRoot = "/sys/fs/cgroup"

// undelegatedControllers returns lackingControllers for the systemd of this user, or "" if that does not run.
func undelegatedControllers() string {
	uid := os.Geteuid()
	dir := fmt.Sprintf("%s/user.slice/user-%d.slice/user@%d.service", cgroupRoot, uid, uid)
	if _, err := os.Stat(dir); err != nil {
		return ""
	}
	return lackingControllers(dir)
}

// lackingControllers returns the controllers for the limits of VMs that a cgroup does not have.
func lackingControllers(dir string) string {
	text, _ := os.ReadFile(filepath.Join(dir, "cgroup.controllers")) // without the file, all are lacking
	present := strings.Fields(string(text))

	var lacking []string
	for _, controller := range cgroup.Controllers {
		if !slices.Contains(present, controller) {
			lacking = append(lacking, controller)
		}
	}
	return strings.Join(lacking, ", ")
}

func checkClock() *check {
	state, err := unix.Adjtimex(new(unix.Timex))
	if err == nil && state != unix.TIME_ERROR {
		return ok("synchronized")
	}

	advice := "run 'sudo timedatectl set-ntp true'"
	if _, err := os.Stat("/usr/lib/systemd/systemd-timesyncd"); err != nil {
		advice = installAdvice().Clock
	}
	return warning("the clock is not synchronized, so guests and events can have the wrong time", advice)
}

// The free space below which an image does not fit, and below which few VMs do.
const (
	minFreeBytes = 1 << 30
	lowFreeBytes = 5 << 30
)

func checkDisk(dataDir string) *check {
	var stat unix.Statfs_t
	_ = unix.Statfs(nearestDirectory(dataDir), &stat) // a file system that doesn't answer counts as full
	freeBytes := stat.Bavail * uint64(stat.Bsize)
	inMemory := stat.Type == unix.TMPFS_MAGIC
	return judgeDisk(dataDir, freeBytes, inMemory)
}

func judgeDisk(dataDir string, freeBytes uint64, inMemory bool) *check {
	const move = "set data_dir in blixard.toml to another file system"
	free := fmt.Sprintf("%.1f GiB are free in %s", float64(freeBytes)/(1<<30), dataDir)
	switch {
	case freeBytes < minFreeBytes:
		return failed(free, "free some space, or "+move)
	case inMemory:
		return warning(dataDir+" is in memory, so a reboot deletes all VMs", move)
	case freeBytes < lowFreeBytes:
		return warning(free, "free some space, or "+move)
	}
	return ok("%s", free)
}
