package microvm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/cloudhv"
	"github.com/blixard/blixard/vmm/driver/firecracker"
	"github.com/blixard/blixard/vmm/driver/qemu"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
)

// socketMonitor polls the runner's own hypervisor socket until the guest runs, and later connects only
// for single requests. QEMU's socket allows one client, and must stay free for microvm-shutdown.
type socketMonitor struct {
	dir    driver.Dir
	cancel context.CancelFunc
	done   chan struct{}

	mu     sync.Mutex
	paused bool
}

// OpenMonitor starts to watch the hypervisor of a microvm.nix runner: through QMP if it has that socket, and
// otherwise by polling until it is ready.
func (d *Driver) OpenMonitor(dir driver.Dir, onState func(driver.State)) driver.Monitor {
	if hasLink(dir.Run, driver.QMPSocket) {
		return d.openQMPMonitor(dir, onState)
	}

	ctx, cancel := context.WithCancel(context.Background())
	mon := &socketMonitor{dir: dir, cancel: cancel, done: make(chan struct{})}
	go mon.pollUntilReady(ctx, onState)
	return mon
}

const (
	readyPoll        = 200 * time.Millisecond
	controlTimeout   = time.Second
	assumeReadyAfter = 3 * time.Second // a hypervisor without a socket counts as ready after this time
)

// pollUntilReady reports the guest's first state, and returns.
func (mon *socketMonitor) pollUntilReady(ctx context.Context, onState func(driver.State)) {
	defer close(mon.done)

	// microvm.nix creates the shutdown script only if the hypervisor has a socket.
	runner := mon.bootedRunner()
	_, err := os.Stat(filepath.Join(runner, "bin", "microvm-shutdown"))
	expectsSocket := err == nil

	tick := time.NewTicker(readyPoll)
	defer tick.Stop()
	begin := time.Now()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}

		state, foundSocket := mon.queryState(ctx, runner)
		cannotBeQueried := !foundSocket && !expectsSocket
		if cannotBeQueried && time.Since(begin) > assumeReadyAfter {
			state = driver.Running
		}

		if state != driver.NotRunning {
			mon.recordPaused(state == driver.Paused)
			onState(state)
			return
		}
	}
}

// queryState returns the guest's state, and whether the hypervisor has a socket. Without a response, the state is
// driver.NotRunning.
func (mon *socketMonitor) queryState(ctx context.Context, runner string) (driver.State, bool) {
	state := driver.NotRunning
	foundSocket, _ := mon.withControl(ctx, runner, func(ctx context.Context, control driver.Control) (err error) {
		if control == nil { // for an unsupported hypervisor, an existing socket counts as running
			state = driver.Running
			return nil
		}
		state, err = control.QueryState(ctx)
		return err
	})
	return state, foundSocket
}

// bootedRunner returns the store path of the runner that the instance was started from, or "".
func (mon *socketMonitor) bootedRunner() string {
	runner, _ := os.Readlink(filepath.Join(mon.dir.State, "booted"))
	return runner
}

// hypervisorOf returns a runner's hypervisor, or UNSPECIFIED if Blixard has no driver for it.
func hypervisorOf(runner string) blixardv1.Hypervisor {
	name, _ := nix.Hypervisor(runner)
	enumName := "HYPERVISOR_" + strings.ToUpper(strings.ReplaceAll(name, "-", "_"))
	return blixardv1.Hypervisor(blixardv1.Hypervisor_value[enumName])
}

// controlFunc sends requests to a hypervisor. The control is nil for an unsupported hypervisor.
type controlFunc func(context.Context, driver.Control) error

// withControl calls do for each API socket in the working directory, until one call succeeds. found
// reports whether any such socket exists.
func (mon *socketMonitor) withControl(ctx context.Context, runner string, do controlFunc) (found bool, err error) {
	workDir, err := os.Open(mon.dir.WorkDir())
	if err != nil {
		return false, fmt.Errorf("find the socket of the hypervisor: %w", err)
	}
	defer workDir.Close()

	sockets, err := listAPISockets(workDir, runner)
	if err != nil {
		return false, fmt.Errorf("find the socket of the hypervisor: %w", err)
	}
	if len(sockets) == 0 {
		return false, errors.New("the hypervisor has no API socket")
	}

	hypervisor := hypervisorOf(runner)
	var lastErr error
	for _, name := range sockets {
		// A path through the descriptor is short enough for a socket address.
		socket := fmt.Sprintf("/proc/self/fd/%d/%s", workDir.Fd(), name)
		if filepath.IsAbs(name) {
			socket = name
		}
		lastErr = callControl(ctx, hypervisor, socket, do)
		if lastErr == nil {
			break
		}
	}
	return true, lastErr
}

// listAPISockets returns the names of the sockets in workDir that may belong to the hypervisor's API: the one
// that the runner names, and each *.sock that is not for a share.
func listAPISockets(workDir *os.File, runner string) ([]string, error) {
	entries, err := workDir.ReadDir(-1)
	if err != nil {
		return nil, err
	}

	declaredPath := nix.APISocket(runner)
	declared := filepath.Base(declaredPath)
	isOfShare := map[string]bool{}
	shares, _ := nix.Shares(runner) // the start has reported any error
	for _, share := range shares {
		isOfShare[filepath.Base(share.Socket)] = true
	}

	var sockets []string
	for _, entry := range entries {
		if entry.Type()&os.ModeSocket == 0 {
			continue
		}
		name := entry.Name()
		isCandidate := strings.HasSuffix(name, ".sock") && !isOfShare[name]
		if name == declared || isCandidate {
			sockets = append(sockets, name)
		}
	}

	// Blixard's modules move each socket into the directory, but can't change a package that is a runner.
	if len(sockets) == 0 && filepath.IsAbs(declaredPath) {
		return []string{declaredPath}, nil
	}
	return sockets, nil
}

// callControl connects to one socket, calls do and disconnects.
func callControl(ctx context.Context, kind blixardv1.Hypervisor, socket string, do controlFunc) error {
	ctx, cancel := context.WithTimeout(ctx, controlTimeout)
	defer cancel()

	control, err := dialControl(ctx, kind, socket)
	if err != nil {
		return err
	}
	if control != nil {
		defer control.Close()
	}
	return do(ctx, control)
}

func (mon *socketMonitor) recordPaused(paused bool) {
	mon.mu.Lock()
	mon.paused = paused
	mon.mu.Unlock()
}

func (mon *socketMonitor) Pause(ctx context.Context) error {
	return mon.changeState(ctx, driver.Paused)
}

func (mon *socketMonitor) Resume(ctx context.Context) error {
	return mon.changeState(ctx, driver.Running)
}

// changeState makes the guest driver.Paused or driver.Running. The state is checked first, because hypervisors
// reject a redundant request.
func (mon *socketMonitor) changeState(ctx context.Context, want driver.State) error {
	wantPaused := want == driver.Paused
	change := func(ctx context.Context, control driver.Control) error {
		if control == nil {
			return errors.New("the hypervisor does not support this")
		}
		state, err := control.QueryState(ctx)
		if err != nil {
			return err
		}

		isPaused := state == driver.Paused
		switch {
		case isPaused == wantPaused:
			return nil
		case wantPaused:
			return control.Pause(ctx)
		default:
			return control.Resume(ctx)
		}
	}

	if _, err := mon.withControl(ctx, mon.bootedRunner(), change); err != nil {
		return err
	}
	mon.recordPaused(wantPaused)
	return nil
}

// RequestStop resumes a paused guest, and makes the VM's init run the booted runner's
// microvm-shutdown.
func (mon *socketMonitor) RequestStop(ctx context.Context, vmShim *shimclient.Shim) error {
	mon.mu.Lock()
	wasPaused := mon.paused
	mon.mu.Unlock()

	if wasPaused {
		if err := mon.Resume(ctx); err != nil {
			return err
		}
	}
	return vmShim.Kill(ctx, syscall.SIGTERM)
}

func (mon *socketMonitor) ClassifyExit(e shim.Exit, ready bool) *vmm.Exit {
	console := mon.dir.ConsoleTail()
	if exit := driver.StepFailure(e, console); exit != nil {
		return exit
	}
	if e.Signal != 0 {
		return signalExit(e, console)
	}
	if driver.ShowsPanic(console) {
		return driver.PanicExit(console)
	}

	isFirecracker := hypervisorOf(mon.bootedRunner()) == blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER
	if isFirecracker && firecracker.IsExitCode(e.Code) {
		return firecracker.ExplainExit(e, ready, console, "")
	}

	if e.Code != 0 && !ready {
		message := fmt.Sprintf("the runner ended with exit code %d: %s", e.Code, driver.Excerpt(console))
		return &vmm.Exit{Code: int32(e.Code), Reason: vocab.BootFailed, Message: message}
	}
	if e.Code != 0 {
		message := fmt.Sprintf("the hypervisor ended with exit code %d: %s", e.Code, driver.Excerpt(console))
		return &vmm.Exit{Code: int32(e.Code), Reason: vocab.Exited, Message: message}
	}

	// A Firecracker guest powers off by rebooting.
	if driver.ShowsReboot(console) && !isFirecracker {
		return &vmm.Exit{Reason: vocab.Rebooted, Message: "the guest rebooted"}
	}
	return &vmm.Exit{Reason: vocab.Exited, Message: "the guest powered off"}
}

// signalExit returns the exit of a runner that a signal has ended.
func signalExit(e shim.Exit, console string) *vmm.Exit {
	code := driver.SignalCode(e.Signal)

	isRequestedStop := e.Signal == int(unix.SIGTERM) && e.Asked == e.Signal
	if isRequestedStop {
		return &vmm.Exit{Code: code, Reason: vocab.Exited, Message: "the VM was stopped before its guest had booted"}
	}

	message := fmt.Sprintf("the hypervisor was ended by signal %d. %s", e.Signal, driver.Excerpt(console))
	return &vmm.Exit{Code: code, Reason: vocab.Crashed, Message: message}
}

func (mon *socketMonitor) Close() {
	mon.cancel()
	<-mon.done
}

// dialControl connects to a hypervisor's socket. The result is nil for an unsupported hypervisor.
func dialControl(ctx context.Context, kind blixardv1.Hypervisor, socket string) (driver.Control, error) {
	switch kind {
	case blixardv1.Hypervisor_HYPERVISOR_QEMU:
		return qemu.DialControl(ctx, socket)
	case blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR:
		return cloudhv.NewControl(socket), nil
	case blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER:
		return firecracker.NewControl(socket), nil
	}
	return nil, nil
}
