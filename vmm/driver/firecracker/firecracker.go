package firecracker

import (
	"context"
	"fmt"
	"path/filepath"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/httpvm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// Driver boots images with Firecracker.
type Driver struct {
	program string
	version string
	jailer  *Jailer // nil if the jailer is not used
}

var (
	_ driver.Hypervisor = (*Driver)(nil)
	_ driver.Restorer   = (*Driver)(nil)
)

const (
	configFile = "config.json" // in a VM's run directory
	instanceID = "vm"          // the value of --id; each jail has one VM
)

// New returns the driver for an installed Firecracker. The jailer may be nil.
func New(program, version string, j *Jailer) *Driver { return &Driver{program, version, j} }

// OpenMonitor starts to watch and control a running Firecracker through its HTTP API.
func (d *Driver) OpenMonitor(dir driver.Dir, onState func(driver.State)) driver.Monitor {
	client := httpvm.Client{Socket: filepath.Join(dir.Run, driver.APISocket)}
	return httpvm.Open("Firecracker", dir, api{control: control{client}, dir: dir}, onState)
}

// PrepareCommand returns the command line of Firecracker for a boot, and writes its configuration file.
func (d *Driver) PrepareCommand(_ context.Context, b driver.Boot) (driver.Command, error) {
	b, err := b.WithELFKernel()
	if err != nil {
		return driver.Command{}, err
	}

	jail := d.newJail(b.Dir)
	if jail != nil {
		b = jail.mountBootFiles(b)
	}

	vmConfig, err := d.buildConfig(b)
	if err != nil {
		return driver.Command{}, err
	}
	if err := resetRunDir(b.Dir, configFile, vmConfig); err != nil {
		return driver.Command{}, err
	}
	return d.newCommand(b, jail, filepath.Join(b.Dir.Run, configFile))
}

// newJail returns an empty jail for a VM, or nil if the VM runs without the jailer.
func (d *Driver) newJail(dir driver.Dir) *jail {
	if d.jailer == nil || dir.User == nil {
		return nil
	}
	return &jail{dir: dir}
}

// socketPath returns the path at which Firecracker creates a socket, as Firecracker sees it.
func (d *Driver) socketPath(dir driver.Dir, name string) string {
	if d.newJail(dir) != nil {
		return "/run/" + name
	}
	return dir.SocketPath(name)
}

// resetRunDir removes the files of the previous instance, and writes content to a JSON file.
func resetRunDir(dir driver.Dir, file string, content any) error {
	if err := httpvm.RemoveStale(dir); err != nil {
		return err
	}
	if err := vmdir.WriteJSON(dir.Run, file, content); err != nil {
		return fmt.Errorf("write the configuration of Firecracker: %w", err)
	}
	return nil
}

// newCommand returns the command that starts Firecracker, in the jail unless that is nil. Without a configPath,
// Firecracker waits for a snapshot. The command runs in the VM's state directory, so the disk paths in a snapshot
// are relative and fit any VM.
func (d *Driver) newCommand(b driver.Boot, jail *jail, configPath string) (driver.Command, error) {
	const asTerminal = false
	dir := b.Dir
	log := dir.WithPipe(dir.HypervisorLog(httpvm.LogFile))
	command := driver.Command{
		Env:        []string{driver.HypervisorPath},
		Dir:        dir.State,
		BalloonMiB: b.BalloonMiB(),
		Steps:      b.Servers,
		Stdin:      dir.ConsoleInput(asTerminal),
		Output:     dir.ConsoleLog(),
		Logs:       append(b.VsockLogs(), log),
	}
	if configPath != "" {
		command.ConfigFiles = []string{configPath}
	}

	if jail == nil {
		if err := linkDrives(b); err != nil {
			return driver.Command{}, fmt.Errorf("link the disks for Firecracker: %w", err)
		}
		args := firecrackerArgs(dir.SocketPath(driver.APISocket), log.Pipe, configPath)
		command.Argv = append([]string{d.program, "--id", instanceID}, args...)
		return command, nil
	}

	argv, err := d.jailedArgv(jail, log.Pipe, configPath)
	if err != nil {
		return driver.Command{}, err
	}
	command.Argv = argv
	command.Jailed = true
	command.PIDNamespace = true // for the VM's lock and the parent-death signal: see the package's doc
	if command.Steps == nil {
		command.Steps = new(shim.Steps)
	}
	return command, nil
}

// jailedArgv mounts Firecracker's sockets, log and configuration in the jail, and returns the command line that
// starts Firecracker there. The paths are those of the host, and configPath may be empty.
func (d *Driver) jailedArgv(jail *jail, logPath, configPath string) ([]string, error) {
	dir := jail.dir
	jail.mountWritable(filepath.Join(dir.Run, driver.HypervisorDir), "run")
	jail.mountWritable(filepath.Join(dir.State, driver.SavedDir), driver.SavedDir)
	logPath = jail.mountWritable(logPath, httpvm.LogFile)
	if configPath != "" {
		configPath = jail.mountReadOnly(configPath, configFile)
	}

	args := firecrackerArgs(d.socketPath(dir, driver.APISocket), logPath, configPath)
	return d.jailer.buildArgv(jail, d.program, args...)
}

// firecrackerArgs returns the arguments for paths as Firecracker sees them. configPath may be empty.
func firecrackerArgs(apiSocket, logPath, configPath string) []string {
	args := []string{"--api-sock", apiSocket, "--log-path", logPath, "--level", "Warning"}
	if configPath != "" {
		args = append(args, "--config-file", configPath)
	}
	return args
}
