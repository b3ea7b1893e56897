package executor

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/microvm"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/hypervisor"
	"github.com/blixard/blixard/vmm/storage"
)

// This file handles direct requests from users to guests. Such requests bypass the cluster's log and
// the VM's queue.

// ErrNotRunning means that a VM is not running on this host.
var ErrNotRunning = errors.New("the VM is not running")

// checkRunning returns an error unless the VM is running on this host.
func (h *Host) checkRunning(uid string) error {
	if err := storage.CheckUID(uid); err != nil {
		return err
	}
	if _, err := driver.ReadProcessTree(h.paths.runOf(uid)); err != nil {
		return ErrNotRunning
	}
	return nil
}

// errSuspended is the ErrNotRunning of a VM that is frozen.
var errSuspended = fmt.Errorf("%w: it is suspended until its host has a lease again", ErrNotRunning)

// suspensionTimeout is how long a request waits for a suspended VM. Most suspensions are shorter.
const suspensionTimeout = 3 * time.Second

// awaitThaw returns nil if a VM is not suspended, or continues soon.
func (h *Host) awaitThaw(ctx context.Context, uid string) error {
	const poll = 50 * time.Millisecond

	deadline := time.Now().Add(suspensionTimeout)
	for h.wasSuspendedSince(uid, time.Now()) {
		if time.Now().After(deadline) {
			return errSuspended
		}
		if !ctxtime.Sleep(ctx, poll) {
			return ctx.Err()
		}
	}
	return nil
}

// whyUnsupported returns why a VM lacks a capability, or "" if it has it.
func (h *Host) whyUnsupported(uid string, capability logv1.Capability) string {
	rec, err := readRecord(h.paths.stateOf(uid))
	if err != nil {
		return err.Error()
	}
	if rec == nil {
		return ErrNotRunning.Error()
	}

	if rec.Nix != nil {
		if capability == logv1.Capability_CAPABILITY_AGENT && !microvm.HasAgent(h.paths.runOf(uid)) {
			return "a NixOS VM needs the service blixard-agent, and its host needs the program blixard-guest"
		}
		return ""
	}

	kind := hypervisor.Get(rec.Hypervisor)
	if kind == nil {
		return "this version of Blixard does not support the hypervisor " + rec.Hypervisor.String()
	}
	return kind.Why(capability)
}

// ErrNoAgent means that the agent of a guest can't be reached.
var ErrNoAgent = errors.New("the guest agent does not respond")

const (
	// agentTimeout is how long the agent of a guest may take to respond.
	agentTimeout = 90 * time.Second
	// bootingAgentTimeout replaces agentTimeout during a boot. A request must not give up on a start that the host
	// still waits for, and the load of a template alone may take templateTimeout on a busy host.
	bootingAgentTimeout = templateTimeout + 2*time.Minute
)

// agentTimeoutOf returns how long a request waits for the agent of a VM.
func (h *Host) agentTimeoutOf(uid string) time.Duration {
	rec, _ := readRecord(h.paths.stateOf(uid)) // whyUnsupported has reported an error
	if rec != nil && rec.isBooting() {
		return bootingAgentTimeout
	}
	return agentTimeout
}

// WithAgent waits until the agent of a guest responds, and calls do with its connection. The error is
// ErrNotRunning or ErrNoAgent if the agent can't be reached.
func (h *Host) WithAgent(ctx context.Context, uid string, do func(*agent.Client) error) error {
	if err := h.checkRunning(uid); err != nil {
		return err
	}
	if why := h.whyUnsupported(uid, logv1.Capability_CAPABILITY_AGENT); why != "" {
		return fmt.Errorf("%w: %s", ErrNoAgent, why)
	}
	if err := h.awaitThaw(ctx, uid); err != nil {
		return err
	}

	run := h.paths.runOf(uid)
	timeout := h.agentTimeoutOf(uid)
	pingCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := h.agents.Ping(pingCtx, run)
	switch {
	case err == nil:
		return h.agents.WithConn(ctx, run, do)
	case ctx.Err() != nil:
		return ctx.Err()
	case h.wasSuspendedSince(uid, time.Now()):
		return errSuspended
	case pingCtx.Err() != nil:
		return fmt.Errorf("%w within %s", ErrNoAgent, timeout)
	case errors.Is(err, unix.ENOENT), errors.Is(err, unix.ECONNREFUSED):
		return fmt.Errorf("%w: the VM is starting or has ended", ErrNoAgent)
	default:
		return fmt.Errorf("%w: %w", ErrNoAgent, err)
	}
}
