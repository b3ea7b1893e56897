package placement

import (
	"cmp"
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
	liveClass // from LiveClasses
	device    // by its kind or address
	freeDevice

	usedPort
	usedInterface
	usedDevice // by its address
)

func compareFeatures(a, b feature) int {
	if a.kind != b.kind {
		return int(a.kind) - int(b.kind)
	}
	return cmp.Or(strings.Compare(a.name, b.name), a.count-b.count)
}

// features is an immutable, sorted set. Subtrees share it, so equal hosts cost no memory. Nil is the empty set.
type features []feature

// anyFeatures stands for a union of more than maxFeatures. A search then looks at the smaller subtrees.
var anyFeatures = &features{}

const maxFeatures = 64

func newFeatures(list []feature) *features {
	if len(list) == 0 {
		return nil
	}
	slices.SortFunc(list, compareFeatures)
	return new(features(slices.Compact(list)))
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

func (s *features) covers(o *features) bool {
	missing := o.list()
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
	both := make(features, 0, len(*a)+len(*b))
	rest := *b
	for _, f := range *a {
		for len(rest) > 0 && compareFeatures(rest[0], f) < 0 {
			both = append(both, rest[0])
			rest = rest[1:]
		}
		both = append(both, f)
	}
	if both = slices.Compact(append(both, rest...)); len(both) > maxFeatures {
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
	return newFeatures(slices.DeleteFunc(slices.Clone(*a), func(f feature) bool { return !b.contains(f) }))
}

func portFeature(p schedule.Port) feature {
	if p.UDP {
		return feature{usedPort, "udp", int(p.Number)}
	}
	return feature{usedPort, "tcp", int(p.Number)}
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
	if f := n.Host.Facts; len(view.Directories)+len(view.SharedPaths)+len(view.Links)+len(f.GetHypervisors())+len(f.GetDevices()) > 16*maxFeatures {
		return anyFeatures // a hostile host must not slow down each placement
	}
	list := []feature{{kind: zone, name: view.Labels[schedule.ZoneLabel]}}
	for kind, names := range [][]string{directory: view.Directories, sharedPath: view.SharedPaths, link: view.Links, liveClass: LiveClasses(n)} {
		for _, name := range names {
			list = append(list, feature{kind: featureKind(kind), name: name})
		}
	}
	counts := map[feature]int{}
	for _, d := range n.Host.Facts.GetDevices() {
		for _, name := range []string{d.Kind, d.Address} {
			counts[feature{kind: device, name: name}]++
			if !used.contains(feature{kind: usedDevice, name: d.Address}) {
				counts[feature{kind: freeDevice, name: name}]++
			}
		}
	}
	// any order: newFeatures sorts
	for f, count := range counts {
		list = append(list, feature{f.kind, f.name, count})
	}
	return newFeatures(list)
}

// hasFeatures reports whether a host with an offer may have the features for n. deviceKind is device or freeDevice.
func (o *offer) hasFeatures(n *schedule.Need, deviceKind featureKind) bool {
	if o.has == anyFeatures {
		return true
	}

	lacks := func(kind featureKind, matches func(feature) bool) bool {
		return !slices.ContainsFunc(o.has.list(), func(f feature) bool { return f.kind == kind && matches(f) })
	}
	lacksPath := func(kind featureKind, paths []string) bool {
		return slices.ContainsFunc(paths, func(path string) bool {
			return lacks(kind, func(f feature) bool { return bootspec.Within(path, []string{f.name}) })
		})
	}
	lacksName := func(kind featureKind, names []string) bool {
		return slices.ContainsFunc(names, func(name string) bool { return !o.has.contains(feature{kind: kind, name: name}) })
	}
	lacksDevices := func(d schedule.Devices) bool {
		return d.Count > 0 && lacks(deviceKind, func(f feature) bool { return f.name == d.Kind && f.count >= d.Count })
	}

	switch {
	case lacksPath(directory, n.Directories), lacksPath(sharedPath, n.SharedPaths):
		return false
	case lacksName(link, n.Links), lacksName(liveClass, n.LiveClasses), slices.ContainsFunc(n.Devices, lacksDevices):
		return false
	}
	return len(n.AvoidedZones) == 0 || !lacks(zone, func(f feature) bool { return !slices.Contains(n.AvoidedZones, f.name) })
}

// blocks reports whether other VMs use a port or an interface of n, on each host of an offer.
func (o *offer) blocks(n *schedule.Need) bool {
	return o.used != nil && (slices.ContainsFunc(n.Ports, func(p schedule.Port) bool { return o.used.contains(portFeature(p)) }) ||
		slices.ContainsFunc(n.Interfaces, func(name string) bool { return o.used.contains(feature{kind: usedInterface, name: name}) }))
}
