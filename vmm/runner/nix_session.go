package runner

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
	"github.com/blixard/blixard/vmm/runner/nix"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/console"
	"github.com/blixard/blixard/vmm/shim/shims"
)

// nixSession polls the runner's own hypervisor socket until the guest runs, and later connects only
// for single requests. QEMU's socket allows one client, and must stay free for microvm-shutdown.
type nixSession struct {
	place  place
	cancel context.CancelFunc
	done   chan struct{}

	mu     sync.Mutex
	paused bool
}

func (n *nixDriver) openSession(p place, tell func(guestState)) session {
	if pathExists(filepath.Join(p.run, workLink)) {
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

func (s *nixSession) pollUntilReady(ctx context.Context, tell func(guestState)) {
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
		state := notYet
		socket, _ := s.withControl(ctx, runner, func(ctx context.Context, c control) (err error) {
			if c == nil { // for an unsupported hypervisor, an existing socket counts as running
				state = running
				return nil
			}
			state, err = c.queryState(ctx)
			return err
		})
		if state != notYet || !socket && !askable && time.Since(begin) > assumeReadyAfter {
			if state == notYet { // the hypervisor has no socket to query
				state = running
			}
			s.recordPaused(state == paused)
			tell(state)
			return
		}
	}
}

func (s *nixSession) bootedRunner() string {
	runner, _ := os.Readlink(filepath.Join(s.place.state, "booted"))
	return runner
}

// hypervisorOf returns a runner's hypervisor, or UNSPECIFIED if Blixard has no driver for it.
func hypervisorOf(runner string) logv1.Hypervisor {
	name, _ := nix.Fact(runner, "hypervisor")
	return logv1.Hypervisor(logv1.Hypervisor_value["HYPERVISOR_"+strings.ToUpper(strings.ReplaceAll(name, "-", "_"))])
}

// withControl calls ask on each socket in the working directory until one call succeeds. The bool
// reports whether any socket exists.
func (s *nixSession) withControl(ctx context.Context, runner string, ask func(context.Context, control) error) (there bool, err error) {
	dir, err := os.Open(machineDir(s.place)) // a path through this descriptor is short enough for a socket address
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
		if err = callControl(ctx, kind, fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), e.Name()), ask); err == nil {
			return true, nil
		}
	}
	return there, err
}

// callControl connects to one socket, calls ask and disconnects.
func callControl(ctx context.Context, kind logv1.Hypervisor, socket string, ask func(context.Context, control) error) error {
	ctx, cancel := context.WithTimeout(ctx, controlTimeout)
	defer cancel()
	c, err := dialControl(ctx, kind, socket)
	if err != nil {
		return err
	}
	if c != nil {
		defer c.close()
	}
	return ask(ctx, c)
}

func (s *nixSession) recordPaused(paused bool) {
	s.mu.Lock()
	s.paused = paused
	s.mu.Unlock()
}

func (s *nixSession) pause(ctx context.Context) error { return s.setPaused(ctx, true) }

func (s *nixSession) resume(ctx context.Context) error { return s.setPaused(ctx, false) }

func (s *nixSession) setPaused(ctx context.Context, pause bool) error {
	_, err := s.withControl(ctx, s.bootedRunner(), func(ctx context.Context, c control) error {
		if c == nil {
			return errors.New("its hypervisor does not support this")
		}
		state, err := c.queryState(ctx)
		switch {
		case err != nil || (state == paused) == pause:
			return err
		case pause:
			return c.pause(ctx)
		}
		return c.resume(ctx)
	})
	if err == nil {
		s.recordPaused(pause)
	}
	return err
}

// requestStop resumes a paused guest, and makes the VM's init run the booted runner's
// microvm-shutdown.
func (s *nixSession) requestStop(ctx context.Context, h *shims.Shim) error {
	s.mu.Lock()
	was := s.paused
	s.mu.Unlock()
	if was {
		if err := s.resume(ctx); err != nil {
			return err
		}
	}
	return h.Kill(ctx, syscall.SIGTERM)
}

func (s *nixSession) classifyExit(e shim.Exit, ready bool) *vmm.Exit {
	said, _ := console.Tail(s.place.console, 8<<10)
	last := string(said)
	if i := strings.LastIndex(last, "--- attempt "); i >= 0 {
		last = last[i:]
	}
	words := lastLines(last, 3, 600)
	panicLine := lineWith(last, "Kernel panic")
	if end := stepFailure(e, last); end != nil {
		return end
	}
	switch {
	case e.Signal == int(unix.SIGTERM) && e.Asked == e.Signal:
		return &vmm.Exit{Code: int32(128 + e.Signal), Reason: Exited, Message: "it was stopped before its guest had booted"}
	case e.Signal != 0:
		return &vmm.Exit{Code: int32(128 + e.Signal), Reason: Crashed, Message: "the hypervisor was ended by signal " + strconv.Itoa(e.Signal) + ". " + words}
	case panicLine != "":
		return &vmm.Exit{Code: 1, Reason: Panicked, Message: "the guest's kernel panicked: " + lastLines(panicLine, 1, 300)}
	case firecrackerCodes[e.Code] != "" && hypervisorOf(s.bootedRunner()) == logv1.Hypervisor_HYPERVISOR_FIRECRACKER:
		return firecrackerExit(e, ready, last, "")
	case e.Code != 0 && !ready:
		return &vmm.Exit{Code: int32(e.Code), Reason: BootFailed, Message: fmt.Sprintf("the runner ended with exit code %d: %s", e.Code, words)}
	case e.Code != 0:
		return &vmm.Exit{Code: int32(e.Code), Reason: Exited, Message: fmt.Sprintf("the hypervisor ended with exit code %d: %s", e.Code, words)}
	case showsReboot(last) && hypervisorOf(s.bootedRunner()) != logv1.Hypervisor_HYPERVISOR_FIRECRACKER: // a Firecracker guest powers off by rebooting
		return &vmm.Exit{Reason: Rebooted, Message: "the guest rebooted"}
	}
	return &vmm.Exit{Reason: Exited, Message: "the guest powered off"}
}

func (s *nixSession) close() {
	s.cancel()
	<-s.done
}
