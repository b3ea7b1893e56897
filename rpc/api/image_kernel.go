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
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/guest/hostkernel"
)

// RefreshKernel offers the kernel of this machine to a cluster that uses container images. A server
// calls it at its start, which may follow an upgrade of the kernel or of Blixard.
func (s *Images) RefreshKernel(ctx context.Context) {
	const retryInterval = 5 * time.Second

	for s.refreshKernelOnce(ctx) != nil {
		select {
		case <-ctx.Done():
			return
		case <-time.After(retryInterval):
		}
	}
}

func (s *Images) refreshKernelOnce(ctx context.Context) error {
	view, err := s.store.State(ctx, backend.Stale)
	if err != nil {
		return err
	}
	if len(view.Kernels()) == 0 {
		return nil
	}
	return s.ensureKernel(gate.AsServer(ctx, s.store.Identity()), ignoreStep)
}

// ignoreStep is the report of a caller that shows no progress.
func ignoreStep(string) {}

// ensureKernel ensures that the cluster has a kernel for VMs with container images. Each process also
// offers the kernel of its machine once, so servers with different agents don't replace it in turns.
func (s *Images) ensureKernel(ctx context.Context, report func(step string)) error {
	if s.containers == nil {
		return apierr.FailedPrecondition("this node cannot store container images", "ask another node")
	}

	s.kernelMu.Lock()
	defer s.kernelMu.Unlock()

	stale := s.kernelOffered // reads are linearizable until the first offer has been made
	view, err := s.store.State(ctx, stale)
	if err != nil {
		return err
	}

	stored := view.Kernels()
	isRetryDue := !s.kernelFailedAt.IsZero() && time.Since(s.kernelFailedAt) >= kernelRetry
	isOfferDue := !s.kernelOffered || isRetryDue
	if len(stored) > 0 && !isOfferDue {
		return nil
	}

	err = s.offerKernel(ctx, stored, report)
	s.kernelFailedAt = time.Time{}
	var missing *hostkernel.NotFoundError
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err != nil && len(stored) > 0:
		s.log.Warn("the kernel of this machine is not stored; new VMs get the kernel that the cluster has", "err", err)
		s.kernelFailedAt = time.Now()
	case errors.As(err, &missing):
		return apierr.FailedPrecondition(missing.Error(), "on this node, "+missing.Advice)
	case err != nil:
		return err
	}

	s.kernelOffered = true
	return nil
}

// offerKernel tests and stores the kernel of this machine, if the cluster needs it.
func (s *Images) offerKernel(ctx context.Context, stored []*logv1.GuestKernel, report func(step string)) error {
	kernel, err := s.containers.Kernel(ctx, func(version, agent string) bool {
		wanted := needsKernel(stored, version, agent)
		if wanted {
			report("testing the kernel " + version)
		}
		return wanted
	})
	if kernel == nil {
		return err
	}
	return s.storeKernel(ctx, kernel)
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

func (s *Images) storeKernel(ctx context.Context, packed *hostkernel.Packed) error {
	kernel, err := s.storeBytes(ctx, packed.Kernel)
	if err != nil {
		return err
	}
	initrd, err := s.storeBytes(ctx, packed.Initrd)
	if err != nil {
		return err
	}
	modules, err := s.storeBytes(ctx, packed.Modules)
	if err != nil {
		return err
	}

	op := &logv1.SetKernelOp{
		Kernel: &logv1.GuestKernel{
			Version: packed.Version,
			Agent:   packed.Agent,
			Kernel:  kernel,
			Initrd:  initrd,
			Modules: modules,
		},
	}
	_, err = s.changes.Submit(ctx, "", &logv1.Command{Op: &logv1.Command_SetKernel{SetKernel: op}})
	return err
}

// storeBytes is storeFile for data in memory, and returns nil for nil.
func (s *Images) storeBytes(ctx context.Context, data []byte) (*blixardv1.ImageRef, error) {
	if data == nil {
		return nil, nil
	}
	sum := sha256.Sum256(data)
	return s.storeFile(ctx, bytes.NewReader(data), hex.EncodeToString(sum[:]), uint64(len(data)))
}
