package cluster

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

var placePerEntry = New().retention.PerEntry

// The status of a VM that no host can run names the obstacles, and follows changes of the hosts.
func TestUnplaceableVMStatusNamesObstacles(t *testing.T) {
	s := networkScene(t, "10.1.0.0/24")
	spec := imageSpec()
	spec.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER
	s.accept(&logv1.CreateVMOp{Name: "web", Spec: spec})
	is := func(reason, message string) {
		t.Helper()
		if st := s.VM("web").Status; st.Reason != reason || !strings.Contains(text.Sentence(st.Message), message) {
			t.Errorf("%s %q, want %s %q", st.Reason, st.Message, reason, message)
		}
	}
	is(string(vocab.NoHostCan), "no host can run it: n1 has no Firecracker")
	was := s.VM("web").Status
	says := func(change func(*logv1.HostFacts)) {
		f := clone(s.Node(1).Host.Facts)
		change(f)
		s.reportFrom("n1", &logv1.HostReportOp{Facts: f})
	}
	says(func(f *logv1.HostFacts) {})
	if s.VM("web").Status != was {
		t.Error("nothing is new, and it is written down again")
	}
	small := clone(s.Node(1).Host.Facts.Capacity)
	small.Vcpus = 0
	small.MemoryMib = 32
	says(func(f *logv1.HostFacts) {
		f.Capacity = small
		f.Hypervisors = []*logv1.HypervisorFact{{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER}}
	})
	is(string(vocab.NoHostCan), "no host can run it: n1 has only 0 vCPUs, and 1 are needed, has only 32 MiB of memory, and 64 MiB are needed")
}

// A VM gets the reason NoHostCan if it is larger than every host, or needs a missing label or
// device. A VM that only waits for free capacity does not.
func TestUnplaceableVMsAreReportedAtOnce(t *testing.T) {
	s := networkScene(t, "10.1.0.0/24")
	facts := s.Node(1).Host.Facts
	create := func(name string, change func(*blixardv1.VMSpec)) *logv1.VMStatus {
		t.Helper()
		spec := imageSpec()
		change(spec)
		if err := s.request(&logv1.CreateVMOp{Name: name, Spec: spec}).GetError(); err != nil {
			t.Fatal(name, err)
		}
		return s.VM(name).Status
	}
	for name, c := range map[string]struct {
		change func(*blixardv1.VMSpec)
		why    string
	}{
		"memory": {func(spec *blixardv1.VMSpec) { spec.MemoryBytes = (facts.Capacity.MemoryMib + 1) * blixardv1.MiB }, "has only"},
		"disk": {func(spec *blixardv1.VMSpec) {
			spec.GetBoot().Disks = []*blixardv1.Disk{{Name: "data", SizeBytes: (facts.Capacity.DiskMib + 1) * blixardv1.MiB}}
		}, "MiB of disk space, and"},
		"device": {func(spec *blixardv1.VMSpec) { spec.Devices = []*blixardv1.DeviceRequest{{Kind: "gpu"}} }, "has only 0 devices of the kind gpu, and 1 are needed"},
		"label":  {func(spec *blixardv1.VMSpec) { spec.Require = map[string]string{"zone": "mars"} }, "does not have the label zone=mars"},
	} {
		if st := create(name, c.change); vocab.ReasonOf(st) != vocab.NoHostCan || !strings.Contains(text.Sentence(st.Message), c.why) {
			t.Errorf("%s: %s %q, want %q", name, st.Reason, st.Message, c.why)
		}
	}
	all := func(spec *blixardv1.VMSpec) { spec.MemoryBytes = facts.Capacity.MemoryMib * blixardv1.MiB }
	if st := create("first", all); st.Reason != "Placed" {
		t.Error(st)
	}
	if st := create("second", all); st.Reason != "NoHostFits" {
		t.Error(st)
	}
}

func TestDescribeHostsAbbreviates(t *testing.T) {
	for want, names := range map[string][]string{
		"a": {"a"}, "each of a and b": {"a", "b"}, "each of a, b and c": {"a", "b", "c"}, "each of a, b and 2 more": {"a", "b", "c", "d"},
	} {
		if got := text.Sentence(record.DescribeHosts(names)); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

func TestPlacementRecordsHostResourcesAndLease(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.addVM("web", edited(flakeWithPorts(3, 300, 70, 8080), fields{"OnHostLoss": replace}))
	s.wantStatus("web", vmPending, "Placed", text.PlacedUnreported.With("ant"))
	wantProto(t, s.VM("web").Placement, &logv1.Placement{
		NodeId: s.id("ant"), Node: "ant", Epoch: 2, Incarnation: &logv1.Incarnation{Generation: 7, Index: s.index}, Hypervisor: kindQEMU,
		Vcpus: 3, MemoryMib: 300, Ports: []*logv1.HostPort{{Port: 8080, Protocol: blixardv1.Protocol_PROTOCOL_TCP}},
		Lease: leaseShort, TargetLease: leaseShort, LeaseMs: 15_000, TargetLeaseMs: 15_000,
	})
	wantEqual(t, s.reservedMiB("ant"), 70)
}

func TestSchedulerSeesEachFactOfHost(t *testing.T) {
	n := webScene(t, statelessSpec()).NodeByName("ant")
	h := placement.HostOf(edited(n, fields{"Host.Facts.SharesWhy": "why", "Host.Facts.DiskShortage": &logv1.DiskShortage{FreeMib: 5, NeededMib: 9}}), 2500)
	wantEqual(t, h.Capacity, schedule.Resources{MilliCPU: 20_000, MemoryMiB: 8192, DiskMiB: 50_000})
	wantEqual(t, h.Used, schedule.Resources{MilliCPU: 3000, MemoryMiB: 300, DiskMiB: 70})
	wantEqual(t, *h.Full, schedule.Shortage{FreeMiB: 5, NeededMiB: 9})
	wantEqual(t, h.SharesWhy, "why")
	wantEqual(t, h.Instances, 1)
	n = edited(n, fields{"Host.Facts.Nix": false, "Host.Facts.Kvm.Usable": true})
	for want, change := range map[string]fields{
		"Cordoned": {"Cordoned": true}, "Suspect": {"Host.Suspect": true}, "Away": {"Host.Facts": nil}, "NoKVM": {"Host.Facts.Kvm.Usable": false},
		"Nix": {"Host.Facts.Nix": true}, "Bridges": {"Host.Facts.Bridges": true}, "Shares": {"Host.Facts.Shares": true},
	} {
		h := placement.HostOf(edited(n, change), 1000)
		for flag, set := range map[string]bool{"Cordoned": h.Cordoned, "Suspect": h.Suspect, "Away": h.Away, "NoKVM": h.NoKVM, "Nix": h.Nix, "Bridges": h.Bridges, "Shares": h.Shares} {
			if set != (flag == want) {
				t.Errorf("%v: %s is %t", change, flag, set)
			}
		}
		wantEqual(t, placement.IsSchedulable(edited(n, change)), !h.Cordoned && !h.Suspect && !h.Away)
	}
	wantEqual(t, placement.CapabilitiesOf(&logv1.HypervisorFact{Hypervisor: 99}), 0)
}

func TestNoHostCanGroupsHostsByObstacle(t *testing.T) {
	s := newScene(t, "ant", "bee", "cat", "dog")
	s.addVM("web", statelessSpec(fields{"MemoryBytes": 9000 << 20}))
	has := func(hosts string, mib int) string { return hosts + " " + text.HostMemoryOnly.With(mib, 9000, "") }
	s.wantStatus("web", vmPending, string(vocab.NoHostCan), text.NoHostCanRun.With(has(text.EachOfMore.With("ant", "bee", 2), 8192)))
	s.changeFacts("ant", fields{"Capacity.MemoryMib": 100})
	s.wantStatus("web", vmPending, string(vocab.NoHostCan), text.NoHostCanRun.With(clauses(has("ant", 100), has(text.EachOf.With("bee, cat", "dog"), 8192))))
	s.changeFacts("bee", fields{"Capacity.MemoryMib": 200})
	s.changeFacts("cat", fields{"Capacity.MemoryMib": 300})
	s.wantStatus("web", vmPending, string(vocab.NoHostCan), text.NoHostCanRunAbridged.With(clauses(has("ant", 100), has("bee", 200), has("cat", 300))))
	s.apply(&logv1.PlaceOp{Replan: true})
	s.wantVM("web", fields{"Revision": s.index - 1})
	s.request(&logv1.CordonOp{Name: "ant", Cordoned: true})
	large := s.fork()
	large.changeFacts("ant", fields{"Capacity.MemoryMib": 9000})
	large.replan()
	large.wantVM("web", fields{"Status.Reason": "NoHostFits"})
	s.accept(nodeOp("new", false, true)) // a host without facts may fit
	s.replan()
	s.wantStatus("web", vmPending, "NoHostFits", text.NoSuitableHost.With("web"))
	s.apply(&logv1.PlaceOp{Replan: true})
	s.wantVM("web", fields{"Revision": s.index - 1})
}

func TestPortsAndInterfacesAreTakenUntilVMIsRemoved(t *testing.T) {
	udp := forwardingSpec(8080)
	udp.GetFlake().Config.Ports[0].Protocol = blixardv1.Protocol_PROTOCOL_UDP
	for why, spec := range map[string]*blixardv1.VMSpec{
		text.HostPortTaken.With("8080/tcp", "web"):  forwardingSpec(8080),
		text.HostPortTaken.With("8080/udp", "web"):  udp,
		text.HostInterfaceTaken.With("tap7", "web"): flakeSpec(&blixardv1.MicrovmConfig{HostInterfaces: []string{"tap7"}}),
	} {
		s := newScene(t, "ant")
		s.addVM("first", statelessSpec())
		s.addVM("web", spec)
		s.wantReasons("web", 0)
		s.addVM("db", spec)
		s.wantStatus("db", vmPending, string(vocab.NoHostCan), text.NoHostCanRun.With("ant "+why))
		s.accept(&logv1.DeleteVMOp{Name: "web"})
		wantFields(t, s.addVM("late", spec), fields{"Status.Reason": "NoHostFits"})
		s.observe("web", asRemoved)
		s.wantHost("db", "ant")
		s.wantVM("late", fields{"Status.Reason": string(vocab.NoHostCan)})
	}
}

func TestLeaseTightensOnlyAsFarAsReported(t *testing.T) {
	base := webScene(t, statelessSpec(fields{"OnHostLoss": wait}))
	base.accept(updateCmd("web", statelessSpec(fields{"OnHostLoss": replace})))
	for _, c := range []struct {
		seen  fields
		lease logv1.LeaseClass
		ms    int
	}{
		{nil, leaseShort, 15_000},
		{fields{"LeaseMs": 9000}, leaseShort, 15_000},
		{fields{"LeaseMs": 15_001}, leaseShort, 3_600_000},
		{fields{"Lease": leaseLong}, leaseLong, 3_600_000},
		{fields{"AssignmentRevision": base.index - 1}, leaseLong, 3_600_000},
	} {
		s := base.fork()
		s.observe("web", c.seen)
		s.wantVM("web", fields{"Placement.Lease": c.lease, "Placement.LeaseMs": c.ms})
	}
}

func TestOnlyChangedLeasesAreAssignedAgain(t *testing.T) {
	s := newScene(t, "ant")
	wantFields(t, s.addVM("image", statelessSpec()), fields{"Placement.Lease": leaseNone, "Placement.TargetLeaseMs": 0})
	revision := s.addHost("bee")
	s.runVM("web", edited(systemSpec(), fields{"Lease": blixardv1.Milliseconds(3_600_000)}))
	s.accept(&logv1.MigrateVMOp{Name: "web"})
	s.changeFacts("ant", fields{"HoldsForks": false})
	s.wantVM("image", fields{"AssignmentRevision": revision})
	s.wantVM("web", fields{"Migration.Other.Lease": leaseLong, "Placement.Lease": leaseShort, "AssignmentRevision": s.index - 1})
	s.changeFacts("ant", fields{"HoldsForks": true})
	s.observeOther("web", fields{"AssignmentRevision": s.index - 1})
	s.wantVM("web", fields{"Migration.Other.Lease": leaseLong})
	s.observeOther("web")
	s.wantVM("web", fields{"Migration.Other.Lease": leaseShort})
}

func TestPlacementContinuesInNextEntry(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.known.tampered = true // the checks are slow with this many VMs
	s.addVM("drained", imageSpec())
	s.request(&logv1.CordonOp{Name: "bee", Cordoned: true})
	s.accept(&logv1.DrainOp{Name: "ant"})
	for i := range 2*placePerEntry + 1 {
		spec := statelessSpec(fields{"MemoryBytes": 9000 << 20})
		if i%placePerEntry == 0 || i == 2*placePerEntry-1 {
			spec = imageSpec()
		}
		s.addVM(fmt.Sprint("vm", i), spec)
	}
	s.request(&logv1.CordonOp{Name: "bee", Cordoned: false})
	for _, placed := range []int{1, 3, 4} {
		s.wantNode("bee", fields{"Host.Instances": placed})
		wantEqual(t, s.Meta().PlaceMore, placed < 4)
		s.wantVM("drained", fields{"Placement.Leaving": placed == 4}) // waiting VMs get capacity first
		s.apply(&logv1.PlaceOp{})
	}
}

func TestVMIsNotPlacedBesideItsStandby(t *testing.T) {
	s := webScene(t, statelessSpec())
	s.addVM("load", statelessSpec())
	s.addVM("db", statelessSpec())
	s.accept(&logv1.MigrateVMOp{Name: "web"})
	s.fence("ant", epochFenced)
	s.wantVM("web", fields{"Placement": nil, "Migration.Message": text.WasLost.With("ant")})
	s.wantHost("db", "bee")
	s.accept(&logv1.DrainOp{Name: "bee"})
	s.accept(&logv1.CordonOp{Name: "bee"})
	deleted := s.fork()
	deleted.accept(&logv1.DeleteVMOp{Name: "web"})
	deleted.wantSummary("web", "the VM is being deleted: "+text.HostIsStoppingIt.With("bee"))
	s.observeOther("web", asRemoved)
	s.wantHost("web", "bee")
}

func TestVMStaysWhenEmptierHostAppears(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.accept(&logv1.DrainOp{Name: "bee"})
	s.runVM("db", statelessSpec())
	s.runVM("web", statelessSpec())
	db := s.VM("db")
	web := s.VM("web")
	s.accept(&logv1.CordonOp{Name: "bee"})
	s.addHost("cat")
	wantList(t, []*logv1.VM{s.VM("db"), s.VM("web")}, db, web)
}

func TestFreedMemoryGoesToHighestPriority(t *testing.T) {
	const mib = 1 << 20
	withPriority := func(priority int) *blixardv1.VMSpec {
		return statelessSpec(fields{"MemoryBytes": 512 * mib, "Priority": priority})
	}

	for name, freeMemory := range map[string]func(s *scene){
		"a VM is deleted": func(s *scene) {
			s.accept(&logv1.DeleteVMOp{Name: "first"})
			s.observe("first", asRemoved)
		},
		"a VM is stopped": func(s *scene) {
			s.accept(&logv1.PowerOp{Name: "first"})
			s.observe("first", fields{"Phase": vmStopped})
		},
		"the host grows": func(s *scene) { s.changeFacts("ant", fields{"Capacity.MemoryMib": 1200}) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t, "ant")
			s.changeFacts("ant", fields{"Capacity.MemoryMib": 600})
			s.runVM("first", withPriority(0))
			s.addVM("older", withPriority(1))
			s.addVM("important", withPriority(2))

			freeMemory(s)
			s.addVM("newer", withPriority(1))
			s.wantHost("important", "ant")
			s.wantHost("older", "")
			s.wantHost("newer", "")
		})
	}
}
