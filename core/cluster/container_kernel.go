package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
)

// A container image has no kernel, so the cluster keeps a short list of guest kernels, each with the agent. The first one is
// the current kernel: the pinned one, or else the newest of its distribution. vm_kernel.go decides when a VM gets it.

// maxOutdatedKernels limits GuestKernels.outdated.
const maxOutdatedKernels = 64

// Kernels returns the kernels for VMs with container images. The first one is the current kernel.
func (s *State) Kernels() []*logv1.GuestKernel { return s.kernelsRecord().GetKernels() }

func (s *State) kernelsRecord() *logv1.GuestKernels {
	return getRecord[*logv1.GuestKernels](s, kernelsKey)
}

// storedKernel returns the kernel with a version, or nil. The version "" stands for the current kernel.
func (s *State) storedKernel(version string) *logv1.GuestKernel {
	for _, kernel := range s.Kernels() {
		if version == "" || kernel.Version == version {
			return kernel
		}
	}
	return nil
}

// outdatedKernel returns the entry for a bootspec.KernelID, or nil.
func (s *State) outdatedKernel(id string) *logv1.OutdatedKernel {
	for _, entry := range s.kernelsRecord().GetOutdated() {
		if entry.Id == id {
			return entry
		}
	}
	return nil
}

// kernelVersion returns the release for a bootspec.KernelID, or "" if the cluster has no record of that kernel.
func (s *State) kernelVersion(id string) string {
	if current := s.storedKernel(""); bootspec.KernelID(current) == id {
		return bootspec.ReleaseOf(current.GetVersion())
	}
	return s.outdatedKernel(id).GetVersion()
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

	next = keptKernels(next, tx.storedKernel("").GetDistribution(), tx.retention.Kernels)

	// The new references are added first, so that the files of a kernel that stays never count as unused.
	for _, kernel := range next {
		tx.addReferences(bootspec.KernelFiles(kernel), +1)
	}
	tx.putRecord(kernelsKey, &logv1.GuestKernels{Kernels: next, Outdated: tx.outdatedAfter(next)})
	for _, kernel := range old {
		tx.addReferences(bootspec.KernelFiles(kernel), -1)
	}

	first := next[0]
	if len(old) == 0 || old[0].Version != first.Version || old[0].Agent != first.Agent {
		tx.addEvent(vocab.EventKernelSet, "", "", text.KernelSet.With(first.Version))
	}
	return &logv1.Response{Result: &logv1.Response_Kernel{Kernel: first}}
}

// withKernel returns kernels with one added, or a refusal. The new kernel replaces one with the same version,
// and inherits its pin, unless that one is of another distribution. kernels is modified.
func (tx *tx) withKernel(kernels []*logv1.GuestKernel, added *logv1.GuestKernel) ([]*logv1.GuestKernel, *logv1.Response) {
	if err := vmspec.ValidateKernel(added); err != nil {
		return nil, &logv1.Response{Error: err}
	}
	if refusal := tx.checkArtifacts(bootspec.KernelFiles(added)); refusal != nil {
		return nil, refusal
	}

	hasSameVersion := func(kernel *logv1.GuestKernel) bool { return kernel.Version == added.Version }
	replaced := slices.IndexFunc(kernels, hasSameVersion)
	if replaced >= 0 && !isOfDistribution(added, kernels[replaced].Distribution) {
		return kernels, nil
	}

	added = clone(added)
	added.CreateTime = tx.wallTime()
	added.Pinned = replaced >= 0 && kernels[replaced].Pinned

	// The new agent may boot and then break a program, so a user must be able to return to the present one.
	replacesCurrent := replaced == 0 && bootspec.KernelID(kernels[0]) != bootspec.KernelID(added)
	if replacesCurrent {
		previous := kernels[0]
		kernels = slices.DeleteFunc(kernels, hasReplacedAgent)
		previous.Version = bootspec.ReplacedVersion(previous)
		previous.Pinned = false
	}

	kernels = slices.DeleteFunc(kernels, hasSameVersion)
	return append(kernels, added), nil
}

func hasReplacedAgent(kernel *logv1.GuestKernel) bool {
	return kernel.Version != bootspec.ReleaseOf(kernel.Version)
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

// isOfDistribution reports whether a kernel belongs to a distribution. Any kernel belongs to the unknown one.
func isOfDistribution(kernel *logv1.GuestKernel, distribution string) bool {
	return distribution == "" || kernel.Distribution == distribution
}

// keptKernels sorts kernels, and returns up to limit of the current distribution, followed by the newest of each other one.
// A pinned kernel comes first, and decides the distribution.
//
// Versions of different distributions say nothing about each other. So a server of another one, whose kernel may have a
// higher number, only adds a kernel that a user can choose.
func keptKernels(kernels []*logv1.GuestKernel, distribution string, limit int) []*logv1.GuestKernel {
	slices.SortFunc(kernels, compareKernels)
	if kernels[0].Pinned {
		distribution = kernels[0].Distribution
	}

	var own, others []*logv1.GuestKernel
	for _, kernel := range kernels {
		isAlike := func(other *logv1.GuestKernel) bool { return other.Distribution == kernel.Distribution }
		if isOfDistribution(kernel, distribution) {
			own = append(own, kernel)
		} else if !slices.ContainsFunc(others, isAlike) {
			others = append(others, kernel)
		}
	}
	return slices.Concat(own[:min(len(own), limit)], others[:min(len(others), limit)])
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

// outdatedAfter returns GuestKernels.outdated for the next list of kernels. An existing entry keeps its time, so that
// further kernels don't postpone the alert about a VM.
func (tx *tx) outdatedAfter(next []*logv1.GuestKernel) []*logv1.OutdatedKernel {
	outdated := slices.Clone(tx.kernelsRecord().GetOutdated())
	for _, kernel := range slices.Concat(tx.Kernels(), next) {
		id := bootspec.KernelID(kernel)
		if !slices.ContainsFunc(outdated, func(entry *logv1.OutdatedKernel) bool { return entry.Id == id }) {
			outdated = append(outdated, &logv1.OutdatedKernel{Id: id, Version: bootspec.ReleaseOf(kernel.Version), Time: tx.wallTime()})
		}
	}

	current := bootspec.KernelID(next[0])
	outdated = slices.DeleteFunc(outdated, func(entry *logv1.OutdatedKernel) bool { return entry.Id == current })
	return outdated[max(0, len(outdated)-maxOutdatedKernels):]
}
