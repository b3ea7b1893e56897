package qemu

import (
	"fmt"
	"strings"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/guest/container"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage"
)

// microvmType is the default machine. The type is not versioned, so migration requires the same QEMU
// version. By default, only an emulated microvm has a clock chip, and Linux waits for a missing one.
const microvmType = "microvm,acpi=on,pit=off,pic=off,rtc=on"

// emulatedCPU lacks features that are slow to emulate. With erms and fsrm, guests copy memory one byte
// at a time, and la57 adds a fifth level of page tables.
const emulatedCPU = "max,erms=off,fsrm=off,la57=off"

// q35Type is a PC with PCI Express, without unused devices.
const q35Type = "q35,acpi=on,vmport=off,smbus=off,sata=off"

// machineArg returns the machine type and its options.
func machineArg(b driver.Boot) string {
	switch {
	case b.Q35:
		return q35Type
	case len(b.Devices) > 0:
		return microvmType + ",pcie=on"
	}
	return microvmType
}

// memoryBackend is QEMU's name of the guest's memory, where it is shared.
const memoryBackend = "mem"

// sharedMemory returns the option of -M that a guest with shares needs, or "".
func sharedMemory(b driver.Boot) string {
	if len(b.Shares) == 0 {
		return ""
	}
	return ",memory-backend=" + memoryBackend
}

const (
	// nbdFile connects a drive to its block server. If that ends, the delay holds the guest's requests until the shim
	// has ended the VM. QEMU never reconnects, which would lose writes: a block server accepts only one connection.
	nbdFile = "file.driver=nbd,file.reconnect-delay=60,file.server.type=unix,file.server.path="
	// nbdGeometry keeps QEMU from reading the disk at its start, when the block server does not answer yet.
	nbdGeometry = ",cyls=16383,heads=16,secs=63"
)

// driveID returns QEMU's name of the disk with index i.
func driveID(i int) string { return fmt.Sprintf("d%d", i) }

// buildArgv returns QEMU's command line. Every value from the user is a separate argument, or has
// its commas escaped.
//
// PIT and PIC are off, and an emulated guest gets the TSC frequency. An idle guest then uses a tenth
// of the CPU, and timer calibration rarely hangs on a busy host. bootWatch handles the remaining
// hangs.
func (m Machine) buildArgv(b driver.Boot) ([]string, error) {
	cmdline, err := m.kernelCmdline(b)
	if err != nil {
		return nil, err
	}

	var devices []string
	for i, disk := range b.Disks {
		devices = append(devices, diskArgs(b.Q35, driveID(i), disk)...)
	}
	for i, nic := range b.NICs {
		devices = append(devices, InterfaceArgs(b.Q35, fmt.Sprintf("n%d", i), nic)...)
	}
	devices = append(devices, m.shareArgs(b)...)
	if b.Q35 && b.Program {
		packIntoSlots(devices)
	}

	argv := append(m.baseArgv(b), devices...)
	if !b.Template {
		argv = append(argv, m.memoryBlockArgs(b, nil)...)
	}
	for _, address := range b.Devices {
		argv = append(argv, "-device", "vfio-pci,host="+address)
	}

	if b.Kernel == "" { // the guest comes from a template
		return argv, nil
	}
	argv = append(argv, "-kernel", b.Kernel)
	if b.Initrd != "" {
		argv = append(argv, "-initrd", b.Initrd)
	}
	return append(argv, "-append", cmdline), nil // last, where moveKernelArgs expects it
}

// baseArgv returns the command line for the machine, with the devices that a spec does not list.
func (m Machine) baseArgv(b driver.Boot) []string {
	consolePipe := escapeCommas(b.Dir.WithPipe(b.Dir.ConsoleLog()).Pipe)

	argv := []string{
		m.Program,
		"-name", "guest=" + escapeCommas(b.Name),
		"-nodefaults", "-no-user-config", "-display", "none", "-no-reboot",
		"-M", machineArg(b) + sharedMemory(b),
		"-accel", m.accelerator(),
		"-cpu", m.cpuArg(b),
		"-smp", fmt.Sprint(b.VCPUs),
		"-m", m.memoryArg(b),
		"-qmp", "unix:" + listenAt(b.Dir, driver.QMPSocket),

		// The console.
		"-chardev", "socket,id=con,path=" + listenAt(b.Dir, driver.ConsoleSocket) + ",logfile=" + consolePipe + ",logappend=on",
		"-serial", "chardev:con",

		// The agent's port.
		"-device", VirtioDevice(b.Q35, "serial") + ",id=vs",
		"-chardev", "socket,id=ag,path=" + listenAt(b.Dir, driver.AgentSocket),
		"-device", "virtserialport,bus=vs.0,chardev=ag,name=" + agent.Port.Name,

		"-device", VirtioDevice(b.Q35, "rng"),
		"-device", "isa-debug-exit,iobase=0xf4,iosize=0x04",
	}

	if b.Program {
		argv = append(argv, outputPort(b, "log", container.LogPort.Name, b.ProgramLog())...)
		argv = append(argv, outputPort(b, "exit", container.ExitPort.Name, b.Dir.HypervisorLog(driver.ExitLog))...)
	}
	if !b.Q35 {
		argv = append(argv, "-global", "virtio-mmio.force-legacy=false")
	}
	if !m.noSandbox {
		argv = append(argv, "-sandbox", sandbox)
	}
	if m.balloonMiB(b) > 0 {
		argv = append(argv, "-device", VirtioDevice(b.Q35, "balloon")+",deflate-on-oom=on,free-page-reporting=on")
	}
	return argv
}

// accelerator returns the value of -accel.
func (m Machine) accelerator() string {
	if m.KVM {
		return "kvm"
	}
	return "tcg"
}

// listenAt returns the path and the options of a socket on which QEMU listens.
func listenAt(dir driver.Dir, socket string) string {
	return escapeCommas(dir.SocketPath(socket)) + ",server=on,wait=off"
}

// diskArgs returns the arguments for a disk, whose drive gets the name id.
func diskArgs(pci bool, id string, disk storage.Disk) []string {
	file := "file=" + escapeCommas(disk.Path)
	device := fmt.Sprintf("%s,drive=%s,serial=%s", VirtioDevice(pci, "blk"), id, escapeCommas(disk.Name))
	if disk.Socket != "" {
		file = nbdFile + escapeCommas(disk.Socket)
		device += nbdGeometry
	}

	drive := fmt.Sprintf("id=%s,%s,if=none,format=raw,cache=writeback,discard=unmap", id, file)
	if disk.ReadOnly {
		// VMs share read-only disks, and QEMU would mistake the read lock of cloud-hypervisor for a writer.
		drive += ",read-only=on,file.locking=off"
	}
	if disk.BytesPerSecond > 0 {
		drive += fmt.Sprintf(",throttling.bps-total=%d", disk.BytesPerSecond)
	}
	if disk.OpsPerSecond > 0 {
		drive += fmt.Sprintf(",throttling.iops-total=%d", disk.OpsPerSecond)
	}

	return []string{"-drive", drive, "-device", device}
}

// shareArgs returns the arguments for all shared directories.
func (m Machine) shareArgs(b driver.Boot) []string {
	if len(b.Shares) == 0 {
		return nil
	}

	// virtiofsd accesses the guest's memory directly.
	args := []string{"-object", "memory-backend-memfd,id=" + memoryBackend + ",share=on," + m.memoryArg(b)}

	device := "vhost-user-fs-device"
	if b.Q35 {
		device = "vhost-user-fs-pci"
	}
	for i, share := range b.Shares {
		args = append(args,
			"-chardev", fmt.Sprintf("socket,id=fs%d,path=%s", i, escapeCommas(share.Socket)),
			"-device", fmt.Sprintf("%s,chardev=fs%d,tag=%s", device, i, escapeCommas(share.Tag)))
	}
	return args
}

// outputPort returns the arguments for a virtio-serial port whose data go to a log.
func outputPort(b driver.Boot, id, name string, to shim.Log) []string {
	return []string{
		"-chardev", "file,id=" + id + ",append=on,path=" + escapeCommas(b.Dir.WithPipe(to).Pipe),
		"-device", "virtserialport,bus=vs.0,chardev=" + id + ",name=" + name,
	}
}

// maxVirtioDevices is the limit of microvm. The q35 machine has more slots.
const maxVirtioDevices = 24

// balloonMiB is like Boot.BalloonMiB, but returns 0 if no virtio slot is left for the balloon.
func (m Machine) balloonMiB(b driver.Boot) uint64 {
	const fixedDevices = 2 // the agent's port, and the source of random numbers
	usedSlots := fixedDevices + len(b.Disks) + len(b.NICs) + len(b.Shares)
	if !b.Q35 && usedSlots >= maxVirtioDevices {
		return 0
	}
	return b.BalloonMiB()
}

// kernelCmdline returns the kernel command line. Under emulation, mitigations and KASLR are off:
// they take half of the boot time, and only protect a guest from its own programs.
func (m Machine) kernelCmdline(b driver.Boot) (string, error) {
	args := []string{"console=ttyS0", "quiet", "panic=-1", "reboot=t"}
	if !m.KVM {
		args = append(args, "nokaslr", "mitigations=off", "cryptomgr.notests", pageClearingArg(b))
		if m.TSCKHz > 0 {
			args = append(args, TimerArgs(m.TSCKHz))
		}
	}
	return b.CommandLine(args...)
}

// pageClearingArg says whether an emulated guest clears each page that it allocates. That is slow, but a guest with shares needs it:
// QEMU doesn't see the writes of virtiofsd, and would otherwise run its translation of the code that a page had before.
func pageClearingArg(b driver.Boot) string {
	if len(b.Shares) > 0 {
		return "init_on_alloc=1"
	}
	return "init_on_alloc=0"
}

// TimerArgs returns the kernel arguments for an emulated guest, given the TSC frequency of the host in kHz.
// Without them, the guest may hang while it calibrates its timers.
func TimerArgs(khz int) string { return fmt.Sprintf("tsc_early_khz=%d tsc=reliable", khz) }

// escapeCommas makes a value safe inside QEMU's comma syntax.
func escapeCommas(s string) string { return strings.ReplaceAll(s, ",", ",,") }

// maxConfigValue keeps a line within the 1024 bytes that -readconfig accepts.
const maxConfigValue = 1000

// KernelArgsConfig returns a file for -readconfig that replaces -append, and whether its syntax allows the arguments.
func KernelArgsConfig(args string) (config []byte, ok bool) {
	config = []byte("[machine]\nappend = \"" + args + "\"\n")
	needsEscapes := strings.ContainsAny(args, "\"\n") // which the syntax does not have
	return config, len(args) <= maxConfigValue && !needsEscapes
}

// moveKernelArgs moves the final -append of QEMU's command to a file, if the file's syntax allows that.
// Kernel arguments may contain secrets, and each user of a host can read the arguments of processes.
func moveKernelArgs(command *driver.Command, file string) error {
	last := len(command.Argv) - 1
	if command.Argv[last-1] != "-append" {
		return nil
	}
	kernelArgs := command.Argv[last]
	config, fits := KernelArgsConfig(kernelArgs)
	if !fits {
		return nil
	}

	command.Argv[last-1] = "-readconfig"
	command.Argv[last] = file
	command.KernelArgs = kernelArgs
	command.ConfigFiles = []string{file}
	return durable.WriteFile(file, config, 0o600)
}
