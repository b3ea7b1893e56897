package microvm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/cloudhv"
	"github.com/blixard/blixard/vmm/driver/firecracker"
	"github.com/blixard/blixard/vmm/driver/httpvm"
	"github.com/blixard/blixard/vmm/driver/qemu"
	"github.com/blixard/blixard/vmm/driver/qmp"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/console"
	"github.com/blixard/blixard/vmm/shim/shims"
	"github.com/blixard/blixard/vmm/storage"
)

// nixSession polls the runner's own hypervisor socket until the guest runs, and later connects only
// for single requests. QEMU's socket allows one client, and must stay free for microvm-shutdown.
type nixSession struct {
	place  driver.Dir
	cancel context.CancelFunc
	done   chan struct{}

	mu     sync.Mutex
	paused bool
}

func (n *Driver) OpenSession(p driver.Dir, tell func(driver.State)) driver.Session {
	if storage.Exists(filepath.Join(p.Run, driver.WorkLink)) {
		return n.openQMPSession(p, tell)
	}
	ctx, cancel := context.WithCancel(context.Background())
	s := &nixSession{place: p, cancel: cancel, done: make(chan struct{})}
	go s.pollUntilReady(ctx, tell)
	return s
}

const (
	readyPoll        = 200 * time.Millisecond
	controlTimeout   = time.Second
	assumeReadyAfter = 3 * time.Second // a hypervisor without a socket counts as ready after this time
)

func (s *nixSession) pollUntilReady(ctx context.Context, tell func(driver.State)) {
	defer close(s.done)
	runner := s.bootedRunner()
	_, err := os.Stat(filepath.Join(runner, "bin", "microvm-shutdown"))
	askable := err == nil // microvm.nix creates that script only if there is a socket
	tick := time.NewTicker(readyPoll)
	defer tick.Stop()
	for begin := time.Now(); ; {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		state := driver.NotYet
		socket, _ := s.withControl(ctx, runner, func(ctx context.Context, c driver.Control) (err error) {
			if c == nil { // for an unsupported hypervisor, an existing socket counts as running
				state = driver.Running
				return nil
			}
			state, err = c.QueryState(ctx)
			return err
		})
		if state != driver.NotYet || !socket && !askable && time.Since(begin) > assumeReadyAfter {
			if state == driver.NotYet { // the hypervisor has no socket to query
				state = driver.Running
			}
			s.recordPaused(state == driver.Paused)
			tell(state)
			return
		}
	}
}

func (s *nixSession) bootedRunner() string {
	runner, _ := os.Readlink(filepath.Join(s.place.State, "booted"))
	return runner
}

// hypervisorOf returns a runner's hypervisor, or UNSPECIFIED if Blixard has no driver for it.
func hypervisorOf(runner string) logv1.Hypervisor {
	name, _ := nix.Fact(runner, "hypervisor")
	return logv1.Hypervisor(logv1.Hypervisor_value["HYPERVISOR_"+strings.ToUpper(strings.ReplaceAll(name, "-", "_"))])
}

// withControl calls ask on each socket in the working directory until one call succeeds. The bool
// reports whether any socket exists.
func (s *nixSession) withControl(ctx context.Context, runner string, ask func(context.Context, driver.Control) error) (there bool, err error) {
	dir, err := os.Open(driver.MachineDir(s.place)) // a path through this descriptor is short enough for a socket address
	if err != nil {
		return false, err
	}
	defer dir.Close()
	kind := hypervisorOf(runner)
	shares := map[string]bool{}
	for _, tag := range shareTags(runner) {
		if s, err := nix.Fact(runner, "virtiofs", tag, "socket"); err == nil {
			shares[filepath.Base(s)] = true
		}
	}
	list, err := dir.ReadDir(-1)
	if err != nil {
		return false, err
	}
	err = errors.New("its hypervisor has no API socket")
	for _, e := range list {
		if e.Type()&os.ModeSocket == 0 || !strings.HasSuffix(e.Name(), ".sock") || shares[e.Name()] {
			continue
		}
		there = true
		if err = CallControl(ctx, kind, fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), e.Name()), ask); err == nil {
			return true, nil
		}
	}
	return there, err
}

// CallControl connects to one socket, calls ask and disconnects.
func CallControl(ctx context.Context, kind logv1.Hypervisor, socket string, ask func(context.Context, driver.Control) error) error {
	ctx, cancel := context.WithTimeout(ctx, controlTimeout)
	defer cancel()
	c, err := dialControl(ctx, kind, socket)
	if err != nil {
		return err
	}
	if c != nil {
		defer c.Close()
	}
	return ask(ctx, c)
}

func (s *nixSession) recordPaused(paused bool) {
	s.mu.Lock()
	s.paused = paused
	s.mu.Unlock()
}

func (s *nixSession) Pause(ctx context.Context) error { return s.setPaused(ctx, true) }

func (s *nixSession) Resume(ctx context.Context) error { return s.setPaused(ctx, false) }

func (s *nixSession) setPaused(ctx context.Context, pause bool) error {
	_, err := s.withControl(ctx, s.bootedRunner(), func(ctx context.Context, c driver.Control) error {
		if c == nil {
			return errors.New("its hypervisor does not support this")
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
func (s *nixSession) RequestStop(ctx context.Context, h *shims.Shim) error {
	s.mu.Lock()
	was := s.paused
	s.mu.Unlock()
	if was {
		if err := s.Resume(ctx); err != nil {
			return err
		}
	}
	return h.Kill(ctx, syscall.SIGTERM)
}

func (s *nixSession) ClassifyExit(e shim.Exit, ready bool) *vmm.Exit {
	said, _ := console.Tail(s.place.Console, 8<<10)
	last := string(said)
	if i := strings.LastIndex(last, "--- attempt "); i >= 0 {
		last = last[i:]
	}
	words := driver.LastLines(last, 3, 600)
	panicLine := driver.LineWith(last, "Kernel panic")
	if end := driver.StepFailure(e, last); end != nil {
		return end
	}
	switch {
	case e.Signal == int(unix.SIGTERM) && e.Asked == e.Signal:
		return &vmm.Exit{Code: int32(128 + e.Signal), Reason: driver.Exited, Message: "it was stopped before its guest had booted"}
	case e.Signal != 0:
		return &vmm.Exit{Code: int32(128 + e.Signal), Reason: driver.Crashed, Message: "the hypervisor was ended by signal " + strconv.Itoa(e.Signal) + ". " + words}
	case panicLine != "":
		return &vmm.Exit{Code: 1, Reason: driver.Panicked, Message: "the guest's kernel panicked: " + driver.LastLines(panicLine, 1, 300)}
	case firecracker.Codes[e.Code] != "" && hypervisorOf(s.bootedRunner()) == logv1.Hypervisor_HYPERVISOR_FIRECRACKER:
		return firecracker.Exit(e, ready, last, "")
	case e.Code != 0 && !ready:
		return &vmm.Exit{Code: int32(e.Code), Reason: driver.BootFailed, Message: fmt.Sprintf("the runner ended with exit code %d: %s", e.Code, words)}
	case e.Code != 0:
		return &vmm.Exit{Code: int32(e.Code), Reason: driver.Exited, Message: fmt.Sprintf("the hypervisor ended with exit code %d: %s", e.Code, words)}
	case driver.ShowsReboot(last) && hypervisorOf(s.bootedRunner()) != logv1.Hypervisor_HYPERVISOR_FIRECRACKER: // a Firecracker guest powers off by rebooting
		return &vmm.Exit{Reason: driver.Rebooted, Message: "the guest rebooted"}
	}
	return &vmm.Exit{Reason: driver.Exited, Message: "the guest powered off"}
}

func (s *nixSession) Close() {
	s.cancel()
	<-s.done
}

// dialControl connects to a hypervisor's socket. The result is nil for an unsupported hypervisor.
func dialControl(ctx context.Context, kind logv1.Hypervisor, socket string) (driver.Control, error) {
	switch kind {
	case logv1.Hypervisor_HYPERVISOR_QEMU:
		c, err := qmp.Dial(ctx, socket, nil)
		if err != nil {
			return nil, err
		}
		return qemu.Control{C: c}, nil
	case logv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR:
		return cloudhv.Control{Client: httpvm.Client{Socket: socket}}, nil
	case logv1.Hypervisor_HYPERVISOR_FIRECRACKER:
		return firecracker.Control{Client: httpvm.Client{Socket: socket}}, nil
	}
	return nil, nil
}
