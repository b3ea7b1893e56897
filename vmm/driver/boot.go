package driver

import (
	"os"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/network"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage"
)

// Boot holds the validated settings and prepared files of one start.
type Boot struct {
	Assignment  *logv1.Assignment
	Name        string
	Instance    shim.Instance
	VCPUs       uint32
	MemoryMiB   uint64
	Kernel      string
	Initrd      string               // optional
	Image       *blixardv1.BootImage // options from the spec, such as the user's kernel arguments
	Disks       []storage.Disk
	NICs        []network.NIC
	Devices     []string // PCI addresses of the host
	Shares      []Share
	Servers     *shim.Steps // the block servers of the replicated disks, or nil
	Dir         Dir
	Q35         bool   // QEMU: a PC with PCI
	CPUModel    string // QEMU: as VMSpec.cpu_model
	Program     bool   // the guest runs the program of a container image
	Token       string // of container.Config
	AwaitClient bool   // of container.Config
	KeepClock   bool   // a restore must not advance the guest's clock: see ErrNoClock
	Template    bool   // QEMU: the ends of the guest's memory are those of a template
}

// Share is one shared directory of a boot.
type Share struct {
	Tag    string   // the name under which the guest mounts the directory
	Socket string   // where virtiofsd listens
	Step   []string // the command line of virtiofsd
}

// Command is the program that a shim executes, and where its output goes.
type Command struct {
	Argv, Env    []string
	Dir          string
	Stdin        shim.Stdin // the console's input; see Dir.ConsoleInput
	Output       shim.Log   // stdout and stderr
	Logs         []shim.Log // logs that the program opens itself; see Dir.WithPipe
	PIDNamespace bool
	User         *shim.User
	Steps        *shim.Steps
	// Inherit is the memory of a template.
	Inherit []shim.File
	// KernelArgs are set if the driver has moved them from Argv to a file.
	KernelArgs string
	// ConfigFiles are the files that the driver has written for the hypervisor to read.
	ConfigFiles []string
	// Jailed is set if the program enters the VM's jail and switches to the VM's user on its own.
	Jailed bool
	// Shape describes the machine for live migration, and is empty if the guest cannot migrate.
	Shape string
	// WritableDrives are the hypervisor's names of the drives that a live migration has to copy.
	WritableDrives []string
	// BalloonMiB is the boot memory of a guest with a balloon, and otherwise 0.
	BalloonMiB uint64
}

// HypervisorPath is the only variable in the environment of a hypervisor that boots an image.
const HypervisorPath = "PATH=/usr/bin:/bin"

// BalloonMiB returns the boot memory if the guest gets a balloon, and otherwise 0. PCI passthrough
// needs pinned memory, which excludes a balloon.
func (b Boot) BalloonMiB() uint64 {
	if len(b.Devices) > 0 {
		return 0
	}
	return b.MemoryMiB
}

// PCIDevices is the directory of PCI devices in sysfs.
const PCIDevices = "/sys/bus/pci/devices"

// UsesQ35 reports whether a spec runs on q35. PCI passthrough makes q35 the default, because devices
// expect a regular PCI bus.
func UsesQ35(spec *blixardv1.VMSpec) bool {
	if spec.GetMachine() == blixardv1.Machine_MACHINE_UNSPECIFIED {
		return len(spec.GetDevices()) > 0
	}
	return spec.GetMachine() == blixardv1.Machine_MACHINE_Q35
}

// AddSteps adds the block servers, and a virtiofsd for each share, to c.
func (b Boot) AddSteps(c Command) Command {
	c.Steps = b.Servers
	if len(b.Shares) == 0 {
		return c
	}

	c.PIDNamespace = os.Geteuid() == 0
	c.Shape = "" // open files in a share cannot migrate

	if c.Steps == nil {
		c.Steps = new(shim.Steps)
	}
	for _, share := range b.Shares {
		c.Steps.Sidecars = append(c.Steps.Sidecars, share.Step)
		c.Steps.Sockets = append(c.Steps.Sockets, share.Socket)
	}
	return c
}
