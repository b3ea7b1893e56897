// Package hypervisor lists the capabilities of each kind of hypervisor.
//
// # The model
//
// A spec requires capabilities, such as shared directories, a NAT interface, or running without KVM.
// One [Table] has an [Answer] for every kind and capability, and serves all users:
//
//	validation   rejects a spec that its hypervisor can't run, and names those that can
//	placement    looks for a host whose hypervisor has the capabilities
//	a host       reports the capabilities of its own hypervisors, which may be fewer
//	the API      lists the hypervisors of a node, and what their versions lack
//	the docs     show the table: see docs/spec/hypervisors.md
//
// A capability may be missing in the hypervisor ([No]) or in Blixard's driver ([NotYet]). Both are
// rejected, with different messages.
package hypervisor

import (
	"iter"
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Set is a bit set of capabilities.
type Set uint64

// Of returns the set of the given capabilities.
func Of(list ...logv1.Capability) (s Set) {
	for _, c := range list {
		s |= 1 << uint(c)
	}
	return s
}

// Has reports whether s contains every capability of all.
func (s Set) Has(all Set) bool { return s&all == all }

// List returns the capabilities in numeric order.
func (s Set) List() (list []logv1.Capability) {
	for c := range Capabilities() {
		if s.Has(Of(c)) {
			list = append(list, c)
		}
	}
	return list
}

// Capabilities yields every defined capability, without CAPABILITY_UNSPECIFIED. Their numbers have no gaps.
func Capabilities() iter.Seq[logv1.Capability] {
	return func(yield func(logv1.Capability) bool) {
		for n := int32(1); n < int32(len(logv1.Capability_name)); n++ {
			if !yield(logv1.Capability(n)) {
				return
			}
		}
	}
}

// Answer is a hypervisor's level of support for a capability.
type Answer uint8

const (
	// No means that the hypervisor lacks the capability.
	No Answer = iota
	// NotYet means that the hypervisor has the capability, but Blixard's driver does not use it.
	NotYet
	// Yes means that VMs can use the capability, from the version that [Kind.Since] returns.
	Yes
)

// Kind is one kind of hypervisor.
type Kind struct {
	Hypervisor blixardv1.Hypervisor
	// Name is the display name. Program is the executable to look for on a host.
	Name, Program string
	MaxVCPUs      uint32
	// Met describes the program against which the driver has passed the conformance tests.
	Met string
	// A capability that is missing from answers is No.
	answers map[logv1.Capability]Answer
	can     Set // the capabilities with Yes
	// since has the first version with a capability, unless all versions in use have it.
	since map[logv1.Capability]string
	// why optionally explains a No, as a clause that follows Name.
	why map[logv1.Capability]string
	// sendsOnlyMemory is set if a live migration can't copy disks.
	sendsOnlyMemory bool
}

// SendsOnlyMemory reports whether a live migration leaves the disks to the hosts. Each writable disk then needs copies.
func (k *Kind) SendsOnlyMemory() bool { return k.sendsOnlyMemory }

// Answer returns the hypervisor's support for c.
func (k *Kind) Answer(c logv1.Capability) Answer { return k.answers[c] }

// Why returns why c is unsupported, as a sentence without a full stop, or "" if c is supported.
func (k *Kind) Why(c logv1.Capability) string {
	switch k.answers[c] {
	case Yes:
		return ""
	case NotYet:
		return "Blixard does not support " + Name(c) + " with " + k.Name + " yet"
	}

	if why := k.why[c]; why != "" {
		return k.Name + " " + why
	}
	return k.Name + " does not support " + Name(c)
}

// Can returns the supported capabilities.
func (k *Kind) Can() Set { return k.can }

// Since returns the first version that supports c, or "" if the version does not matter.
func (k *Kind) Since(c logv1.Capability) string { return k.since[c] }

// IsTooOld reports whether a version, such as 1.16.1, is older than the first that supports c.
func (k *Kind) IsTooOld(version string, c logv1.Capability) bool {
	since := k.since[c]
	return since != "" && bootspec.CompareVersions(version, since) < 0
}

// CanAt returns the capabilities of a version, such as 1.16.1.
func (k *Kind) CanAt(version string) Set {
	can := k.can
	for _, c := range k.can.List() {
		if k.IsTooOld(version, c) {
			can &^= Of(c)
		}
	}
	return can
}

// withCapabilitySets computes each kind's can from its answers.
func withCapabilitySets(table []Kind) []Kind {
	for i := range table {
		for c := range Capabilities() {
			if table[i].answers[c] == Yes {
				table[i].can |= Of(c)
			}
		}
	}
	return table
}

// Name returns the display name of a capability, such as "user network".
func Name(c logv1.Capability) string {
	if name, isKnown := capabilityNames[c]; isKnown {
		return name
	}
	return c.String()
}

// capabilityNames is computed once, because each placement needs some of them.
var capabilityNames = func() map[logv1.Capability]string {
	names := map[logv1.Capability]string{}
	for c := range Capabilities() {
		name := strings.TrimPrefix(c.String(), "CAPABILITY_")
		names[c] = strings.ReplaceAll(strings.ToLower(name), "_", " ")
	}
	return names
}()

// Get returns the kind for h, or nil if h is unknown or unspecified.
func Get(h blixardv1.Hypervisor) *Kind {
	i := slices.IndexFunc(Table, func(k Kind) bool { return k.Hypervisor == h })
	if i < 0 {
		return nil
	}
	return &Table[i]
}

// NameOf returns the display name of h, or its enum string if h is not in the table.
func NameOf(h blixardv1.Hypervisor) string {
	if k := Get(h); k != nil {
		return k.Name
	}
	return h.String()
}

// Able returns the kinds that support every capability of all, in order of preference.
func Able(all Set) (list []*Kind) {
	for i := range Table {
		if Table[i].Can().Has(all) {
			list = append(list, &Table[i])
		}
	}
	return list
}

// Names joins the names of kinds: a, b or c.
func Names(list []*Kind) string {
	var names []string
	for _, k := range list {
		names = append(names, k.Name)
	}
	if len(names) == 0 {
		return ""
	}

	last := len(names) - 1
	if last == 0 {
		return names[0]
	}
	return strings.Join(names[:last], ", ") + " or " + names[last]
}
