package placement

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const overcommit = 2000

// dice draws small values, so that hosts and needs often match exactly.
type dice struct{ *rapid.T }

func (d dice) upTo(n uint64) uint64 { return rapid.Uint64Range(0, n).Draw(d.T, "number") }
func (d dice) rarely() bool         { return d.upTo(7) == 5 }

func (d dice) labels() map[string]string {
	return rapid.MapOfN(rapid.SampledFrom([]string{"a", "b", "a=b"}), rapid.SampledFrom([]string{"", "b", "b=b"}), 0, 2).Draw(d.T, "labels")
}

func (d dice) resources(most uint64) *logv1.Resources {
	return &logv1.Resources{Vcpus: uint32(d.upTo(most)), MemoryMib: most - d.upTo(most), DiskMib: most - d.upTo(most)}
}

// node returns the next version of a node, which is nil for a deletion.
func (d dice) node(id uint64, old *logv1.Node) *logv1.Node {
	if d.rarely() {
		return nil
	}
	h := &logv1.HostState{
		EpochState: logv1.EpochState_EPOCH_STATE_ACTIVE, Allocated: d.resources(2), Instances: uint32(d.upTo(2)),
		Facts: old.GetHost().GetFacts(), Network: old.GetHost().GetNetwork(),
	}
	n := &logv1.Node{Id: id, Name: fmt.Sprint("n", id), Host: h, Tags: old.GetTags(), Cordoned: d.rarely(), Lost: d.rarely()}
	if d.rarely() {
		n.Tags = &logv1.Tags{Labels: d.labels()}
	}
	if d.rarely() {
		h.Network = &logv1.HostNetwork{Mode: logv1.NetworkMode(d.upTo(3))}
	}
	if (h.Facts == nil) == d.rarely() {
		return n
	}
	h.Facts = &logv1.HostFacts{
		Capacity: d.resources(4), Labels: d.labels(), Kvm: &logv1.KVM{Usable: !d.rarely()},
		Nix: !d.rarely(), Bridges: !d.rarely(), BridgeHelper: !d.rarely(), DiskFiles: !d.rarely(), Shares: !d.rarely(),
		Hypervisors: []*logv1.HypervisorFact{{Hypervisor: blixardv1.Hypervisor(1 + d.upTo(1)), Capabilities: []logv1.Capability{logv1.Capability(1 + d.upTo(1))}}},
	}
	if d.rarely() {
		h.Facts.DiskShortage = &logv1.DiskShortage{}
	}
	if !d.rarely() {
		h.Facts.Devices = []*logv1.Device{{Kind: "gpu", Address: "a"}, {Kind: "gpu", Address: "b"}}[:1+d.upTo(1)]
	}
	h.Facts.Links = []string{fmt.Sprint("br", d.upTo(1))}
	h.Facts.AllowPaths = []string{fmt.Sprint("/srv/", d.upTo(1))}
	for i := range d.upTo(1) * maxFeatures / 2 {
		h.Facts.Links = append(h.Facts.Links, fmt.Sprint("own", id, i))
	}
	return n
}

func (d dice) need(hosts uint64) schedule.Requirements {
	n := schedule.Requirements{
		Resources: schedule.Resources{MilliCPU: 1000 * d.upTo(3), MemoryMiB: d.upTo(3), DiskMiB: d.upTo(3)},
		Nix:       d.rarely(), Bridges: d.rarely(), BridgeHelper: d.rarely(), DiskFiles: d.rarely(), Shares: d.rarely(), Limits: d.rarely(),
	}
	for range 1 + d.upTo(1) {
		n.Accept = append(n.Accept, schedule.HypervisorOption{ID: int32(1 + d.upTo(1)), KVM: d.rarely(), Taps: d.rarely()})
	}
	for _, edit := range []func(){
		func() { n.Require = d.labels() },
		func() { n.Networks = []string{"default"} },
		func() { n.Wants = []schedule.Capability{{Bit: 1 << d.upTo(2)}} },
		func() { n.Devices = []schedule.Devices{{Kind: "gpu", Count: 1 + int(d.upTo(1))}} },
		func() { n.Links = []string{fmt.Sprint("br", d.upTo(1))} },
		func() { n.Directories = []string{fmt.Sprint("/srv/", d.upTo(1), "/www")} },
		func() { n.Only = d.upTo(hosts) },
		func() {
			n.Local = []schedule.Local{{Host: d.upTo(hosts), CopyHosts: [5]uint64{d.upTo(hosts), d.upTo(hosts)}}}
		},
	} {
		if d.upTo(3) == 2 {
			edit()
		}
	}
	return n
}

type nodes map[uint64]*logv1.Node

func (all nodes) obstacles(id uint64, n schedule.Requirements, empty bool) []schedule.Obstacle {
	h := HostOf(all[id], overcommit)
	h.Devices = map[string]int{"gpu": len(all[id].Host.Facts.GetDevices())}
	if empty {
		h.Empty = true
		h.Used = schedule.Resources{}
	}
	return schedule.Obstacles(nil, h, n)
}

func (all nodes) inspect(n schedule.Requirements) Inspect {
	return func(id uint64) (string, []schedule.Obstacle) {
		return all[id].Name, slices.DeleteFunc(all.obstacles(id, n, true), func(o schedule.Obstacle) bool { return !o.IsUnresolvable() })
	}
}

// checkAgainstScan compares the answers of x with those of a look at each node.
func (all nodes) checkAgainstScan(t *rapid.T, x *Index, n schedule.Requirements) {
	ids := slices.DeleteFunc(slices.Collect(maps.Keys(all)), func(id uint64) bool { return all[id] == nil || all[id].Lost || n.Excludes(id) })
	slices.SortFunc(ids, func(a, b uint64) int {
		return strings.Compare(HostOf(all[a], overcommit).Key(), HostOf(all[b], overcommit).Key())
	})
	for empty, found := range map[bool][]uint64{false: slices.Collect(x.Fitting(&n)), true: slices.Collect(x.FittingWhenEmpty(&n))} {
		unfit := func(id uint64) bool { return len(all.obstacles(id, n, empty)) > 0 }
		got := slices.DeleteFunc(slices.Clone(found), unfit)
		want := slices.DeleteFunc(slices.Clone(ids), unfit)
		if !slices.Equal(got, want) {
			t.Fatalf("the index finds the hosts %v, and a scan %v; as if empty: %t", got, want, empty)
		}
		if slices.ContainsFunc(found, func(id uint64) bool { return !slices.Contains(ids, id) || !IsSchedulable(all[id]) }) {
			t.Fatalf("one of the hosts %v is excluded or not schedulable", found)
		}
	}
	mayFit := len(ids) == 0 || slices.ContainsFunc(ids, func(id uint64) bool {
		_, obstacles := all.inspect(n)(id)
		return len(obstacles) == 0 || all[id].Host.Facts == nil
	})
	if why := x.WhyNoHostCan(&n, all.inspect(n)); (why == "") != mayFit {
		t.Fatalf("the reason is %q, and a scan shows that a host may fit: %t", why, mayFit)
	}
}

func TestIndexAgreesWithScan(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		d := dice{t}
		all := nodes{}
		hosts := 1 + d.upTo(2*maxDescribedHosts)
		var x, fresh Index
		for range 3 * hosts {
			id := 1 + d.upTo(hosts-1)
			before := x.Copy()
			was := before.String()
			now := d.node(id, all[id])
			x.Update(all[id], now, overcommit)
			if before.String() != was {
				t.Fatal("an update has changed a copy")
			}
			all[id] = now
			all.checkAgainstScan(t, &x, d.need(hosts))
		}
		for _, n := range all {
			fresh.Update(nil, n, overcommit)
		}
		if x.String() != fresh.String() {
			t.Fatalf("the index is %s, and a new one is %s", &x, &fresh)
		}
	})
}

// newIndexOfHosts returns hosts that each have 1 of 4 MiB free, and a label with their id.
func newIndexOfHosts(count uint64) (*Index, nodes) {
	x := &Index{}
	all := nodes{}
	for id := uint64(1); id <= count; id++ {
		all[id] = &logv1.Node{Id: id, Name: fmt.Sprint("n", id), Host: &logv1.HostState{
			EpochState: logv1.EpochState_EPOCH_STATE_ACTIVE, Allocated: &logv1.Resources{MemoryMib: 3}, Facts: &logv1.HostFacts{
				Capacity: &logv1.Resources{MemoryMib: 4}, Labels: map[string]string{"id": fmt.Sprint(id)}, Hypervisors: []*logv1.HypervisorFact{{Hypervisor: 1}},
			},
		}}
		x.Update(nil, all[id], overcommit)
	}
	return x, all
}

func TestSearchSkipsUnfitHosts(t *testing.T) {
	x, all := newIndexOfHosts(1000)
	tenant := func(id uint64) *logv1.VM {
		return &logv1.VM{Placement: &logv1.Placement{NodeId: id, Ports: []*logv1.HostPort{{Port: 80}}, Devices: []*logv1.Device{{Address: "a"}}}}
	}
	for id, old := range all {
		n := proto.CloneOf(old)
		f := n.Host.Facts
		f.Capacity.Vcpus = 1
		f.Labels["zone"] = fmt.Sprint("z", id%2)
		f.Links = []string{"br0"}
		f.AllowPaths = []string{"/srv"}
		f.Devices = []*logv1.Device{{Kind: "gpu", Address: "a"}}
		if id%2 == 0 {
			n.Host.Allocated.MemoryMib = 4
		} else {
			n.Host.Allocated.Vcpus = overcommit / 1000
		}
		x.UpdateVM(nil, tenant(id))
		x.Update(old, n, overcommit)
		all[id] = n
	}
	for name, edit := range map[string]func(*schedule.Requirements){
		"full":      func(n *schedule.Requirements) { n.MemoryMiB = 2 },
		"too large": func(n *schedule.Requirements) { n.MemoryMiB = 5 },
		"label":     func(n *schedule.Requirements) { n.Require = map[string]string{"id": "0"} },
		"rare label": func(n *schedule.Requirements) {
			n.Require = map[string]string{"id": "900"}
			n.MemoryMiB = 2
		},
		"hypervisor": func(n *schedule.Requirements) { n.Accept[0].ID = 2 },
		"nix":        func(n *schedule.Requirements) { n.Nix = true },
		"vCPUs and memory": func(n *schedule.Requirements) {
			n.MilliCPU = 1000
			n.MemoryMiB = 1
		},
		"link":         func(n *schedule.Requirements) { n.Links = []string{"br1"} },
		"directory":    func(n *schedule.Requirements) { n.Directories = []string{"/home"} },
		"taken device": func(n *schedule.Requirements) { n.Devices = []schedule.Devices{{Kind: "gpu", Count: 1}} },
		"taken port":   func(n *schedule.Requirements) { n.Ports = []schedule.Port{{Number: 80}} },
		"zone":         func(n *schedule.Requirements) { n.AvoidedZones = []string{"z0", "z1"} },
		"version":      func(n *schedule.Requirements) { n.MigrationClasses = []string{"hypervisor 1 false 9"} },
	} {
		n := schedule.Requirements{Accept: []schedule.HypervisorOption{{ID: 1}}}
		inspected := 0
		edit(&n)
		x.WhyNoHostCan(&n, func(id uint64) (string, []schedule.Obstacle) {
			inspected++
			return all.inspect(n)(id)
		})
		want := demandOf(&n)
		visited := 0
		want.free = want.capacity
		want.deviceKind = freeDevice
		x.smallestTree(&n).search(func(o *offer) bool { visited++; return want.isMetBy(o) }, func(*indexedHost) bool { return true })
		if found := slices.Collect(x.Fitting(&n)); len(found) > 0 || inspected > maxDescribedHosts || visited > 1 {
			t.Errorf("%s: the search visits %d offers and yields %d hosts, and the reason looks at %d", name, visited, len(found), inspected)
		}
	}
	x.UpdateVM(tenant(700), nil)
	n := schedule.Requirements{Ports: []schedule.Port{{Number: 80}}, Devices: []schedule.Devices{{Kind: "gpu", Count: 1}}}
	if found := slices.Collect(x.Fitting(&n)); !slices.Equal(found, []uint64{700}) {
		t.Errorf("after a VM has left host 700, the search yields %v", found)
	}
}

func TestTreeIsBalanced(t *testing.T) {
	var depth func(*tree) int
	depth = func(t *tree) int {
		if t == nil {
			return 0
		}
		return 1 + max(depth(t.left), depth(t.right))
	}
	x, all := newIndexOfHosts(2000)
	for id := uint64(1); id <= 2000; id += 2 {
		x.Update(all[id], nil, overcommit)
	}
	if root, _ := x.trees.Get(allHosts); depth(root) > 30 {
		t.Errorf("a tree of %d hosts has the depth %d", root.size, depth(root))
	}
}

func TestReasonDescribesOldestHosts(t *testing.T) {
	const each = "no host can run it: each of n1, n2 and 14 more has only 4 MiB of memory, and 5 MiB are needed"
	n := schedule.Requirements{Resources: schedule.Resources{MemoryMiB: 5}, Accept: []schedule.HypervisorOption{{ID: 1}}}
	for hosts, want := range map[uint64]string{16: each, 17: each + "; and others", 100: each + "; and others"} {
		x, all := newIndexOfHosts(hosts)
		if got := text.Sentence(x.WhyNoHostCan(&n, all.inspect(n))); got != want {
			t.Errorf("%d hosts: got %q, want %q", hosts, got, want)
		}
	}
}
