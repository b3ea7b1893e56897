package firecracker

import (
	"context"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/httpvm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage"
)

// Driver boots images with Firecracker. The whole VM is in a configuration file, so a daemon
// crash cannot leave it half configured. The API socket is only for later requests.
//
// Firecracker exits only when the guest resets (reboot=k), and would hang after a power-off. So a
// reset counts as a normal exit, and Ctrl-Alt-Del replaces the power button.
type Driver struct {
	program string
	jailer  *Jailer // nil if the jailer is not used
}

const ConfigFile = "config.json"

// firecrackerConfig is the part of Firecracker's configuration file that Blixard uses. The drives
// field is required, even if empty.
type firecrackerConfig struct {
	Boot    firecrackerBoot    `json:"boot-source"`
	Machine FirecrackerMachine `json:"machine-config"`
	Drives  []FirecrackerDrive `json:"drives"`
	Nics    []firecrackerNic   `json:"network-interfaces,omitempty"`
	Balloon firecrackerBalloon `json:"balloon"`
}

// firecrackerBalloon configures an initially empty balloon. Statistics are the only way to read its
// size.
type firecrackerBalloon struct {
	MiB          uint64 `json:"amount_mib"`
	DeflateOnOOM bool   `json:"deflate_on_oom"`
	Statistics   int    `json:"stats_polling_interval_s"`
}

type firecrackerNic struct {
	ID  string `json:"iface_id"`
	Tap string `json:"host_dev_name"`
	Mac string `json:"guest_mac"`
}

type firecrackerBoot struct {
	Kernel string `json:"kernel_image_path"`
	Initrd string `json:"initrd_path,omitempty"`
	Args   string `json:"boot_args"`
}

type FirecrackerMachine struct {
	Vcpus     uint32 `json:"vcpu_count"`
	MemoryMib uint64 `json:"mem_size_mib"`
}

type FirecrackerDrive struct {
	ID       string `json:"drive_id"`
	Path     string `json:"path_on_host"`
	Root     bool   `json:"is_root_device"`
	ReadOnly bool   `json:"is_read_only"`

	Limiter *firecrackerLimiter `json:"rate_limiter,omitempty"`
}

// firecrackerLimiter has a bucket of tokens for bytes, and one for operations.
type firecrackerLimiter struct {
	Bandwidth *FirecrackerBucket `json:"bandwidth,omitempty"`
	Ops       *FirecrackerBucket `json:"ops,omitempty"`
}

type FirecrackerBucket struct {
	Size   uint64 `json:"size"`
	Refill uint64 `json:"refill_time"` // ms
}

func rateLimiter(d storage.Disk) *firecrackerLimiter {
	if d.BytesPerSecond == 0 && d.OpsPerSecond == 0 {
		return nil
	}
	l := new(firecrackerLimiter)
	if d.BytesPerSecond > 0 {
		l.Bandwidth = &FirecrackerBucket{d.BytesPerSecond, httpvm.RefillMs}
	}
	if d.OpsPerSecond > 0 {
		l.Ops = &FirecrackerBucket{d.OpsPerSecond, httpvm.RefillMs}
	}
	return l
}

func (d *Driver) PrepareCommand(_ context.Context, b driver.Boot) (driver.Command, error) {
	b, err := b.WithELFKernel()
	if err != nil {
		return driver.Command{}, err
	}
	j := d.newJail(b.Dir)
	if j != nil {
		b = j.mountBootFiles(b)
	}
	c, err := d.BuildConfig(b)
	if err != nil {
		return driver.Command{}, err
	}
	return d.newCommand(b, j, ConfigFile, c, "--config-file")
}

// newJail returns an empty jail for a VM, or nil if the VM runs without the jailer.
func (d *Driver) newJail(p driver.Dir) *jail {
	if d.jailer == nil || p.User == nil {
		return nil
	}
	return &jail{place: p}
}

// newCommand writes told to a JSON file, and returns the command that starts Firecracker. The
// option, if given, is followed by the file's path. The command runs in the VM's state directory, so
// the disk paths in a snapshot are relative and fit any VM.
func (d *Driver) newCommand(b driver.Boot, j *jail, file string, told any, option ...string) (driver.Command, error) {
	p := b.Dir
	if err := storage.RemoveStale(p.Run, driver.APISocket, driver.VmmLog); err != nil {
		return driver.Command{}, err
	}
	if err := vmdir.WriteJSON(p.Run, file, told); err != nil {
		return driver.Command{}, err
	}
	in := func(name string) string { return filepath.Join(p.Run, name) }
	log := p.WithPipe(p.HypervisorLog(driver.VmmLog))
	// Firecracker writes the serial console to stdout.
	c := driver.Command{Env: []string{"PATH=/usr/bin:/bin"}, Dir: p.State, Output: p.ConsoleLog(), Logs: []shim.Log{log}, Balloon: b.BalloonMiB()}
	if j == nil {
		words := []string{d.program, "--id", driver.JailedVM, "--api-sock", p.SocketPath(driver.APISocket), "--log-path", log.Pipe, "--level", "Warning"}
		for _, o := range option {
			words = append(words, o, in(file))
		}
		c.Argv = words
		return c, nil
	}
	j.addMount(in(driver.HypervisorDir), "run", false)
	j.addMount(filepath.Join(p.State, driver.SavedFolder), driver.SavedFolder, false)
	words := []string{"--api-sock", "/run/" + driver.APISocket, "--log-path", j.addMount(log.Pipe, driver.VmmLog, false), "--level", "Warning"}
	for _, o := range option {
		words = append(words, o, j.addMount(in(file), file, true))
	}
	var err error
	c.Argv, err = d.jailer.buildArgv(j, d.program, words...)
	c.Jailed, c.PIDNamespace, c.Steps = true, true, new(shim.Steps)
	return c, err
}

// ownPath returns a disk's path relative to the VM's directory, and whether the disk is inside that
// directory.
func ownPath(b driver.Boot, d storage.Disk) (string, bool) {
	own, err := filepath.Rel(b.Dir.State, d.Path)
	return own, err == nil && filepath.IsLocal(own)
}

func (d *Driver) BuildConfig(b driver.Boot) (firecrackerConfig, error) {
	args, err := b.CommandLine("console=ttyS0", "quiet", "panic=-1", "reboot=k", "pci=off")
	if err != nil {
		return firecrackerConfig{}, err
	}
	c := firecrackerConfig{
		Boot:    firecrackerBoot{b.Kernel, b.Initrd, args},
		Machine: FirecrackerMachine{b.VCPUs, b.MemoryMiB},
		Drives:  []FirecrackerDrive{},
		Balloon: firecrackerBalloon{DeflateOnOOM: true, Statistics: 1},
	}
	for _, disk := range b.Disks {
		if disk.Format != "raw" {
			return firecrackerConfig{}, fmt.Errorf("disk %s has the format %s, and Firecracker supports only raw", disk.Name, disk.Format)
		}
		path := disk.Path
		if own, ok := ownPath(b, disk); ok {
			path = own
		}
		// Drive ids cannot contain '-'. The guest sees no serials, only the order of the drives.
		c.Drives = append(c.Drives, FirecrackerDrive{strings.ReplaceAll(disk.Name, "-", "_"), path, false, disk.ReadOnly, rateLimiter(disk)})
	}
	for i, n := range b.NICs {
		c.Nics = append(c.Nics, firecrackerNic{nicID(i), n.Tap, n.MAC})
	}
	for i := range c.Drives {
		for j := range i {
			if c.Drives[i].ID == c.Drives[j].ID {
				return c, fmt.Errorf("the disks %s and %s have the same name for Firecracker, which does not support '-': rename one", b.Disks[i].Name, b.Disks[j].Name)
			}
		}
	}
	return c, nil
}

func nicID(i int) string { return fmt.Sprintf("eth%d", i) }

func (d *Driver) OpenSession(p driver.Dir, tell func(driver.State)) driver.Session {
	c := Control{httpvm.Client{Socket: filepath.Join(p.Run, driver.APISocket)}}
	s := &httpvm.Session{
		Place: p, Name: "Firecracker", Control: c,
		SaveSnapshot: c.SaveSnapshot, LoadSnapshot: func(ctx context.Context) error { return c.LoadMemory(ctx, filepath.Join(p.Run, loadFile)) },
		PressButton: func(ctx context.Context) error {
			return c.CallAPI(ctx, http.MethodPut, "/actions", map[string]string{"action_type": "SendCtrlAltDel"}, nil)
		},
		ExplainExit: func(e shim.Exit, ready bool, console string) *vmm.Exit {
			log := driver.TailFile(filepath.Join(p.Run, driver.VmmLog), 3, 600)
			if what := jailerFailure(p, e, log); what != "" && !ready {
				return &vmm.Exit{Code: int32(e.Code), Reason: driver.BootFailed, Message: fmt.Sprintf("Firecracker was not started: exit code %d, %s: %s", e.Code, what, driver.LastLines(console, 3, 600))}
			}
			return Exit(e, ready, console, log)
		},
	}
	return s.StartPolling(tell)
}

// Codes explains Firecracker's exit codes.
var Codes = map[int]string{
	1: "an internal error", 2: "an internal error",
	148: "a forbidden system call (seccomp)", 149: "SIGBUS: its memory or a file that it maps is missing",
	150: "SIGSEGV", 151: "a file exceeded its size limit (SIGXFSZ)", 152: "an invalid configuration", 153: "invalid arguments",
	154: "the limit on CPU time was exceeded (SIGXCPU)", 155: "SIGPIPE", 156: "SIGHUP", 157: "SIGILL",
}

func Exit(e shim.Exit, ready bool, console, log string) *vmm.Exit {
	words := strings.Trim(log+" / "+driver.LastLines(console, 3, 600), " /")
	meaning := Codes[e.Code]
	if meaning == "" {
		meaning = "which has no known meaning"
	}
	panicLine := driver.LineWith(console, "Kernel panic")
	switch {
	case e.Code == 0 && panicLine != "":
		return &vmm.Exit{Code: 1, Reason: driver.Panicked, Message: "the guest's kernel panicked: " + driver.LastLines(panicLine, 1, 300)}
	case e.Code == 0:
		return &vmm.Exit{Reason: driver.Exited, Message: "the guest ended"}
	case !ready || e.Code == 152 || e.Code == 153:
		return &vmm.Exit{Code: int32(e.Code), Reason: driver.BootFailed, Message: fmt.Sprintf("Firecracker ended with exit code %d, %s: %s", e.Code, meaning, words)}
	}
	return &vmm.Exit{Code: int32(e.Code), Reason: driver.Crashed, Message: fmt.Sprintf("Firecracker ended with exit code %d, %s: %s", e.Code, meaning, words)}
}

// New returns the driver for an installed Firecracker. The jailer may be nil.
func New(program string, j *Jailer) *Driver { return &Driver{program, j} }
