package placement

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// feature is something with a name that a host has, or that a VM uses there.
type feature struct {
	kind  featureKind
	name  string
	count int // of devices, or the number of a port
}

type featureKind uint8

const (
	directory featureKind = iota
	sharedPath
	link
	zone
	migrationClass // from MigrationClasses
	device         // by its kind or address
	freeDevice

	usedPort
	usedInterface
	usedDevice // by its address
)

func compareFeatures(a, b feature) int {
	if a.kind != b.kind {
		return int(a.kind) - int(b.kind)
	}
	if a.name != b.name {
		return strings.Compare(a.name, b.name)
	}
	return a.count - b.count
}

// features is an immutable, sorted set. Subtrees share it, so equal hosts cost no memory. Nil is the empty set.
type features []feature

// anyFeatures stands for a union of more than maxFeatures. A search then looks at the smaller subtrees.
var anyFeatures = &features{}

const maxFeatures = 64

// maxReportedFeatures limits the work for one host. A host that reports more has anyFeatures.
const maxReportedFeatures = 16 * maxFeatures

// newFeatures returns the set of a list, which it reorders and keeps.
func newFeatures(list []feature) *features {
	if len(list) == 0 {
		return nil
	}
	slices.SortFunc(list, compareFeatures)
	set := features(slices.Compact(list))
	return &set
}

func (s *features) list() []feature {
	if s == nil {
		return nil
	}
	return *s
}

func (s *features) String() string { return fmt.Sprint(s == anyFeatures, s.list()) }

func (s *features) contains(f feature) bool {
	_, ok := slices.BinarySearchFunc(s.list(), f, compareFeatures)
	return ok
}

// covers reports whether other is a subset of s.
func (s *features) covers(other *features) bool {
	missing := other.list()
	for _, f := range s.list() {
		if len(missing) > 0 && missing[0] == f {
			missing = missing[1:]
		}
	}
	return len(missing) == 0
}

func union(a, b *features) *features {
	switch {
	case a == anyFeatures || b == anyFeatures:
		return anyFeatures
	case a == b || a.covers(b):
		return a
	case b.covers(a):
		return b
	}

	// Merge the two sorted lists.
	both := make(features, 0, len(*a)+len(*b))
	rest := *b
	for _, f := range *a {
		for len(rest) > 0 && compareFeatures(rest[0], f) < 0 {
			both = append(both, rest[0])
			rest = rest[1:]
		}
		both = append(both, f)
	}
	both = append(both, rest...)
	both = slices.Compact(both)

	if len(both) > maxFeatures {
		return anyFeatures
	}
	return new(both)
}

func intersection(a, b *features) *features {
	switch {
	case a == nil || b == nil:
		return nil
	case b.covers(a):
		return a
	}
	common := slices.DeleteFunc(slices.Clone(*a), func(f feature) bool { return !b.contains(f) })
	return newFeatures(common)
}

func portFeature(p schedule.Port) feature {
	if p.UDP {
		return feature{kind: usedPort, name: "udp", count: int(p.Number)}
	}
	return feature{kind: usedPort, name: "tcp", count: int(p.Number)}
}

// usedBy returns what a VM keeps from the other VMs of its host. The VM may be nil.
// The ports of a deleted VM are left out, because they rule out no host permanently.
func usedBy(vm *logv1.VM) (list []feature) {
	for _, d := range vm.GetPlacement().GetDevices() {
		list = append(list, feature{kind: usedDevice, name: d.Address})
	}
	if vm.GetPlacement() == nil || vm.Deleting {
		return list
	}

	for _, p := range vm.Placement.Ports {
		list = append(list, portFeature(PortOf(p)))
	}
	for _, name := range vmspec.HostInterfaces(vm.Spec) {
		list = append(list, feature{kind: usedInterface, name: name})
	}
	return list
}

// featuresOf returns what a host has, while its VMs use some features.
func featuresOf(n *logv1.Node, view *schedule.Host, used *features) *features {
	facts := n.Host.Facts
	paths := len(view.Directories) + len(view.SharedPaths)
	reported := paths + len(view.Links) + len(facts.GetHypervisors()) + len(facts.GetDevices())
	if reported > maxReportedFeatures {
		return anyFeatures // a hostile host must not slow down each placement
	}

	list := []feature{{kind: zone, name: view.Labels[schedule.ZoneLabel]}}
	add := func(kind featureKind, names []string) {
		for _, name := range names {
			list = append(list, feature{kind: kind, name: name})
		}
	}
	add(directory, view.Directories)
	add(sharedPath, view.SharedPaths)
	add(link, view.Links)
	add(migrationClass, MigrationClasses(n))

	// A VM can ask for devices by their kind or by their address, so each is counted under both names.
	counts := map[feature]int{}
	for _, d := range facts.GetDevices() {
		isFree := !used.contains(feature{kind: usedDevice, name: d.Address})
		for _, name := range []string{d.Kind, d.Address} {
			counts[feature{kind: device, name: name}]++
			if isFree {
				counts[feature{kind: freeDevice, name: name}]++
			}
		}
	}
	// any order: newFeatures sorts
	for f, count := range counts {
		list = append(list, feature{kind: f.kind, name: f.name, count: count})
	}
	return newFeatures(list)
}

// hasFeatures reports whether a host with an offer may have the features for n. deviceKind is device or freeDevice.
func (o *offer) hasFeatures(n *schedule.Requirements, deviceKind featureKind) bool {
	has := o.has
	if has == anyFeatures {
		return true
	}

	if !has.coversPaths(directory, n.Directories) || !has.coversPaths(sharedPath, n.SharedPaths) {
		return false
	}
	if !has.containsNames(link, n.Links) || !has.containsNames(migrationClass, n.MigrationClasses) {
		return false
	}
	for _, wanted := range n.Devices {
		areEnough := func(f feature) bool { return f.name == wanted.Kind && f.count >= wanted.Count }
		if wanted.Count > 0 && !has.containsFunc(deviceKind, areEnough) {
			return false
		}
	}

	isAcceptedZone := func(f feature) bool { return !slices.Contains(n.AvoidedZones, f.name) }
	return len(n.AvoidedZones) == 0 || has.containsFunc(zone, isAcceptedZone)
}

// containsFunc reports whether a feature of a kind matches.
func (s *features) containsFunc(kind featureKind, matches func(feature) bool) bool {
	for _, f := range s.list() {
		if f.kind == kind && matches(f) {
			return true
		}
	}
	return false
}

// containsNames reports whether the set has a feature of a kind for each name.
func (s *features) containsNames(kind featureKind, names []string) bool {
	for _, name := range names {
		if !s.contains(feature{kind: kind, name: name}) {
			return false
		}
	}
	return true
}

// coversPaths reports whether each path is within a directory that is a feature of a kind.
func (s *features) coversPaths(kind featureKind, paths []string) bool {
	for _, path := range paths {
		isParent := func(f feature) bool { return bootspec.Within(path, []string{f.name}) }
		if !s.containsFunc(kind, isParent) {
			return false
		}
	}
	return true
}

// blocks reports whether other VMs use a port or an interface of n, on each host of an offer.
func (o *offer) blocks(n *schedule.Requirements) bool {
	if o.used == nil {
		return false
	}
	for _, port := range n.Ports {
		if o.used.contains(portFeature(port)) {
			return true
		}
	}
	for _, name := range n.Interfaces {
		if o.used.contains(feature{kind: usedInterface, name: name}) {
			return true
		}
	}
	return false
}
