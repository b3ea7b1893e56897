package firecracker

import (
	"cmp"
	"context"
	"path/filepath"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/httpvm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// Driver boots images with Firecracker.
type Driver struct {
	program string
	jailer  *Jailer // nil if the jailer is not used
}

var (
	_ driver.Driver   = (*Driver)(nil)
	_ driver.Restorer = (*Driver)(nil)
)

const (
	configFile = "config.json" // in a VM's run directory
	instanceID = "vm"          // the value of --id; each jail has one VM
)

// New returns the driver for an installed Firecracker. The jailer may be nil.
func New(program string, j *Jailer) *Driver { return &Driver{program, j} }

// OpenSession starts to watch and control a running Firecracker through its HTTP API.
func (d *Driver) OpenSession(dir driver.Dir, onState func(driver.State)) driver.Session {
	return httpvm.Open("Firecracker", dir, api{control{httpvm.Client{Socket: filepath.Join(dir.Run, driver.APISocket)}}, dir}, onState)
}

// PrepareCommand returns the command line of Firecracker for a boot, and writes its configuration file.
func (d *Driver) PrepareCommand(_ context.Context, b driver.Boot) (driver.Command, error) {
	b, err := b.WithELFKernel()
	if err != nil {
		return driver.Command{}, err
	}
	j := d.newJail(b.Dir)
	if j != nil {
		b = j.mountBootFiles(b)
	}
	c, err := d.buildConfig(b)
	if err != nil {
		return driver.Command{}, err
	}
	return d.newCommand(b, j, configFile, c, "--config-file")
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

// newCommand writes content to a JSON file, and returns the command that starts Firecracker. The
// option, if given, is followed by the file's path. The command runs in the VM's state directory, so
// the disk paths in a snapshot are relative and fit any VM.
func (d *Driver) newCommand(b driver.Boot, j *jail, file string, content any, option ...string) (driver.Command, error) {
	dir := b.Dir
	if err := httpvm.RemoveStale(dir); err != nil {
		return driver.Command{}, err
	}
	if err := vmdir.WriteJSON(dir.Run, file, content); err != nil {
		return driver.Command{}, err
	}
	in := func(name string) string { return filepath.Join(dir.Run, name) }
	log := dir.WithPipe(dir.HypervisorLog(httpvm.LogFile))
	c := driver.Command{
		Env: []string{"PATH=/usr/bin:/bin"}, Dir: dir.State, BalloonMiB: b.BalloonMiB(), Steps: b.Servers,
		Stdin: dir.ConsoleInput(false), Output: dir.ConsoleLog(), Logs: append(b.VsockLogs(), log),
	}
	if len(option) > 0 {
		c.ConfigFiles = []string{in(file)}
	}
	if j == nil {
		args := []string{d.program, "--id", instanceID, "--api-sock", dir.SocketPath(driver.APISocket), "--log-path", log.Pipe, "--level", "Warning"}
		for _, o := range option {
			args = append(args, o, in(file))
		}
		c.Argv = args
		return c, linkDrives(b)
	}
	j.addMount(in(driver.HypervisorDir), "run", false)
	j.addMount(filepath.Join(dir.State, driver.SavedDir), driver.SavedDir, false)
	args := []string{"--api-sock", d.socketPath(dir, driver.APISocket), "--log-path", j.addMount(log.Pipe, httpvm.LogFile, false), "--level", "Warning"}
	for _, o := range option {
		args = append(args, o, j.addMount(in(file), file, true))
	}
	var err error
	c.Argv, err = d.jailer.buildArgv(j, d.program, args...)
	c.Jailed = true
	c.PIDNamespace = true
	c.Steps = cmp.Or(c.Steps, new(shim.Steps))
	return c, err
}
