package cloudhv

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/httpvm"
	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/network"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage"
)

// Driver boots images with cloud-hypervisor.
type Driver struct {
	program string
	log     *slog.Logger
}

var (
	_ driver.Hypervisor = (*Driver)(nil)
	_ driver.Receiver   = (*Driver)(nil)
	_ driver.Restorer   = (*Driver)(nil)
)

// eventsFile is the output of the event monitor, in a VM's run directory.
const eventsFile = "events"

// KeepHeapEnv belongs into the environment of each cloud-hypervisor. Before glibc first shrinks a heap, it reads a file in /proc, on
// whichever thread frees the memory. Up to version 53, the seccomp filter of the event monitor's thread then kills the VM
// (cloud-hypervisor's pull request 8646). With this threshold, no heap shrinks.
const KeepHeapEnv = "MALLOC_TRIM_THRESHOLD_=1073741824"

// New returns the driver for an installed cloud-hypervisor.
func New(program string, log *slog.Logger) *Driver { return &Driver{program, log} }

// OpenMonitor starts to watch and control a running cloud-hypervisor through its HTTP API.
func (d *Driver) OpenMonitor(dir driver.Dir, onState func(driver.State)) driver.Monitor {
	api := &migratingAPI{api: newAPI(dir, d.log)}
	return monitor{httpvm.Open("cloud-hypervisor", dir, api, onState), api}
}

// PrepareCommand returns the command line of cloud-hypervisor for a boot.
func (d *Driver) PrepareCommand(_ context.Context, b driver.Boot) (driver.Command, error) {
	b, err := b.WithELFKernel()
	if err != nil {
		return driver.Command{}, err
	}
	argv, err := d.buildArgv(b)
	if err != nil {
		return driver.Command{}, err
	}
	return d.newCommand(b, argv)
}

func (d *Driver) newCommand(b driver.Boot, argv []string) (driver.Command, error) {
	dir := b.Dir
	if err := httpvm.RemoveStale(dir, eventsFile, driver.IncomingSocket); err != nil {
		return driver.Command{}, err
	}

	const asTerminal = true // cloud-hypervisor reads only from a terminal
	command := driver.Command{
		Argv:       argv,
		Env:        []string{driver.HypervisorPath, KeepHeapEnv},
		Dir:        dir.Run,
		BalloonMiB: b.BalloonMiB(),
		Stdin:      dir.ConsoleInput(asTerminal),
		Output:     dir.ConsoleLog(),
		Logs:       append(b.VsockLogs(), pipedLog(dir, eventsFile), pipedLog(dir, httpvm.LogFile)),

		Shape:          shapeOf(b),
		WritableDrives: disksWithoutCopies(b),
	}
	return b.AddSteps(command), nil
}

// pipedLog returns a log in the run directory that cloud-hypervisor writes through a FIFO.
func pipedLog(dir driver.Dir, name string) shim.Log { return dir.WithPipe(dir.HypervisorLog(name)) }

// EventLog returns the log from which the monitor learns of panics and resets. The command must give
// cloud-hypervisor the FIFO at pipe as --event-monitor.
func EventLog(dir driver.Dir, pipe string) shim.Log {
	log := dir.HypervisorLog(eventsFile)
	log.Pipe = pipe
	return log
}

// baseArgv returns the command line of a cloud-hypervisor without a guest.
func (d *Driver) baseArgv(dir driver.Dir) []string {
	return []string{
		d.program,
		"--api-socket", "path=" + quoteOption(dir.SocketPath(driver.APISocket)),
		"--event-monitor", "path=" + quoteOption(pipedLog(dir, eventsFile).Pipe),
		"--log-file", pipedLog(dir, httpvm.LogFile).Pipe,
		"--seccomp", "true",
	}
}

// buildArgv returns the command line that boots b.
func (d *Driver) buildArgv(b driver.Boot) ([]string, error) {
	cmdline, err := b.CommandLine("console=ttyS0", "quiet", "panic=-1", "reboot=t", boot.VsockParam)
	if err != nil {
		return nil, err
	}
	memory := fmt.Sprintf("size=%dM", b.MemoryMiB)
	if len(b.Shares) > 0 {
		memory += ",shared=on" // virtiofsd accesses the guest's memory directly
	}
	vsockPath := quoteOption(b.Dir.SocketPath(driver.VsockSocket))

	argv := append(d.baseArgv(b.Dir),
		"--cpus", fmt.Sprintf("boot=%d", b.VCPUs),
		"--memory", memory,
		"--serial", "tty", // stdout is the VM's console log
		"--console", "off",
		"--pvpanic",
		"--vsock", fmt.Sprintf("cid=%d,socket=%s", httpvm.GuestCID, vsockPath),
		"--kernel", b.Kernel,
		"--cmdline", cmdline,
	)
	if b.Initrd != "" {
		argv = append(argv, "--initramfs", b.Initrd)
	}
	if b.BalloonMiB() > 0 {
		argv = append(argv, "--balloon", "size=0,deflate_on_oom=on,free_page_reporting=on")
	}

	argv = appendList(argv, "--disk", b.Disks, diskValue)
	argv = appendList(argv, "--net", b.NICs, nicValue)
	argv = appendList(argv, "--fs", b.Shares, shareValue)
	argv = appendList(argv, "--device", b.Devices, deviceValue)
	return argv, nil
}

// appendList appends an option once, followed by a value for each item. Without items, it appends nothing.
func appendList[T any](argv []string, option string, items []T, value func(T) string) []string {
	if len(items) == 0 {
		return argv
	}

	argv = append(argv, option)
	for _, item := range items {
		argv = append(argv, value(item))
	}
	return argv
}

func diskValue(disk storage.Disk) string {
	// The format is explicit, so that a guest can't change it by writing an image header.
	value := fmt.Sprintf("path=%s,image_type=raw,serial=%s", quoteOption(disk.Path), disk.Name)
	if disk.ReadOnly {
		value += ",readonly=on"
	}
	if disk.BytesPerSecond > 0 {
		value += fmt.Sprintf(",bw_size=%d,bw_refill_time=%d", disk.BytesPerSecond, httpvm.RefillMs)
	}
	if disk.OpsPerSecond > 0 {
		value += fmt.Sprintf(",ops_size=%d,ops_refill_time=%d", disk.OpsPerSecond, httpvm.RefillMs)
	}
	return value
}

func nicValue(nic network.NIC) string { return "tap=" + nic.Tap + ",mac=" + nic.MAC }

func shareValue(share driver.Share) string {
	return fmt.Sprintf("tag=%s,socket=%s,num_queues=1,queue_size=1024", share.Tag, quoteOption(share.Socket))
}

func deviceValue(pciAddress string) string {
	return "path=" + filepath.Join(driver.PCIDevices, pciAddress)
}

// quoteOption makes a value safe inside cloud-hypervisor's comma syntax.
func quoteOption(s string) string {
	if strings.ContainsAny(s, ",[]= ") {
		return `"` + s + `"`
	}
	return s
}
