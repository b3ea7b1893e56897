package qemu

import (
	"fmt"
	"strings"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/guest/container"
	"github.com/blixard/blixard/vmm/shim"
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
	accel := "tcg"
	cpu := emulatedCPU
	if m.KVM {
		accel = "kvm"
		cpu = "max"
	}
	socket := func(name string) string { return escapeCommas(b.Dir.SocketPath(name)) + ",server=on,wait=off" }
	argv := []string{
		m.Program,
		"-name", "guest=" + escapeCommas(b.Name),
		"-nodefaults", "-no-user-config", "-display", "none", "-no-reboot",
		"-M", machineArg(b) + sharedMemory(b),
		"-accel", accel, "-cpu", cpu,
		"-smp", fmt.Sprint(b.VCPUs), "-m", m.memoryArg(b),
		"-qmp", "unix:" + socket(driver.QMPSocket),
		"-chardev", "socket,id=con,path=" + socket(driver.ConsoleSocket) + ",logfile=" + escapeCommas(b.Dir.WithPipe(b.Dir.ConsoleLog()).Pipe) +
			",logappend=on",
		"-serial", "chardev:con",
		"-device", VirtioDevice(b.Q35, "serial") + ",id=vs",
		"-chardev", "socket,id=ag,path=" + socket(driver.AgentSocket),
		"-device", "virtserialport,bus=vs.0,chardev=ag,name=" + agent.Port.Name,
		"-device", VirtioDevice(b.Q35, "rng"),
		"-device", "isa-debug-exit,iobase=0xf4,iosize=0x04",
	}
	if b.Program {
		argv = append(argv, outputPort(b, "log", container.LogPort.Name, b.Dir.ConsoleLog())...)
		argv = append(argv, outputPort(b, "exit", container.ExitPort.Name, b.Dir.HypervisorLog(driver.ExitLog))...)
	}
	if !b.Q35 {
		argv = append(argv, "-global", "virtio-mmio.force-legacy=false")
	}
	if !m.noSandbox {
		argv = append(argv, "-sandbox", sandbox)
	}
	if m.balloonMiB(b) > 0 {
		argv = append(argv, "-device", VirtioDevice(b.Q35, "balloon")+",deflate-on-oom=on")
	}
	for i, d := range b.Disks {
		access := ""
		if d.ReadOnly {
			// VMs share read-only disks, and QEMU would mistake the read lock of cloud-hypervisor for a writer.
			access = ",read-only=on,file.locking=off"
		}
		if d.BytesPerSecond > 0 {
			access += fmt.Sprintf(",throttling.bps-total=%d", d.BytesPerSecond)
		}
		if d.OpsPerSecond > 0 {
			access += fmt.Sprintf(",throttling.iops-total=%d", d.OpsPerSecond)
		}
		file := "file=" + escapeCommas(d.Path)
		geometry := ""
		if d.Socket != "" {
			file = nbdFile + escapeCommas(d.Socket)
			geometry = nbdGeometry
		}
		argv = append(argv,
			"-drive", fmt.Sprintf("id=%s,%s,if=none,format=%s,cache=writeback,discard=unmap%s", driveID(i), file, d.Format, access),
			"-device", fmt.Sprintf("%s,drive=%s,serial=%s%s", VirtioDevice(b.Q35, "blk"), driveID(i), escapeCommas(d.Name), geometry))
	}
	for i, n := range b.NICs {
		argv = append(argv, InterfaceArgs(b.Q35, fmt.Sprintf("n%d", i), n)...)
	}
	if len(b.Shares) > 0 {
		// virtiofsd accesses the guest's memory directly.
		argv = append(argv, "-object", "memory-backend-memfd,id="+memoryBackend+",share=on,"+m.memoryArg(b))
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
	if b.Kernel == "" { // the guest comes from a template
		return argv, nil
	}
	argv = append(argv, "-kernel", b.Kernel)
	if b.Initrd != "" {
		argv = append(argv, "-initrd", b.Initrd)
	}
	return append(argv, "-append", cmdline), nil
}

// outputPort returns the arguments for a virtio-serial port whose data go to a log.
func outputPort(b driver.Boot, id, name string, to shim.Log) []string {
	return []string{
		"-chardev", "file,id=" + id + ",append=on,path=" + escapeCommas(b.Dir.WithPipe(to).Pipe),
		"-device", "virtserialport,bus=vs.0,chardev=" + id + ",name=" + name,
	}
}

// memoryArg returns the size option for the guest's memory, with two extra pages under emulation.
//
// The pages avoid a bug in QEMU before 9.0. A migration loses writes of an emulated CPU if the
// memory is a multiple of 64 pages. See the commit "physmem: Fix migration dirty bitmap coherency
// with TCG memory access".
func (m Machine) memoryArg(b driver.Boot) string {
	kib := b.MemoryMiB * 1024
	if !m.KVM {
		kib += 8
	}
	return fmt.Sprintf("size=%dK", kib)
}

// maxVirtioDevices is the limit of microvm. The q35 machine has more slots.
const maxVirtioDevices = 24

// balloonMiB is like Boot.BalloonMiB, but returns 0 if no virtio slot is left for the balloon.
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
			words = append(words, TimerArgs(m.TSCKHz))
		}
	}
	return b.CommandLine(words...)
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
	return []byte("[machine]\nappend = \"" + args + "\"\n"), len(args) <= maxConfigValue && !strings.ContainsAny(args, "\"\n") // the syntax has no escapes
}

// moveKernelArgs moves the final -append of QEMU's command to a file, if the file's syntax allows that.
// Kernel arguments may contain secrets, and each user of a host can read the arguments of processes.
func moveKernelArgs(c *driver.Command, file string) error {
	last := len(c.Argv) - 1
	config, ok := KernelArgsConfig(c.Argv[last])
	if !ok || c.Argv[last-1] != "-append" {
		return nil
	}
	c.KernelArgs = c.Argv[last]
	c.ConfigFiles = []string{file}
	c.Argv[last-1] = "-readconfig"
	c.Argv[last] = file
	return durable.WriteFile(file, config, 0o600)
}
