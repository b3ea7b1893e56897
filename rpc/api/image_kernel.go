package api

import (
	"cmp"
	"context"
	"errors"
	"os"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/guest/hostkernel"
)

// RefreshKernel offers the kernel of this machine to a cluster that uses container images. A server
// calls it at its start, which may follow an upgrade of the kernel or of Blixard.
func (s *Images) RefreshKernel(ctx context.Context) {
	const retryInterval = 5 * time.Second

	for s.refreshKernelOnce(ctx) != nil {
		if !ctxtime.Sleep(ctx, retryInterval) {
			return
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
		return apierr.FailedPrecondition("container images need a server on x86-64, which provides the kernel of their VMs",
			"add such a machine with 'blixard node invite', or make a host a server with 'blixard node promote NODE'")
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

// offerKernel tests and stores the running kernel of this machine, if the cluster needs it. The current kernel may be
// another one, for example after a pin. It then gets the agent of this machine, if it is installed here.
func (s *Images) offerKernel(ctx context.Context, stored []*logv1.GuestKernel, report func(step string)) error {
	runningErr := s.storeIfNeeded(ctx, stored, "", report, func(string) bool { return true })

	view, err := s.store.State(ctx, backend.Stale)
	if err != nil || runningErr != nil || len(view.Kernels()) == 0 {
		return cmp.Or(runningErr, err)
	}
	current := view.Kernels()[0].Version
	return s.storeIfNeeded(ctx, view.Kernels(), current, report, func(version string) bool { return version == current })
}

// storeIfNeeded searches the kernels of this machine from the version first on, and stores one that is eligible and needed.
func (s *Images) storeIfNeeded(
	ctx context.Context, stored []*logv1.GuestKernel, first string, report func(step string), isEligible func(version string) bool,
) error {
	kernel, err := s.containers.Kernel(ctx, first, func(version, agent string) bool {
		offered := &logv1.GuestKernel{Version: version, Agent: agent, Distribution: s.containers.Distribution}
		wanted := isEligible(version) && needsKernel(stored, offered)
		if wanted {
			report("testing the kernel " + version)
		}
		return wanted
	})
	if kernel == nil {
		return err
	}

	defer kernel.Close()
	return s.storeKernel(ctx, kernel)
}

// kernelRetry is the delay before a kernel is offered again whose test has failed, perhaps on a busy machine.
const kernelRetry = 15 * time.Minute

// needsKernel reports whether a kernel is newer than all stored ones of its distribution, or replaces one with another agent.
func needsKernel(stored []*logv1.GuestKernel, offered *logv1.GuestKernel) bool {
	newest := true
	for _, k := range stored {
		isAlike := k.Distribution == "" || k.Distribution == offered.Distribution
		if k.Version == offered.Version {
			return isAlike && k.Agent != offered.Agent
		}
		if isAlike && bootspec.CompareVersions(offered.Version, k.Version) < 0 {
			newest = false
		}
	}
	return newest
}

func (s *Images) storeKernel(ctx context.Context, packed *hostkernel.Packed) error {
	kernel, err := s.storeWholeFile(ctx, packed.Kernel)
	if err != nil {
		return err
	}
	initrd, err := s.storeWholeFile(ctx, packed.Initrd)
	if err != nil {
		return err
	}
	modules, err := s.storeWholeFile(ctx, packed.Modules)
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

			Distribution: s.containers.Distribution,
		},
	}
	_, err = s.changes.Submit(ctx, "", &logv1.Command{Op: &logv1.Command_SetKernel{SetKernel: op}})
	return err
}

// storeWholeFile is storeFile for a file whose digest is not known yet, and returns nil for nil.
func (s *Images) storeWholeFile(ctx context.Context, file *os.File) (*blixardv1.ImageRef, error) {
	if file == nil {
		return nil, nil
	}
	digest, size, err := hashAndRewind(file)
	if err != nil {
		return nil, err
	}
	return s.storeFile(ctx, file, digest, size)
}
