package runner

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/microvm"
)

// ErrNoConsole means that a VM's console does not accept input.
var ErrNoConsole = errors.New("the console does not support input")

// WriteConsole sends input to the console of a VM on this host.
func (h *Host) WriteConsole(ctx context.Context, uid string, data []byte) error {
	if err := h.checkRunning(uid); err != nil {
		return err
	}
	if rec, _ := readRecord(h.paths.stateOf(uid)); rec != nil && rec.Nix != nil {
		return microvm.WriteInput(ctx, h.paths.runOf(uid), data)
	}
	if why := h.whyUnsupported(uid, logv1.Capability_CAPABILITY_CONSOLE); why != "" {
		return fmt.Errorf("%w: %s", ErrNoConsole, why)
	}
	return h.consoles.Write(ctx, filepath.Join(h.paths.runOf(uid), driver.ConsoleSocket), data)
}
