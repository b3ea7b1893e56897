package qemu

import (
	"fmt"
	"os"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/guest/container"
	"github.com/blixard/blixard/vmm/network"
	"github.com/blixard/blixard/vmm/shim"
)

// MachineType is the default machine. The type is not versioned, so migration requires the same QEMU
// version.
const MachineType = "microvm,acpi=on,pit=off,pic=off"

// emulatedCPU lacks features that are slow to emulate. With erms and fsrm, guests copy memory one byte
// at a time, and la57 adds a fifth level of page tables.
const emulatedCPU = "max,erms=off,fsrm=off,la57=off"

// Q35Type is a PC with PCI Express, without unused devices.
const Q35Type = "q35,acpi=on,vmport=off,smbus=off,sata=off"

// machineArg returns the machine type and its options.
func machineArg(b driver.Boot) string {
	switch {
	case b.Q35:
		return Q35Type
	case len(b.Devices) > 0:
		return MachineType + ",pcie=on"
	}
	return MachineType
}

// VirtioDevice returns QEMU's name of a virtio device on this machine type.
func VirtioDevice(b driver.Boot, device string) string {
	if b.Q35 {
		return "virtio-" + device + "-pci"
	}
	return "virtio-" + device + "-device"
}

// Machine holds the QEMU settings that all VMs of a host share.
type Machine struct {
	Program   string
	KVM       bool
	TSCKHz    int  // under emulation; 0: not known
	noSandbox bool // QEMU was built without seccomp
}

// sandbox limits a guest that escapes into QEMU. The filter denies obsolete system calls, privilege
// changes, new processes and resource control.
const sandbox = "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny"

// memoryBackend is QEMU's name of the guest's memory, where it is shared.
const memoryBackend = "mem"

func sharedMemory(b driver.Boot) string {
	if len(b.Shares) == 0 {
		return ""
	}
	return ",memory-backend=" + memoryBackend
}

// DriveID returns QEMU's name of the disk with index i.
func DriveID(i int) string { return fmt.Sprintf("d%d", i) }

// BuildArgv returns QEMU's command line. Every value from the user is a separate argument, or has
// its commas escaped.
//
// PIT and PIC are off, and an emulated guest gets the TSC frequency. An idle guest then uses a tenth
// of the CPU, and timer calibration rarely hangs on a busy host. bootWatch handles the remaining
// hangs.
func (m Machine) BuildArgv(b driver.Boot) ([]string, error) {
	cmdline, err := m.kernelCmdline(b)
	if err != nil {
		return nil, err
	}
	accel, cpu := "tcg", emulatedCPU
	if m.KVM {
		accel, cpu = "kvm", "max"
	}
	socket := func(name string) string { return escapeCommas(b.Dir.SocketPath(name)) + ",server=on,wait=off" }
	argv := []string{
		m.Program,
		"-name", "guest=" + escapeCommas(b.Name),
		"-nodefaults", "-no-user-config", "-display", "none", "-no-reboot",
		"-M", machineArg(b) + sharedMemory(b),
		"-accel", accel, "-cpu", cpu,
		"-smp", fmt.Sprint(b.VCPUs), "-m", m.MemoryArg(b),
		"-qmp", "unix:" + socket(driver.QMPSocket),
		"-chardev", "socket,id=con,path=" + socket(driver.ConsoleSocket) + ",logfile=" + escapeCommas(b.Dir.WithPipe(b.Dir.ConsoleLog()).Pipe) + ",logappend=on",
		"-serial", "chardev:con",
		"-device", VirtioDevice(b, "serial") + ",id=vs",
		"-chardev", "socket,id=ag,path=" + socket(driver.AgentSocket),
		"-device", "virtserialport,bus=vs.0,chardev=ag,name=" + agent.Port,
		"-device", VirtioDevice(b, "rng"),
		"-device", "isa-debug-exit,iobase=0xf4,iosize=0x04",
	}
	if b.Program {
		argv = append(argv, outputPort(b, "log", container.LogPort, b.Dir.ConsoleLog())...)
		argv = append(argv, outputPort(b, "exit", container.ExitPort, b.Dir.HypervisorLog(exitLog))...)
	}
	if !b.Q35 {
		argv = append(argv, "-global", "virtio-mmio.force-legacy=false")
	}
	if !m.noSandbox {
		argv = append(argv, "-sandbox", sandbox)
	}
	if m.balloonMiB(b) > 0 {
		argv = append(argv, "-device", VirtioDevice(b, "balloon")+",deflate-on-oom=on")
	}
	for i, d := range b.Disks {
		access := ""
		if d.ReadOnly {
			access = ",read-only=on"
		}
		if d.BytesPerSecond > 0 {
			access += fmt.Sprintf(",throttling.bps-total=%d", d.BytesPerSecond)
		}
		if d.OpsPerSecond > 0 {
			access += fmt.Sprintf(",throttling.iops-total=%d", d.OpsPerSecond)
		}
		argv = append(argv,
			"-drive", fmt.Sprintf("id=%s,file=%s,if=none,format=%s,cache=writeback,discard=unmap%s", DriveID(i), escapeCommas(d.Path), d.Format, access),
			"-device", fmt.Sprintf("%s,drive=%s,serial=%s", VirtioDevice(b, "blk"), DriveID(i), escapeCommas(d.Name)))
	}
	for i, n := range b.NICs {
		id := fmt.Sprintf("n%d", i)
		argv = append(argv, "-netdev", NetdevArg(n, id), "-device", NetDevice(b, id, n))
	}
	if len(b.Shares) > 0 {
		// virtiofsd accesses the guest's memory directly.
		argv = append(argv, "-object", "memory-backend-memfd,id="+memoryBackend+",share=on,"+m.MemoryArg(b))
	}
	for i, s := range b.Shares {
		device := "vhost-user-fs-device"
		if b.Q35 {
			device = "vhost-user-fs-pci"
		}
		argv = append(argv,
			"-chardev", fmt.Sprintf("socket,id=fs%d,path=%s", i, escapeCommas(s.Socket)),
			"-device", fmt.Sprintf("%s,chardev=fs%d,tag=%s", device, i, escapeCommas(s.Tag)))
	}
	for _, address := range b.Devices {
		argv = append(argv, "-device", "vfio-pci,host="+address)
	}
	argv = append(argv, "-kernel", b.Kernel)
	if b.Initrd != "" {
		argv = append(argv, "-initrd", b.Initrd)
	}
	return append(argv, "-append", cmdline), nil
}

// NetDevice returns the guest's device for the netdev with an id.
func NetDevice(b driver.Boot, id string, n network.NIC) string {
	device := fmt.Sprintf("%s,netdev=%s,mac=%s", VirtioDevice(b, "net"), id, n.MAC)
	if b.Q35 {
		device += ",romfile=" // guests don't boot from the network
	}
	return device
}

// outputPort returns the arguments for a virtio-serial port whose data go to a log.
func outputPort(b driver.Boot, id, name string, to shim.Log) []string {
	return []string{
		"-chardev", "file,id=" + id + ",append=on,path=" + escapeCommas(b.Dir.WithPipe(to).Pipe),
		"-device", "virtserialport,bus=vs.0,chardev=" + id + ",name=" + name,
	}
}

// MemoryArg returns the size option for the guest's memory, with two extra pages under emulation.
//
// The pages avoid a bug in QEMU before 9.0. A migration loses writes of an emulated CPU if the
// memory is a multiple of 64 pages. See the commit "physmem: Fix migration dirty bitmap coherency
// with TCG memory access".
func (m Machine) MemoryArg(b driver.Boot) string {
	kib := b.MemoryMiB * 1024
	if !m.KVM {
		kib += 8
	}
	return fmt.Sprintf("size=%dK", kib)
}

// maxVirtioDevices is the limit of microvm. The q35 machine has more slots.
const maxVirtioDevices = 24

// balloonMiB is like boot.balloonMiB, but returns 0 if no virtio slot is left for the balloon.
func (m Machine) balloonMiB(b driver.Boot) uint64 {
	const others = 2 // the agent's port, and the source of random numbers
	if !b.Q35 && others+len(b.Disks)+len(b.NICs)+len(b.Shares) >= maxVirtioDevices {
		return 0
	}
	return b.BalloonMiB()
}

// kernelCmdline returns the kernel command line. Under emulation, mitigations and KASLR are off:
// they take half of the boot time, and only protect a guest from its own programs.
func (m Machine) kernelCmdline(b driver.Boot) (string, error) {
	words := []string{"console=ttyS0", "quiet", "panic=-1", "reboot=t"}
	if !m.KVM {
		words = append(words, "nokaslr", "mitigations=off", "cryptomgr.notests", "init_on_alloc=0")
		if m.TSCKHz > 0 {
			words = append(words, fmt.Sprintf("tsc_early_khz=%d", m.TSCKHz), "tsc=reliable")
		}
	}
	if b.Program {
		words = append(words, "loglevel=3") // hides errors about hardware that a microVM lacks, until the agent starts
	}
	return b.CommandLine(words...)
}

// escapeCommas makes a value safe inside QEMU's comma syntax.
func escapeCommas(s string) string { return strings.ReplaceAll(s, ",", ",,") }

// Kernel arguments may contain secrets, and each user of a host can read the arguments of processes.

// maxConfigValue keeps a line within the 1024 bytes that -readconfig accepts.
const maxConfigValue = 1000

// MoveKernelArgs moves the final -append of QEMU's command to a file, if the file's syntax allows that.
func MoveKernelArgs(c *driver.Command, file string) error {
	last := len(c.Argv) - 1
	if len(c.Argv[last]) > maxConfigValue || strings.ContainsAny(c.Argv[last], "\"\n") { // the syntax has no escapes
		return nil
	}
	c.KernelArgs = c.Argv[last]
	c.Argv[last-1], c.Argv[last] = "-readconfig", file
	return os.WriteFile(file, []byte("[machine]\nappend = \""+c.KernelArgs+"\"\n"), 0o600)
}

// NetdevArg returns the value of QEMU's -netdev option.
func NetdevArg(n network.NIC, id string) string {
	if n.Tap != "" {
		return "tap,id=" + id + ",ifname=" + n.Tap + ",script=no,downscript=no"
	}
	text := "user,id=" + id + ",ipv6=off"
	if n.Restrict {
		text += ",restrict=on"
	}
	for _, p := range n.Ports {
		text += "," + HostForward(p)
	}
	return text
}

// HostForward returns the option of QEMU's user network for a port.
func HostForward(p *logv1.PortForward) string {
	protocol := "tcp"
	if p.Protocol == logv1.Protocol_PROTOCOL_UDP {
		protocol = "udp"
	}
	return fmt.Sprintf("hostfwd=%s:%s:%d-:%d", protocol, p.Address, p.HostPort, p.GuestPort)
}
