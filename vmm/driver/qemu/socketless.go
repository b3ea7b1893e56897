package qemu

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
)

// Socketless is the monitor of a runner that has microvm.socket = null, and accepts no arguments from its host.
type Socketless struct {
	dir   driver.Dir
	ready *time.Timer
}

// assumeReadyAfter is the time after which a QEMU without a socket counts as running.
const assumeReadyAfter = 3 * time.Second

var errNoSocket = errors.New("the runner starts QEMU without a socket: set microvm.socket")

// lacksSocket reports whether a runner has started QEMU without QMP.
func lacksSocket(dir driver.Dir) bool {
	_, err := os.Lstat(filepath.Join(dir.Run, driver.QMPSocket)) // a link, which precedes its socket
	return dir.IsRunner() && err != nil
}

func openSocketless(dir driver.Dir, onState func(driver.State)) Socketless {
	return Socketless{dir: dir, ready: time.AfterFunc(assumeReadyAfter, func() { onState(driver.Running) })}
}

// RequestStop ends QEMU, because nothing can reach its power button.
func (Socketless) RequestStop(ctx context.Context, vmShim *shimclient.Shim) error {
	return vmShim.Kill(ctx, syscall.SIGTERM)
}

// Pause always fails.
func (Socketless) Pause(context.Context) error { return errNoSocket }

// Resume always fails.
func (Socketless) Resume(context.Context) error { return errNoSocket }

// Close cancels the report that the guest runs.
func (mon Socketless) Close() { mon.ready.Stop() }

// ClassifyExit interprets an exit without the events of QEMU.
func (mon Socketless) ClassifyExit(e shim.Exit, ready bool) *vmm.Exit {
	if e.Signal != 0 && e.Signal == e.Asked {
		return &vmm.Exit{Code: driver.SignalCode(e.Signal), Reason: vocab.Exited, Message: "QEMU was ended by the signal that asked it to stop"}
	}
	withoutEvents := &Monitor{dir: mon.dir}
	return withoutEvents.ClassifyExit(e, ready)
}
