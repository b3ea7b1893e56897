package schedule

import (
	"fmt"
	"maps"
	"slices"
	"sort"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/blixard/blixard/vmm/bootspec"
)

func genHost(t *rapid.T, id uint64) *Host {
	amount := func(name string, top uint64) uint64 { return rapid.Uint64Range(0, top).Draw(t, name) }
	var has []Hypervisor
	for kind := int32(1); kind <= 3; kind++ {
		if rapid.Bool().Draw(t, "has") {
			has = append(has, Hypervisor{kind, amount("can", 3)})
		}
	}
	var full *Shortage
	if rapid.Bool().Draw(t, "full") {
		full = &Shortage{FreeMiB: 1, NeededMiB: 2}
	}
	return &Host{
		ID:          id,
		Full:        full,
		Hypervisors: has,
		Capacity:    Resources{amount("cpu", 8000), amount("mem", 4096), amount("disk", 4096), 0},
		Used:        Resources{amount("ucpu", 8000), amount("umem", 4096), amount("udisk", 4096), 0},
		Instances:   uint32(amount("n", 3)),
		Nix:         rapid.Bool().Draw(t, "canNix"),
		Labels:      rapid.MapOf(rapid.SampledFrom([]string{"zone", "disk"}), rapid.SampledFrom([]string{"a", "b"})).Draw(t, "labels"),
		NoKVM:       rapid.Bool().Draw(t, "nokvm"),
		Cordoned:    rapid.Bool().Draw(t, "cordoned"),
		Suspect:     rapid.Bool().Draw(t, "suspect"),
		Away:        rapid.Bool().Draw(t, "away"),
	}
}

// naiveChoice is the reference for Choose: among the hosts that fit, the smallest by (load,
// instances, id).
func naiveChoice(hosts []*Host, n Requirements) (uint64, bool) {
	var best *Host
	for _, h := range hosts {
		fits := !h.Away && !h.Cordoned && !h.Suspect && h.Full == nil &&
			h.Used.MilliCPU+n.MilliCPU <= max(h.Capacity.MilliCPU, h.Used.MilliCPU) &&
			h.Used.MemoryMiB+n.MemoryMiB <= max(h.Capacity.MemoryMiB, h.Used.MemoryMiB) &&
			h.Used.DiskMiB+n.DiskMiB <= max(h.Capacity.DiskMiB, h.Used.DiskMiB)
		for k, v := range n.Require {
			fits = fits && h.Labels[k] == v
		}
		has := false
		for _, a := range n.Accept {
			runs := n.Nix
			for _, hv := range h.Hypervisors {
				runs = runs || (hv.ID == a.ID && (len(n.Wants) == 0 || hv.Can&n.Wants[0].Bit != 0))
			}
			has = has || (runs && !(a.KVM && h.NoKVM))
		}
		fits = fits && (h.Nix || !n.Nix)
		if !fits || !has {
			continue
		}
		if best == nil || ([2]uint32{h.Load(), h.Instances} != [2]uint32{best.Load(), best.Instances} &&
			(h.Load() < best.Load() || (h.Load() == best.Load() && h.Instances < best.Instances))) {
			best = h
		}
	}
	if best == nil {
		return 0, false
	}
	return best.ID, true
}

func TestChooseIsTheNaiveChoice(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var hosts []*Host
		for id := range rapid.Uint64Range(0, 8).Draw(t, "hosts") {
			hosts = append(hosts, genHost(t, id+1))
		}
		need := Requirements{
			Resources: Resources{rapid.Uint64Range(0, 4000).Draw(t, "cpu"), rapid.Uint64Range(0, 2048).Draw(t, "mem"), 0, 0},
			Accept:    rapid.SliceOfN(rapid.SampledFrom([]HypervisorOption{{ID: 1, KVM: true}, {ID: 2}, {ID: 3, KVM: true}}), 1, 3).Draw(t, "accept"),
			Wants:     rapid.SliceOfN(rapid.SampledFrom([]Capability{{1, "one"}, {2, "two"}}), 0, 1).Draw(t, "wants"),
			Nix:       rapid.Bool().Draw(t, "nix"),
			Require:   rapid.MapOfN(rapid.Just("zone"), rapid.SampledFrom([]string{"a", "b"}), 0, 1).Draw(t, "require"),
		}
		want, wantOK := naiveChoice(hosts, need)
		sort.Slice(hosts, func(i, j int) bool { return hosts[i].Key() < hosts[j].Key() })
		got, hv, ok := Choose(slices.Values(hosts), &need)
		if got != want || ok != wantOK {
			t.Fatalf("chose %d, %v; the naive choice is %d, %v", got, ok, want, wantOK)
		}
		if ok && !slices.ContainsFunc(need.Accept, func(k HypervisorOption) bool { return k.ID == hv }) {
			t.Fatalf("hypervisor %d was not accepted", hv)
		}
	})
}

// If a need does not fit a host, no need that is AtLeast as large fits.
func TestAtLeast(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		ports := func(name string) []Port {
			return rapid.SliceOfNDistinct(rapid.SampledFrom([]Port{{Number: 80}, {Number: 81}, {Number: 82}}), 0, 3, rapid.ID).Draw(t, name)
		}
		need := func(name string) Requirements {
			amount := func(what string) uint64 { return rapid.Uint64Range(0, 3).Draw(t, name+" "+what) }
			return Requirements{
				Resources:   Resources{amount("cpu"), amount("memory"), amount("disk"), 0},
				Accept:      rapid.SampledFrom([][]HypervisorOption{{{ID: 1}}, {{ID: 1}, {ID: 2}}}).Draw(t, name+" accept"),
				Wants:       rapid.SliceOfN(rapid.Just(Capability{1, "one"}), 0, 1).Draw(t, name+" wants"),
				Nix:         rapid.Bool().Draw(t, name+" nix"),
				Bridges:     rapid.Bool().Draw(t, name+" bridges"),
				Shares:      rapid.Bool().Draw(t, name+" shares"),
				Directories: rapid.SliceOfN(rapid.SampledFrom([]string{"/a", "/a/b", "/c"}), 0, 2).Draw(t, name+" folders"),
				Ports:       ports(name + " needs"),
				Require:     rapid.MapOfN(rapid.Just("zone"), rapid.SampledFrom([]string{"a", "b"}), 0, 1).Draw(t, name+" require"),
				Local:       rapid.SliceOfN(rapid.SampledFrom([]Local{{Host: 1}, {Host: 2}}), 0, 1).Draw(t, name+" local"),
			}
		}
		m := need("m")
		n := need("n")
		h := genHost(t, 1)
		h.Capacity = Resources{2, 2, 2, 0}
		h.Used = Resources{}
		h.Directories = []string{"/a/"}
		taken := ports("taken")
		fits := func(n Requirements) bool { // fills in Taken like a real caller
			h.Taken = nil
			for _, p := range n.Ports {
				if slices.Contains(taken, p) {
					h.Taken = append(h.Taken, Taken{Port: p, By: "other"})
				}
			}
			return len(Obstacles(nil, h, n)) == 0
		}
		if n.AtLeast(&m) && !fits(m) && fits(n) {
			t.Fatalf("%+v fits and is at least %+v, which does not: %+v", n, m, h)
		}
		if !m.AtLeast(&m) {
			t.Fatal("a need is as large as itself")
		}
	})
}

func TestFullHostTakesOnlyVMsWithDisksThere(t *testing.T) {
	h := &Host{ID: 1, Full: &Shortage{FreeMiB: 100, NeededMiB: 300}, Hypervisors: []Hypervisor{{ID: 1}}}
	for want, need := range map[string]Requirements{
		"has a nearly full disk, and accepts new VMs when 300 MiB are free": {},
		"": {Local: []Local{{Host: 1, What: "disk data"}}},
	} {
		need.Accept = []HypervisorOption{{ID: 1}}
		var got []string
		for _, o := range Obstacles(nil, h, need) {
			got = append(got, o.String())
		}
		if strings.Join(got, "; ") != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestObstaclesExplainThemselves(t *testing.T) {
	h := &Host{ID: 1, Capacity: Resources{4000, 1024, 100, 0}, Used: Resources{3500, 1000, 100, 0}, Labels: map[string]string{"zone": "a"}, Cordoned: true}
	need := Requirements{Resources: Resources{1000, 512, 1, 0}, Accept: []HypervisorOption{{ID: 1, Name: "cloud-hypervisor"}, {ID: 2, Name: "qemu"}}, Require: map[string]string{"zone": "b", "gpu": "yes"}}
	want := []string{
		"is cordoned",
		"has no cloud-hypervisor or qemu",
		"does not have the label gpu=yes",
		"has the label zone=a, not b",
		"has 0.5 free vCPUs, and 1 are needed",
		"has 24 MiB of free memory, and 512 MiB are needed",
		"has 0 MiB of free disk space, and 1 MiB are needed",
	}
	var got []string
	for _, o := range Obstacles(nil, h, need) {
		got = append(got, o.String())
	}
	if !slices.Equal(got, want) {
		t.Fatalf("got\n%q\nwant\n%q", got, want)
	}
}

func TestEachUnsuitableHypervisorHasObstacle(t *testing.T) {
	need := Requirements{
		Accept: []HypervisorOption{{ID: 1, Name: "cloud-hypervisor", KVM: true}, {ID: 2, Name: "qemu"}, {ID: 3, Name: "other"}},
		Wants:  []Capability{{1, "pause"}, {2, "shares"}},
	}
	for want, h := range map[string]*Host{
		"": {Hypervisors: []Hypervisor{{1, 3}}},
		"has no usable KVM, which cloud-hypervisor needs":                                           {NoKVM: true, Hypervisors: []Hypervisor{{1, 3}}},
		"has no usable KVM, which cloud-hypervisor needs; has qemu, but without support for shares": {NoKVM: true, Hypervisors: []Hypervisor{{1, 3}, {2, 1}}},
		"has qemu, but without support for pause":                                                   {Hypervisors: []Hypervisor{{2, 2}}},
		"has no cloud-hypervisor, qemu or other":                                                    {Hypervisors: []Hypervisor{{7, 3}}},
	} {
		var got []string
		for _, o := range Obstacles(nil, h, need) {
			got = append(got, o.String())
		}
		if strings.Join(got, "; ") != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	// A Nix runner includes its hypervisor, but may still need KVM.
	need = Requirements{Nix: true, Accept: []HypervisorOption{{ID: 1, Name: "firecracker", KVM: true}}}
	if got := Obstacles(nil, &Host{Nix: true}, need); len(got) != 0 {
		t.Error(got)
	}
	if got := Obstacles(nil, &Host{Nix: true, NoKVM: true}, need); len(got) != 1 || got[0].Kind != KVM {
		t.Error(got)
	}
}

func TestChooseSpreadsOverEqualHosts(t *testing.T) {
	hosts := map[uint64]*Host{}
	for id := uint64(1); id <= 3; id++ {
		hosts[id] = &Host{ID: id, Capacity: Resources{8000, 8192, 8192, 0}, Hypervisors: []Hypervisor{{ID: 1}}}
	}
	need := Requirements{Resources: Resources{1000, 512, 0, 0}, Accept: []HypervisorOption{{ID: 1}}}
	for range 5 {
		sorted := slices.SortedFunc(maps.Values(hosts), func(a, b *Host) int {
			if a.Key() < b.Key() {
				return -1
			}
			return 1
		})
		id, _, ok := Choose(slices.Values(sorted), &need)
		if !ok {
			t.Fatal("nothing fits")
		}
		hosts[id].Used = hosts[id].Used.Add(need.Resources)
		hosts[id].Instances++
	}
	for id, h := range hosts {
		if h.Instances == 0 {
			t.Errorf("host %d got nothing", id)
		}
	}
}

func BenchmarkChoose(b *testing.B) {
	for _, n := range []int{100, 1000, 10000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			hosts := make([]*Host, n)
			for i := range hosts {
				hosts[i] = &Host{ID: uint64(i + 1), Capacity: Resources{64000, 262144, 1 << 20, 0}, Hypervisors: []Hypervisor{{ID: 1}}}
			}
			need := Requirements{Resources: Resources{1000, 512, 0, 0}, Accept: []HypervisorOption{{ID: 1}}}
			seq := slices.Values(hosts)
			for b.Loop() {
				if _, _, ok := Choose(seq, &need); !ok {
					b.Fatal("nothing fits")
				}
			}
		})
	}
}

func TestWithin(t *testing.T) {
	for name, want := range map[string]bool{"/srv": true, "/srv/": true, "/srv/a": true, "/srv/../srv/a": true, "/srv/../etc": false, "/srva": false, "/": false} {
		if got := bootspec.Within(name, []string{"/data", "/srv/"}); got != want {
			t.Errorf("%s is within: %v", name, got)
		}
	}
	if !bootspec.Within("/x", []string{"/"}) || bootspec.Within("/x", nil) {
		t.Error("everything is within /, and nothing is within nothing")
	}
}

func TestAtLeastComparesEachRequirement(t *testing.T) {
	// A change either reduces the need (true), or makes it incomparable.
	for ordered, changes := range map[bool][]func(*Requirements){
		true: {
			func(n *Requirements) { n.MilliCPU-- }, func(n *Requirements) { n.MemoryMiB-- }, func(n *Requirements) { n.DiskMiB-- },
			func(n *Requirements) { n.Bridges = false }, func(n *Requirements) { n.Shares = false }, func(n *Requirements) { n.Ports = nil }, func(n *Requirements) { n.Directories = nil },
			func(n *Requirements) { n.Devices[0].Count-- }, func(n *Requirements) { n.Devices = n.Devices[:1] },
		},
		false: {
			func(n *Requirements) { n.Nix = true }, func(n *Requirements) { n.Only = 8 }, func(n *Requirements) { n.Accept[0].ID++ }, func(n *Requirements) { n.Wants[0].Bit = 8 },
			func(n *Requirements) { n.Require["zone"] = "b" }, func(n *Requirements) { n.Local[0].Host++ }, func(n *Requirements) { n.Interfaces[0] = "tap1" },
		},
	} {
		for _, change := range changes {
			_, whole := exactFit()
			_, changed := exactFit()
			whole.Devices = append(whole.Devices, Devices{"nic", 1})
			changed.Devices = slices.Clone(whole.Devices)
			change(changed)
			if changed.AtLeast(whole) || whole.AtLeast(changed) != ordered || !changed.AtLeast(changed) {
				t.Errorf("wrong order of %+v and %+v", changed, whole)
			}
		}
	}
}

func TestLoadIsTheDominantShare(t *testing.T) {
	capacity := Resources{8000, 400, 20, 0}
	for _, c := range []struct {
		used, capacity Resources
		want           uint32
	}{
		{Resources{}, Resources{1, 1, 1, 0}, 0},
		{Resources{}, Resources{1, 1, 0, 0}, 1e6},
		{Resources{0, 0, 1, 0}, capacity, 50_000},
		{Resources{4000, 100, 5, 0}, capacity, 500_000},
		{Resources{4000, 300, 5, 0}, capacity, 750_000},
		{Resources{4000, 300, 21, 0}, capacity, 1e6},
	} {
		if got := (&Host{Used: c.used, Capacity: c.capacity}).Load(); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}

func TestKeyOrdersByLoadThenInstancesThenID(t *testing.T) {
	last := ""
	for _, used := range []uint64{0, 1, 9} {
		for _, instances := range []uint32{0, 1, 256} {
			for _, id := range []uint64{1, 2, 1 << 60} {
				key := (&Host{ID: id, Instances: instances, Used: Resources{MilliCPU: used}, Capacity: Resources{10, 10, 10, 0}}).Key()
				if key <= last {
					t.Errorf("used %d, instances %d, id %d: the key %x is not after %x", used, instances, id, key, last)
				}
				last = key
			}
		}
	}
}

func TestAddSumsEachResource(t *testing.T) {
	if got := (Resources{1, 2, 3, 0}).Add(Resources{10, 20, 30, 0}); got != (Resources{11, 22, 33, 0}) {
		t.Error(got)
	}
}
