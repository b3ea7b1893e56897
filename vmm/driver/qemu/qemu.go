package qemu

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/guest/tsc"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage"
)

// Driver boots images with QEMU, on the machine type microvm or q35.
type Driver struct {
	Machine Machine
	Log     func(msg string, args ...any)
	Warn    func(msg string, args ...any)
}

func (q *Driver) PrepareCommand(_ context.Context, b driver.Boot) (driver.Command, error) {
	p := b.Dir
	argv, err := q.Machine.BuildArgv(b)
	if err != nil {
		return driver.Command{}, err
	}
	if err := storage.RemoveStale(p.Run, driver.QMPSocket, driver.ConsoleSocket, driver.AgentSocket, driver.QemuLog, driver.QemuConfig, exitLog, driver.OutgoingSocket, driver.IncomingSocket, driver.DiskSocket); err != nil {
		return driver.Command{}, err
	}
	c := driver.Command{Argv: argv, Env: []string{"PATH=/usr/bin:/bin"}, Dir: p.Run, Output: p.HypervisorLog(driver.QemuLog), Logs: []shim.Log{p.WithPipe(p.ConsoleLog())}, Balloon: q.Machine.balloonMiB(b)}
	if b.Program {
		c.Logs = append(c.Logs, p.WithPipe(p.HypervisorLog(exitLog)))
	}
	if err := MoveKernelArgs(&c, filepath.Join(p.Run, driver.QemuConfig)); err != nil {
		return driver.Command{}, err
	}
	c.Shape = q.Machine.ShapeOf(b)
	for i, d := range b.Disks {
		if !d.ReadOnly {
			c.WritableDrives = append(c.WritableDrives, DriveID(i))
		}
	}
	return b.AddShareSteps(c), nil
}

// PrepareIncoming makes QEMU wait for a guest, and not run it automatically.
func (q *Driver) PrepareIncoming(_ context.Context, p driver.Dir, _ shim.Instance, c driver.Command) (driver.Command, error) {
	c.Argv = append(c.Argv, "-S", "-incoming", "unix:"+p.SocketPath(driver.IncomingSocket))
	return c, nil
}

// readLog returns the output of QEMU and its helper processes.
func (q *Driver) readLog(p driver.Dir) string {
	b, _ := vmdir.ReadFile(filepath.Join(p.Run, driver.QemuLog), 8<<20)
	return string(b)
}

func (q *Driver) logTail(p driver.Dir) string { return driver.LastLines(q.readLog(p), 3, 600) }

func (q *Driver) OpenSession(p driver.Dir, tell func(driver.State)) driver.Session {
	return q.newSession(p, false, tell)
}

func (q *Driver) newSession(p driver.Dir, inside bool, tell func(driver.State)) *Session {
	ctx, cancel := context.WithCancel(context.Background())
	s := &Session{q: q, place: p, relativeSockets: inside, onState: tell, cancel: cancel, done: make(chan struct{}), stateChanged: make(chan struct{}, 1), migrationChanged: make(chan struct{}, 1), pressed: make(chan struct{}, 1)}
	go s.connectLoop(ctx)
	return s
}

// New returns the driver for an installed QEMU, and finds out whether that can use seccomp.
func New(ctx context.Context, program string, kvm bool, log *slog.Logger) *Driver {
	q := &Driver{Log: log.Debug, Warn: log.Warn, Machine: Machine{Program: program, KVM: kvm}}
	if err := checkSandbox(ctx, program); err != nil {
		q.Machine.noSandbox = true
		log.Warn("QEMU can't limit its system calls on this host: a guest that escapes from QEMU has the rights of this daemon", "err", err)
	}
	if !kvm {
		var err error
		if q.Machine.TSCKHz, err = tsc.KHz(); err != nil {
			log.Warn("guests may hang at boot on a busy host", "err", err)
		}
	}
	return q
}

// Attach monitors a QEMU that another driver has started, with sockets in its working directory.
func Attach(p driver.Dir, log *slog.Logger, tell func(driver.State)) *Session {
	return (&Driver{Log: log.Debug, Warn: log.Warn}).newSession(p, true, tell)
}

// checkSandbox returns an error if QEMU cannot run under seccomp. The test starts a QEMU that quits
// at once.
func checkSandbox(ctx context.Context, program string) error {
	ctx, cancel := context.WithTimeout(ctx, driver.VersionTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, "-M", "none", "-nodefaults", "-no-user-config", "-display", "none", "-sandbox", sandbox, "-qmp", "stdio")
	cmd.Stdin = strings.NewReader(`{"execute":"qmp_capabilities"}{"execute":"quit"}`)
	cmd.WaitDelay = time.Second
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, driver.LastLines(string(out), 1, 200))
	}
	return nil
}

// exitLog is the file in a VM's run directory with the data of container.ExitPort.
const exitLog = "exit"

// programExit returns how the program of a guest has ended, or nil if the guest has not reported it.
func programExit(p driver.Dir) *vmm.Exit {
	var exit agent.Exit
	if data, err := vmdir.ReadFile(filepath.Join(p.Run, exitLog), 16<<10); err != nil || json.Unmarshal(data, &exit) != nil {
		return nil
	}
	if exit.Message != "" {
		return &vmm.Exit{Code: int32(exit.Code), Reason: driver.Exited, Message: fmt.Sprintf("the program did not start: %.300s", agent.Printable(exit.Message))}
	}
	return &vmm.Exit{Code: int32(exit.Code), Reason: driver.Exited, Message: fmt.Sprintf("the program ended with exit code %d", exit.Code)}
}

// ShapeOf returns the shape of a boot on this host.
func (m Machine) ShapeOf(b driver.Boot) string {
	words := []string{"machine=" + machineArg(b), "smp=" + fmt.Sprint(b.VCPUs), "memory=" + m.MemoryArg(b), fmt.Sprintf("balloon=%t", m.balloonMiB(b) > 0)}
	if m.KVM {
		words = append(words, "accel=kvm", "cpu="+strconv.Quote(driver.CPUModel()))
	} else {
		words = append(words, "accel=tcg", "tsc="+fmt.Sprint(m.TSCKHz))
	}
	for _, d := range b.Disks {
		words = append(words, fmt.Sprintf("disk=%s,ro=%t,bytes=%d", d.Name, d.ReadOnly, d.Bytes))
	}
	for _, n := range b.NICs {
		words = append(words, fmt.Sprintf("nic=%s,user=%t", n.MAC, n.User))
	}
	return strings.Join(words, "\n")
}
