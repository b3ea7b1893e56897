package microvm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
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

// socketSession polls the runner's own hypervisor socket until the guest runs, and later connects only
// for single requests. QEMU's socket allows one client, and must stay free for microvm-shutdown.
type socketSession struct {
	dir    driver.Dir
	cancel context.CancelFunc
	done   chan struct{}

	mu     sync.Mutex
	paused bool
}

// OpenSession starts to watch the hypervisor of a microvm.nix runner: through QMP if it has that socket, and
// otherwise by polling until it is ready.
func (d *Driver) OpenSession(p driver.Dir, onState func(driver.State)) driver.Session {
	if hasLink(p.Run, driver.QMPSocket) {
		return d.openQMPSession(p, onState)
	}
	ctx, cancel := context.WithCancel(context.Background())
	s := &socketSession{dir: p, cancel: cancel, done: make(chan struct{})}
	go s.pollUntilReady(ctx, onState)
	return s
}

const (
	readyPoll        = 200 * time.Millisecond
	controlTimeout   = time.Second
	assumeReadyAfter = 3 * time.Second // a hypervisor without a socket counts as ready after this time
)

func (s *socketSession) pollUntilReady(ctx context.Context, onState func(driver.State)) {
	defer close(s.done)
	runner := s.bootedRunner()
	_, err := os.Stat(filepath.Join(runner, "bin", "microvm-shutdown"))
	hasSocket := err == nil // microvm.nix creates that script only if there is a socket
	tick := time.NewTicker(readyPoll)
	defer tick.Stop()
	for begin := time.Now(); ; {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		state := driver.NotRunning
		socket, _ := s.withControl(ctx, runner, func(ctx context.Context, c driver.Control) (err error) {
			if c == nil { // for an unsupported hypervisor, an existing socket counts as running
				state = driver.Running
				return nil
			}
			state, err = c.QueryState(ctx)
			return err
		})
		if state != driver.NotRunning || !socket && !hasSocket && time.Since(begin) > assumeReadyAfter {
			if state == driver.NotRunning { // the hypervisor has no socket to query
				state = driver.Running
			}
			s.recordPaused(state == driver.Paused)
			onState(state)
			return
		}
	}
}

func (s *socketSession) bootedRunner() string {
	runner, _ := os.Readlink(filepath.Join(s.dir.State, "booted"))
	return runner
}

// hypervisorOf returns a runner's hypervisor, or UNSPECIFIED if Blixard has no driver for it.
func hypervisorOf(runner string) blixardv1.Hypervisor {
	name, _ := nix.Fact(runner, "hypervisor")
	return blixardv1.Hypervisor(blixardv1.Hypervisor_value["HYPERVISOR_"+strings.ToUpper(strings.ReplaceAll(name, "-", "_"))])
}

// withControl calls ask on each socket in the working directory until one call succeeds. The bool
// reports whether any socket exists.
func (s *socketSession) withControl(ctx context.Context, runner string, do func(context.Context, driver.Control) error) (found bool, err error) {
	dir, err := os.Open(s.dir.WorkDir()) // a path through this descriptor is short enough for a socket address
	if err != nil {
		return false, err
	}
	defer dir.Close()
	kind := hypervisorOf(runner)
	shares, _ := nix.Shares(runner)
	named := filepath.Base(nix.APISocket(runner))
	isAPI := func(name string) bool {
		isShare := slices.ContainsFunc(shares, func(s nix.Share) bool { return filepath.Base(s.Socket) == name })
		return name == named || strings.HasSuffix(name, ".sock") && !isShare
	}
	list, err := dir.ReadDir(-1)
	if err != nil {
		return false, err
	}
	err = errors.New("the hypervisor has no API socket")
	for _, e := range list {
		if e.Type()&os.ModeSocket == 0 || !isAPI(e.Name()) {
			continue
		}
		found = true
		if err = callControl(ctx, kind, fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), e.Name()), do); err == nil {
			return true, nil
		}
	}
	return found, err
}

// callControl connects to one socket, calls ask and disconnects.
func callControl(ctx context.Context, kind blixardv1.Hypervisor, socket string, do func(context.Context, driver.Control) error) error {
	ctx, cancel := context.WithTimeout(ctx, controlTimeout)
	defer cancel()
	c, err := dialControl(ctx, kind, socket)
	if err != nil {
		return err
	}
	if c != nil {
		defer c.Close()
	}
	return do(ctx, c)
}

func (s *socketSession) recordPaused(paused bool) {
	s.mu.Lock()
	s.paused = paused
	s.mu.Unlock()
}

func (s *socketSession) Pause(ctx context.Context) error { return s.setPaused(ctx, true) }

func (s *socketSession) Resume(ctx context.Context) error { return s.setPaused(ctx, false) }

func (s *socketSession) setPaused(ctx context.Context, pause bool) error {
	_, err := s.withControl(ctx, s.bootedRunner(), func(ctx context.Context, c driver.Control) error {
		if c == nil {
			return errors.New("the hypervisor does not support this")
		}
		state, err := c.QueryState(ctx)
		switch {
		case err != nil || (state == driver.Paused) == pause:
			return err
		case pause:
			return c.Pause(ctx)
		}
		return c.Resume(ctx)
	})
	if err == nil {
		s.recordPaused(pause)
	}
	return err
}

// RequestStop resumes a paused guest, and makes the VM's init run the booted runner's
// microvm-shutdown.
func (s *socketSession) RequestStop(ctx context.Context, h *shimclient.Shim) error {
	s.mu.Lock()
	wasPaused := s.paused
	s.mu.Unlock()
	if wasPaused {
		if err := s.Resume(ctx); err != nil {
			return err
		}
	}
	return h.Kill(ctx, syscall.SIGTERM)
}

func (s *socketSession) ClassifyExit(e shim.Exit, ready bool) *vmm.Exit {
	console := s.dir.ConsoleTail()
	details := driver.LastLines(console, 3, 600)
	if end := driver.StepFailure(e, console); end != nil {
		return end
	}
	switch {
	case e.Signal == int(unix.SIGTERM) && e.Asked == e.Signal:
		return &vmm.Exit{Code: int32(128 + e.Signal), Reason: vocab.Exited, Message: "the VM was stopped before its guest had booted"}
	case e.Signal != 0:
		return &vmm.Exit{
			Code: int32(128 + e.Signal), Reason: vocab.Crashed, Message: "the hypervisor was ended by signal " + strconv.Itoa(e.Signal) + ". " + details,
		}
	case driver.ShowsPanic(console):
		return driver.PanicExit(console)
	case firecracker.IsExitCode(e.Code) && hypervisorOf(s.bootedRunner()) == blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER:
		return firecracker.ExplainExit(e, ready, console, "")
	case e.Code != 0 && !ready:
		return &vmm.Exit{Code: int32(e.Code), Reason: vocab.BootFailed, Message: fmt.Sprintf("the runner ended with exit code %d: %s", e.Code, details)}
	case e.Code != 0:
		return &vmm.Exit{Code: int32(e.Code), Reason: vocab.Exited, Message: fmt.Sprintf("the hypervisor ended with exit code %d: %s", e.Code, details)}
		// a Firecracker guest powers off by rebooting
	case driver.ShowsReboot(console) && hypervisorOf(s.bootedRunner()) != blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER:
		return &vmm.Exit{Reason: vocab.Rebooted, Message: "the guest rebooted"}
	}
	return &vmm.Exit{Reason: vocab.Exited, Message: "the guest powered off"}
}

func (s *socketSession) Close() {
	s.cancel()
	<-s.done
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
