package executor

import (
	"context"
	"errors"
	"fmt"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// ErrNoConsole means that a VM's console does not accept input.
var ErrNoConsole = errors.New("the console does not support input")

// WriteConsole sends input to the console of a VM on this host. The error is ErrNotRunning or ErrNoConsole if the VM
// can't accept input.
func (h *Host) WriteConsole(ctx context.Context, uid string, data []byte) error {
	if err := h.checkRunning(uid); err != nil {
		return err
	}
	if why := h.whyUnsupported(uid, logv1.Capability_CAPABILITY_CONSOLE); why != "" {
		return fmt.Errorf("%w: %s", ErrNoConsole, why)
	}
	if err := h.awaitThaw(ctx, uid); err != nil {
		return err
	}
	return h.consoles.Write(ctx, h.paths.runOf(uid), data)
}
