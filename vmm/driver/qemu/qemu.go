package qemu

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// Driver boots images with QEMU.
type Driver struct {
	machine Machine
	log     *slog.Logger
}

var (
	_ driver.Hypervisor  = (*Driver)(nil)
	_ driver.Restorer    = (*Driver)(nil)
	_ driver.Receiver    = (*Driver)(nil)
	_ driver.TSCReporter = (*Driver)(nil)
)

// Files in a VM's run directory.
const (
	logFile    = "qemu.log" // QEMU's own output
	configFile = "qemu.cfg" // the kernel arguments
)

// instanceFiles are all that an instance may leave in a VM's run directory.
var instanceFiles = []string{
	logFile, configFile, sparseFile, driver.ExitLog,
	driver.QMPSocket, driver.ConsoleSocket, driver.AgentSocket,
	driver.OutgoingSocket, driver.IncomingSocket, driver.DiskSocket,
}

// New returns the driver for a machine.
func New(m Machine, log *slog.Logger) *Driver { return &Driver{m, log} }

// Machine returns the settings with which the driver was created.
func (d *Driver) Machine() Machine { return d.machine }

// PrepareCommand returns the command line of QEMU for a boot.
func (d *Driver) PrepareCommand(_ context.Context, b driver.Boot) (driver.Command, error) {
	dir := b.Dir
	argv, err := d.machine.buildArgv(b)
	if err != nil {
		return driver.Command{}, err
	}
	if err := hostfs.RemoveStale(dir.Run, instanceFiles...); err != nil {
		return driver.Command{}, fmt.Errorf("remove the files of the previous instance: %w", err)
	}

	command := driver.Command{
		Argv:           argv,
		Env:            []string{driver.HypervisorPath},
		Dir:            dir.Run,
		Output:         dir.HypervisorLog(logFile),
		Logs:           []shim.Log{dir.WithPipe(dir.ConsoleLog())},
		Shape:          d.machine.shapeOf(b),
		BalloonMiB:     d.machine.balloonMiB(b),
		WritableDrives: drivesToCopy(b),
	}
	if b.Program {
		command.Logs = append(command.Logs, dir.WithPipe(dir.HypervisorLog(driver.ExitLog)))
	}
	if log := b.ProgramLog(); len(log.Containers) > 0 {
		command.Logs = append(command.Logs, dir.WithPipe(log))
	}

	if err := moveKernelArgs(&command, filepath.Join(dir.Run, configFile)); err != nil {
		return driver.Command{}, fmt.Errorf("write the kernel arguments: %w", err)
	}
	if err := listSparseDisks(b); err != nil {
		return driver.Command{}, fmt.Errorf("write the list of sparse disks: %w", err)
	}
	return b.AddSteps(command), nil
}

// drivesToCopy returns the drives that a live migration copies. The target already has the read-only disks,
// and those that a block server shows.
func drivesToCopy(b driver.Boot) []string {
	var drives []string
	for i, disk := range b.Disks {
		if !disk.ReadOnly && disk.Socket == "" {
			drives = append(drives, driveID(i))
		}
	}
	return drives
}

// OpenMonitor starts to watch and control a running QEMU through QMP. The result is a *Monitor, unless a runner has
// started QEMU without a socket.
func (d *Driver) OpenMonitor(dir driver.Dir, onState func(driver.State)) driver.Monitor {
	if lacksSocket(dir) {
		return openSocketless(dir, onState)
	}
	return openMonitor(&Monitor{dir: dir, log: d.log, kvm: d.machine.KVM, onState: onState})
}

// PrepareIncoming makes QEMU wait for a guest, and not run it automatically.
func (d *Driver) PrepareIncoming(dir driver.Dir, c driver.Command) (driver.Command, error) {
	c.Argv = append(c.Argv, "-S", "-incoming", "unix:"+dir.SocketPath(driver.IncomingSocket))
	return c, nil
}
