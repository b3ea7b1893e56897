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
)

// Driver boots images with cloud-hypervisor.
type Driver struct {
	program string
	log     *slog.Logger
}

var (
	_ driver.Driver   = (*Driver)(nil)
	_ driver.Restorer = (*Driver)(nil)
)

// eventsFile is the output of the event monitor, in a VM's run directory.
const eventsFile = "events"

// New returns the driver for an installed cloud-hypervisor.
func New(program string, log *slog.Logger) *Driver { return &Driver{program, log} }

// OpenSession starts to watch and control a running cloud-hypervisor through its HTTP API.
func (d *Driver) OpenSession(dir driver.Dir, onState func(driver.State)) driver.Session {
	return httpvm.Open("cloud-hypervisor", dir, newAPI(dir, d.log), onState)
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
	if err := httpvm.RemoveStale(dir, eventsFile); err != nil {
		return driver.Command{}, err
	}
	return b.AddSteps(driver.Command{
		Argv: argv, Env: []string{"PATH=/usr/bin:/bin"}, Dir: dir.Run, BalloonMiB: b.BalloonMiB(),
		Stdin: dir.ConsoleInput(true), Output: dir.ConsoleLog(), // cloud-hypervisor reads only from a terminal
		Logs: append(b.VsockLogs(), dir.WithPipe(dir.HypervisorLog(eventsFile)), dir.WithPipe(dir.HypervisorLog(httpvm.LogFile))),
	}), nil
}

// baseArgv returns the command line of a cloud-hypervisor without a guest.
func (d *Driver) baseArgv(dir driver.Dir) []string {
	return []string{
		d.program,
		"--api-socket", "path=" + quoteOption(dir.SocketPath(driver.APISocket)),
		"--event-monitor", "path=" + quoteOption(dir.WithPipe(dir.HypervisorLog(eventsFile)).Pipe),
		"--log-file", dir.WithPipe(dir.HypervisorLog(httpvm.LogFile)).Pipe,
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
		memory += ",shared=on"
	}
	argv := append(d.baseArgv(b.Dir),
		"--cpus", fmt.Sprintf("boot=%d", b.VCPUs),
		"--memory", memory,
		"--serial", "tty", "--console", "off", // stdout is the VM's console log
		"--pvpanic",
		"--vsock", fmt.Sprintf("cid=%d,socket=%s", httpvm.GuestCID, quoteOption(b.Dir.SocketPath(driver.VsockSocket))),
		"--kernel", b.Kernel, "--cmdline", cmdline,
	)
	if b.Initrd != "" {
		argv = append(argv, "--initramfs", b.Initrd)
	}
	if b.BalloonMiB() > 0 {
		argv = append(argv, "--balloon", "size=0,deflate_on_oom=on")
	}
	if len(b.Disks) > 0 {
		argv = append(argv, "--disk")
	}
	for _, disk := range b.Disks {
		// The format is explicit, so that a guest can't change it by writing an image header.
		option := fmt.Sprintf("path=%s,image_type=%s,serial=%s", quoteOption(disk.Path), disk.Format, disk.Name)
		if disk.ReadOnly {
			option += ",readonly=on"
		}
		if disk.BytesPerSecond > 0 {
			option += fmt.Sprintf(",bw_size=%d,bw_refill_time=%d", disk.BytesPerSecond, httpvm.RefillMs)
		}
		if disk.OpsPerSecond > 0 {
			option += fmt.Sprintf(",ops_size=%d,ops_refill_time=%d", disk.OpsPerSecond, httpvm.RefillMs)
		}
		argv = append(argv, option)
	}
	if len(b.NICs) > 0 {
		argv = append(argv, "--net")
	}
	for _, n := range b.NICs {
		argv = append(argv, "tap="+n.Tap+",mac="+n.MAC)
	}
	if len(b.Shares) > 0 {
		argv = append(argv, "--fs")
	}
	for _, s := range b.Shares {
		argv = append(argv, "tag="+s.Tag+",socket="+quoteOption(s.Socket)+",num_queues=1,queue_size=1024")
	}
	if len(b.Devices) > 0 {
		argv = append(argv, "--device")
	}
	for _, address := range b.Devices {
		argv = append(argv, "path="+filepath.Join(driver.PCIDevices, address))
	}
	return argv, nil
}

// quoteOption makes a value safe inside cloud-hypervisor's comma syntax.
func quoteOption(s string) string {
	if strings.ContainsAny(s, ",[]= ") {
		return `"` + s + `"`
	}
	return s
}
