package index

import (
	"fmt"
	"iter"
	"strings"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/sorted"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// This file indexes the VMs by what they use, so that no request about an image or a secret visits all VMs.
//
// A VM is listed for its spec, and for each spec in its history. Callers that care about fewer specs check the VMs that they get.

// Usage has the users of artifacts and secrets. The zero value is empty. Each query yields names of VMs, in ascending order.
type Usage struct {
	counts sorted.Map[string, int] // kind, name, "\x00", name of a VM -> number of references
}

// The kinds with which the keys of Usage begin.
const (
	artifact  = "a"
	secret    = "s"
	reference = "r"
	upload    = "u"
	claimed   = "c" // with a project in place of the VM: see claims.go
)

// Copy returns an independent copy in constant time.
func (x *Usage) Copy() Usage { return Usage{x.counts.Copy()} }

// String returns all entries, for comparisons in tests.
func (x *Usage) String() string { return fmt.Sprintf("%q %v", x.counts.Keys(), x.counts.Values()) }

// OfArtifact yields the VMs that need the artifact with a digest.
func (x *Usage) OfArtifact(digest string) iter.Seq[string] { return x.users(artifact + digest) }

// OfReference yields the VMs whose written spec names a container image by a reference, in the form of vmspec.ImageReference.
func (x *Usage) OfReference(name string) iter.Seq[string] { return x.users(reference + name) }

// OfUpload yields the VMs that have the artifact with a digest as mounted files or a NixOS module.
func (x *Usage) OfUpload(digest string) iter.Seq[string] { return x.users(upload + digest) }

// OfSecret yields the VMs that mount a secret.
func (x *Usage) OfSecret(name string) iter.Seq[string] { return x.users(secret + name) }

// First returns at most limit names.
func First(names iter.Seq[string], limit int) (list []string) {
	for name := range names {
		if len(list) == limit {
			break
		}
		list = append(list, name)
	}
	return list
}

func (x *Usage) users(thing string) iter.Seq[string] {
	return func(yield func(string) bool) {
		prefix := thing + "\x00"
		x.counts.Ascend(prefix, func(key string, _ int) bool {
			vm, ok := strings.CutPrefix(key, prefix)
			return ok && yield(vm)
		})
	}
}

// UpdateVM replaces the entries of the record old with those of now. Either may be nil.
func (x *Usage) UpdateVM(old, now *logv1.VM) {
	// Nearly every entry of the log changes a VM, and leaves these pointers as they are.
	if old.GetSpec() != now.GetSpec() || old.GetPins() != now.GetPins() {
		x.countSpec(now.GetName(), now.GetSpec(), now.GetPins(), +1)
		x.countSpec(old.GetName(), old.GetSpec(), old.GetPins(), -1)
	}

	if old.GetWrittenSpec() != now.GetWrittenSpec() {
		x.countReferences(now, +1)
		x.countReferences(old, -1)
		x.countUploads(now.GetName(), now.GetWrittenSpec(), +1)
		x.countUploads(old.GetName(), old.GetWrittenSpec(), -1)
	}

	specsChanged := old.GetSpec() != now.GetSpec() || old.GetWrittenSpec() != now.GetWrittenSpec()
	if specsChanged || old.GetProject() != now.GetProject() {
		x.countClaims(now, +1)
		x.countClaims(old, -1)
	}
}

// countReferences counts the names of images in the written spec of a VM, which may be nil.
func (x *Usage) countReferences(vm *logv1.VM, delta int) {
	if !vmspec.NamesImages(vm.GetWrittenSpec()) {
		return
	}
	for _, container := range bootspec.Containers(vm.WrittenSpec) {
		if name, _ := vmspec.ImageReference("", container.Spec.GetImage().GetReference()); name != "" {
			x.count(reference+name, vm.Name, delta)
		}
	}
}

// UpdateHistory is UpdateVM for the earlier specs of a VM.
func (x *Usage) UpdateHistory(old, now *logv1.History) {
	for _, g := range now.GetGenerations() {
		x.countSpec(now.Vm, g.Spec, g.Pins, +1)
		x.countUploads(now.Vm, g.WrittenSpec, +1)
	}
	for _, g := range old.GetGenerations() {
		x.countSpec(old.Vm, g.Spec, g.Pins, -1)
		x.countUploads(old.Vm, g.WrittenSpec, -1)
	}
}

func (x *Usage) countSpec(vm string, spec *blixardv1.VMSpec, pins *logv1.Pins, delta int) {
	for _, a := range record.InputArtifacts(spec, pins) {
		x.count(artifact+a.Digest, vm, delta)
	}
	for _, m := range spec.GetSecrets() {
		x.count(secret+m.Secret, vm, delta)
	}
}

func (x *Usage) count(thing, vm string, delta int) {
	key := thing + "\x00" + vm
	count, _ := x.counts.Get(key) // 0 for a new key
	count += delta
	if count == 0 {
		x.counts.Delete(key)
	} else {
		x.counts.Set(key, count)
	}
}
