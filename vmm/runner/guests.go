package runner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/core/hypervisor"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/guest/agent"
)

// What people ask of the guests of this host: beside what the cluster orders, and
// without its knowing.

// ErrNotRunning says that a VM does not run on this host.
var ErrNotRunning = errors.New("it is not running")

// runs says why nothing can be asked of a VM.
func (h *Host) runs(uid string) error {
	if err := checkUID(uid); err != nil {
		return err
	}
	if _, err := familyIn(h.at.runOf(uid)); err != nil {
		return ErrNotRunning
	}
	return nil
}

// lacks says why a guest cannot be reached in a way; "" when it can.
func (h *Host) lacks(uid string, c logv1.Capability) string {
	rec, err := readRecord(h.at.stateOf(uid))
	switch {
	case err != nil:
		return err.Error()
	case rec == nil:
		return ErrNotRunning.Error()
	case rec.Nix != nil:
		if _, err := os.Lstat(filepath.Join(h.at.runOf(uid), agentSocket)); err != nil {
			return "a NixOS VM needs QEMU and the service blixard-agent, and its host needs the program blixard-guest"
		}
		return ""
	}
	if k := hypervisor.Get(rec.Hypervisor); k != nil {
		return k.Why(c)
	}
	return "this version of Blixard does not support the hypervisor " + rec.Hypervisor.String()
}

// ErrNoAgent means that the agent of a guest can't be reached.
var ErrNoAgent = errors.New("the guest agent does not respond")

// agentPatience is how long the agent of a guest may take to respond, which includes a boot.
const agentPatience = 90 * time.Second

// WithAgent waits until the agent of a guest responds, and calls do with its connection.
func (h *Host) WithAgent(ctx context.Context, uid string, do func(*agent.Client) error) error {
	if err := h.runs(uid); err != nil {
		return err
	}
	if why := h.lacks(uid, logv1.Capability_CAPABILITY_AGENT); why != "" {
		return fmt.Errorf("%w: %s", ErrNoAgent, why)
	}
	socket := filepath.Join(h.at.runOf(uid), agentSocket)
	waiting, cancel := context.WithTimeout(ctx, agentPatience)
	defer cancel()
	switch err := h.agents.ping(waiting, socket); {
	case err == nil:
		return h.agents.use(ctx, socket, do)
	case waiting.Err() != nil:
		return cmp.Or(ctx.Err(), fmt.Errorf("%w within %s", ErrNoAgent, agentPatience))
	case errors.Is(err, unix.ENOENT), errors.Is(err, unix.ECONNREFUSED):
		return fmt.Errorf("%w: the VM is starting or has ended", ErrNoAgent)
	default:
		return fmt.Errorf("%w: %w", ErrNoAgent, err)
	}
}
