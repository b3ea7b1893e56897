package api

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/guest/hostkernel"
)

// RefreshKernel offers the kernel of this machine to a cluster that uses container images. A server
// calls it at its start, which may follow an upgrade of the kernel or of Blixard.
func (s *Images) RefreshKernel(ctx context.Context) {
	for {
		view, err := s.store.State(ctx, true)
		if err == nil && (len(view.Kernels()) == 0 || s.ensureKernel(gate.AsServer(ctx, s.store.Identity()), func(string) {}) == nil) {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(5 * time.Second):
		}
	}
}

// ensureKernel ensures that the cluster has a kernel for VMs with container images. Each process also
// offers the kernel of its machine once, so servers with different agents don't replace it in turns.
func (s *Images) ensureKernel(ctx context.Context, report func(step string)) error {
	c := s.containers
	if c == nil {
		return apierr.FailedPrecondition("this node cannot store container images", "ask another node")
	}
	s.kernelMu.Lock()
	defer s.kernelMu.Unlock()
	view, err := s.store.State(ctx, s.kernelOffered)
	if err != nil {
		return err
	}
	stored := view.Kernels()
	if len(stored) > 0 && s.kernelOffered && (s.kernelFailed.IsZero() || time.Since(s.kernelFailed) < kernelRetry) {
		return nil
	}
	k, err := c.Kernel(ctx, func(version, agent string) bool {
		wanted := needsKernel(stored, version, agent)
		if wanted {
			report("testing the kernel " + version)
		}
		return wanted
	})
	if k != nil {
		err = s.storeKernel(ctx, k)
	}
	s.kernelFailed = time.Time{}
	var missing *hostkernel.NotFoundError
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err != nil && len(stored) > 0:
		s.log.Warn("the kernel of this machine is not stored; new VMs get the kernel that the cluster has", "err", err)
		s.kernelFailed = time.Now()
	case errors.As(err, &missing):
		return apierr.FailedPrecondition(missing.Error(), "on this node, "+missing.Advice)
	case err != nil:
		return err
	}
	s.kernelOffered = true
	return nil
}

// kernelRetry is the delay before a kernel is offered again whose test has failed, perhaps on a busy machine.
const kernelRetry = 15 * time.Minute

// needsKernel reports whether a kernel is newer than all stored ones, or replaces one with another agent.
func needsKernel(stored []*logv1.GuestKernel, version, agent string) bool {
	newest := true
	for _, k := range stored {
		if k.Version == version {
			return k.Agent != agent
		}
		newest = newest && bootspec.CompareVersions(version, k.Version) > 0
	}
	return newest
}

func (s *Images) storeKernel(ctx context.Context, k *hostkernel.Packed) (err error) {
	next := &logv1.GuestKernel{Version: k.Version, Agent: k.Agent}
	for _, f := range []struct {
		data []byte
		to   **blixardv1.ImageRef
	}{{k.Kernel, &next.Kernel}, {k.Initrd, &next.Initrd}, {k.Modules, &next.Modules}} {
		if f.data == nil {
			continue
		}
		sum := sha256.Sum256(f.data)
		*f.to, err = s.storeFile(ctx, bytes.NewReader(f.data), hex.EncodeToString(sum[:]), uint64(len(f.data)))
		if err != nil {
			return err
		}
	}
	_, err = s.changes.Submit(ctx, "", &logv1.Command{Op: &logv1.Command_SetKernel{SetKernel: &logv1.SetKernelOp{Kernel: next}}})
	return err
}
