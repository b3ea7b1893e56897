package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
)

// A container image has no kernel, so the cluster keeps a short list of guest kernels. The pinned kernel, if
// there is one, comes first, and the others follow from the newest to the oldest.

// Kernels returns the kernels for VMs with container images. New VMs get the first one.
func (s *State) Kernels() []*logv1.GuestKernel {
	return getRecord[*logv1.GuestKernels](s, kernelsKey).GetKernels()
}

// kernelForContainer returns the kernel that a VM has already, or else the one for new VMs. The result is nil if the
// cluster has none. old is nil for a new VM.
func (s *State) kernelForContainer(old *logv1.VM) *logv1.GuestKernel {
	// The resolved spec is checked and not the written one, because a VM from a restored backup has only a plain spec.
	if boot := old.GetSpec().GetBoot(); bootspec.HasPrograms(boot) {
		return bootspec.KernelOf(boot)
	}

	kernels := s.Kernels()
	if len(kernels) == 0 {
		return nil
	}
	return kernels[0]
}

// setKernel stores a kernel if op has its files, and otherwise pins the version in op.
func (tx *tx) setKernel(op *logv1.SetKernelOp) *logv1.Response {
	old := tx.Kernels()
	next := clone(&logv1.GuestKernels{Kernels: old}).Kernels

	var refusal *logv1.Response
	hasFiles := op.Kernel.GetKernel() != nil || op.Kernel.GetInitrd() != nil
	if hasFiles {
		next, refusal = tx.withKernel(next, op.Kernel)
	} else {
		refusal = pinKernel(next, op.Kernel.GetVersion())
	}
	if refusal != nil {
		return refusal
	}

	slices.SortFunc(next, compareKernels)
	next = next[:min(len(next), tx.retention.Kernels)]

	// The new references are added first, so that the files of a kernel that stays never count as unused.
	for _, kernel := range next {
		tx.addReferences(bootspec.KernelFiles(kernel), +1)
	}
	tx.putRecord(kernelsKey, &logv1.GuestKernels{Kernels: next})
	for _, kernel := range old {
		tx.addReferences(bootspec.KernelFiles(kernel), -1)
	}

	first := next[0]
	if len(old) == 0 || old[0].Version != first.Version {
		tx.addEvent(vocab.EventKernelSet, "", "", text.KernelSet.With(first.Version))
	}
	return &logv1.Response{Result: &logv1.Response_Kernel{Kernel: first}}
}

// withKernel returns kernels with one added, or a refusal. The new kernel replaces one with the same version,
// and inherits its pin. kernels is modified.
func (tx *tx) withKernel(kernels []*logv1.GuestKernel, added *logv1.GuestKernel) ([]*logv1.GuestKernel, *logv1.Response) {
	if err := vmspec.ValidateKernel(added); err != nil {
		return nil, &logv1.Response{Error: err}
	}
	if refusal := tx.checkArtifacts(bootspec.KernelFiles(added)); refusal != nil {
		return nil, refusal
	}

	hasSameVersion := func(kernel *logv1.GuestKernel) bool { return kernel.Version == added.Version }
	replaced := slices.IndexFunc(kernels, hasSameVersion)
	added = clone(added)
	added.CreateTime = tx.wallTime()
	added.Pinned = replaced >= 0 && kernels[replaced].Pinned

	kernels = slices.DeleteFunc(kernels, hasSameVersion)
	return append(kernels, added), nil
}

// pinKernel makes the kernel with a version the only pinned one, or returns a refusal. An empty version removes the pin.
func pinKernel(kernels []*logv1.GuestKernel, version string) *logv1.Response {
	if len(kernels) == 0 {
		return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.GuestKernelMissing)
	}
	pinned := slices.IndexFunc(kernels, func(kernel *logv1.GuestKernel) bool { return kernel.Version == version })
	if pinned < 0 && version != "" {
		return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.GuestKernelNotFound, version)
	}

	for i, kernel := range kernels {
		kernel.Pinned = i == pinned
	}
	return nil
}

// compareKernels orders the pinned kernel first, and the others from the newest to the oldest.
func compareKernels(a, b *logv1.GuestKernel) int {
	switch {
	case a.Pinned:
		return -1
	case b.Pinned:
		return 1
	}
	return bootspec.CompareVersions(b.Version, a.Version)
}
