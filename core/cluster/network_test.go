package cluster

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

var aKernel = &blixardv1.ImageRef{Digest: strings.Repeat("a", 64), SizeBytes: 1}

// networkScene returns a cluster with one large host, a kernel, and the network lan.
func networkScene(t testingT, cidr string) *scene {
	s := singleNodeScene(t)
	f := defaultFacts()
	f.Capacity = &logv1.Resources{Vcpus: 64, MemoryMib: 1 << 20, DiskMib: 1 << 20}
	f.Bridges = true
	f.Nix = true
	f.HoldsForks = true
	s.apply(&logv1.HostBootOp{NodeId: 1, BootId: "b", Facts: f})
	s.request(&logv1.AnnounceArtifactOp{Digest: aKernel.Digest, Size: 1, NodeId: 1})
	s.reportFrom("n1", &logv1.HostReportOp{Network: rootNetwork("n1")})
	s.request(&logv1.CreateNetworkOp{Name: "lan", Spec: &logv1.NetworkSpec{Cidr: cidr}})
	return s
}

// imageSpec returns a spec with exactly these interfaces.
func imageSpec(list ...*blixardv1.Interface) *blixardv1.VMSpec {
	if len(list) == 0 {
		list = noInterfaces()
	}
	return &blixardv1.VMSpec{
		MemoryBytes: 64 << 20, Source: &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{Kernel: aKernel}}, Interfaces: list,
	}
}

func noInterfaces() []*blixardv1.Interface {
	return []*blixardv1.Interface{{Kind: blixardv1.OnNetwork(vmspec.NoNetwork)}}
}

func networkInterface(network string) *blixardv1.Interface {
	return &blixardv1.Interface{Kind: blixardv1.OnNetwork(network)}
}

func defaultInterface(ports ...uint32) *blixardv1.Interface {
	i := &blixardv1.Interface{Kind: blixardv1.OnNetwork(vmspec.DefaultNetwork)}
	for _, p := range ports {
		i.Ports = append(i.Ports, &blixardv1.PortForward{HostPort: p, GuestPort: 80})
	}
	return i
}

func (s *scene) deleteAndAck(name string) {
	s.request(&logv1.DeleteVMOp{Name: name})
	if vm := s.VM(name); vm != nil {
		o := observationOf(vm, logv1.Phase_PHASE_DELETING)
		o.Removed = true
		s.sendReport(vm.Placement.Node, o)
	}
}

func (s *scene) addressOf(vm string, i int) string {
	list := s.VM(vm).GetAttachments()
	if i >= len(list) {
		return ""
	}
	return list[i].Address
}

// Address allocation matches a simple model, and a reloaded state has the same index.
func TestAddressesAreGivenOnce(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := networkScene(t, "10.0.0.0/28") // 13 addresses for VMs
		empty := s.addresses.String()
		model := map[string][]string{}
		name := rapid.SampledFrom([]string{"a", "b", "c", "d", "e", "f", "g", "h"})
		steps := rapid.IntRange(1, 40).Draw(t, "steps")
		for range steps {
			vm := name.Draw(t, "vm")
			fixed := fmt.Sprintf("10.0.0.%d", rapid.IntRange(0, 15).Draw(t, "fixed"))
			taken := map[string]bool{"10.0.0.0": true, "10.0.0.1": true, "10.0.0.15": true}
			for _, list := range model {
				for _, a := range list {
					taken[a] = true
				}
			}
			lowest := func() string {
				for i := 2; i < 15; i++ {
					if a := fmt.Sprintf("10.0.0.%d", i); !taken[a] {
						taken[a] = true
						return a
					}
				}
				return ""
			}
			switch rapid.SampledFrom([]string{"one", "two", "fixed", "delete", "delete", "asked"}).Draw(t, "what") {
			case "one", "two":
				list := []*blixardv1.Interface{networkInterface("lan")}
				want := []string{lowest()}
				if rapid.Bool().Draw(t, "second") {
					list = append(list, networkInterface("lan"))
					want = append(want, lowest())
				}
				err := s.request(createCmd(vm, imageSpec(list...))).GetError()
				ok := model[vm] == nil && want[len(want)-1] != ""
				if (err == nil) != ok {
					t.Fatalf("%s: %v, want %v", vm, err, want)
				}
				if ok {
					model[vm] = want
				}
			case "fixed":
				w := networkInterface("lan")
				w.Address = fixed
				err := s.request(createCmd(vm, imageSpec(w))).GetError()
				ok := model[vm] == nil && !taken[fixed]
				if (err == nil) != ok {
					t.Fatalf("%s: %v, taken %v", fixed, err, taken)
				}
				if ok {
					model[vm] = []string{fixed}
				}
			case "asked": // a deletion that the host has not acknowledged
				if s.VM(vm) != nil {
					s.request(&logv1.DeleteVMOp{Name: vm})
				}
			case "delete":
				s.deleteAndAck(vm)
				delete(model, vm)
			}
			held := map[string][]string{}
			for a, owner := range s.addresses.Owners(s.Network("lan").Spec) {
				held[owner.VM] = append(held[owner.VM], a)
			}
			for vm, list := range model {
				if got := slices.Sorted(slices.Values(held[vm])); !slices.Equal(got, slices.Sorted(slices.Values(list))) {
					t.Fatalf("%s has %v, want %v", vm, got, list)
				}
			}
			if len(held) != len(model) {
				t.Fatalf("held %v, want %v", held, model)
			}
		}
		loaded := reloadState(t, s.State)
		a := s.addresses.String()
		if b := loaded.addresses.String(); a != b {
			t.Fatalf("free %v, loaded %v", a, b)
		}
		for vm := range maps.Clone(model) {
			s.deleteAndAck(vm)
		}
		if got := s.addresses.String(); got != empty {
			t.Fatalf("leaked: %v", got)
		}
	})
}

func reloadState(t *rapid.T, s *State) *State {
	snapshot := s.Encode()
	slices.Reverse(snapshot.Records) // Load accepts any order
	loaded, err := Load(func(yield func(k, v []byte) bool) {
		for _, r := range snapshot.Records {
			if !yield(r.Key, r.Value) {
				return
			}
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	return loaded
}

// A gateway in the middle of the range is skipped too.
func TestGatewayIsNeverAllocated(t *testing.T) {
	s := networkScene(t, "10.9.0.0/24")
	s.request(&logv1.CreateNetworkOp{Name: "mid", Spec: &logv1.NetworkSpec{Cidr: "10.1.0.0/29", Gateway: "10.1.0.3"}})
	for i, want := range []string{"10.1.0.1", "10.1.0.2", "10.1.0.4", "10.1.0.5", "10.1.0.6"} {
		vm := fmt.Sprint("v", i)
		if err := s.request(createCmd(vm, imageSpec(networkInterface("mid")))).GetError(); err != nil || s.addressOf(vm, 0) != want {
			t.Errorf("%s: %v %v", want, s.addressOf(vm, 0), err)
		}
	}
	if err := s.request(createCmd("more", imageSpec(networkInterface("mid")))).GetError(); err.GetCode() != logv1.ErrorCode_ERROR_CODE_EXHAUSTED {
		t.Error(err)
	}
	if size, used := s.addresses.Use(s.Network("mid").Spec); size != 5 || used != 5 {
		t.Errorf("%d of %d", used, size)
	}
}

// addressScene returns a scene in which the VM web has the address 10.1.0.2 in the network lan.
func addressScene(t *testing.T) *scene {
	s := networkScene(t, "10.1.0.0/24")
	s.accept(createCmd("web", imageSpec(networkInterface("lan"))))
	s.wantVM("web", fields{"Attachments.0.Address": "10.1.0.2"})
	return s
}

// The guest may still run with an interface that its newest spec lacks.
func TestVMKeepsAddressUntilDeleted(t *testing.T) {
	s := addressScene(t)
	s.accept(updateCmd("web", imageSpec()))
	s.accept(createCmd("before", imageSpec(networkInterface("lan"))))
	s.wantVM("before", fields{"Attachments.0.Address": "10.1.0.3"})

	s.deleteAndAck("web")
	s.accept(createCmd("after", imageSpec(networkInterface("lan"))))
	s.wantVM("after", fields{"Attachments.0.Address": "10.1.0.2"})
}

func TestReturningInterfaceGetsItsEarlierAddressAndMAC(t *testing.T) {
	s := addressScene(t)
	mac := s.VM("web").Attachments[0].Mac
	s.accept(updateCmd("web", imageSpec()))

	s.accept(updateCmd("web", imageSpec(networkInterface("lan"), networkInterface("lan"))))
	s.wantVM("web", fields{"Attachments.0.Address": "10.1.0.2", "Attachments.0.Mac": mac, "Attachments.1.Address": "10.1.0.3"})
}

func TestVMKeepsAddressAcrossStopAndStart(t *testing.T) {
	s := addressScene(t)
	s.accept(&logv1.PowerOp{Name: "web"})
	s.wantVM("web", fields{"Attachments.0.Address": "10.1.0.2"})

	s.accept(startOp("web"))
	s.wantVM("web", fields{"Attachments.0.Address": "10.1.0.2"})
}

func TestHostGetsEachAddressWithItsPrefixAndGateway(t *testing.T) {
	s := addressScene(t)
	s.accept(updateCmd("web", imageSpec(networkInterface("lan"), fixedInterface("10.1.0.2", ""))))

	assignment := s.wantAssigned("web")
	wantThat(t, "the number of interfaces", len(assignment.Interfaces), 2)
	wantFields(t, assignment, fields{"Interfaces.0.Address": "10.1.0.3/24", "Interfaces.1.Address": "10.1.0.2/24", "Interfaces.1.Gateway": "10.1.0.1"})
}

func TestNetworkInUseCountsEachInterfaceOfAVM(t *testing.T) {
	s := addressScene(t)
	s.accept(createCmd("db", imageSpec(networkInterface("lan"), networkInterface("lan"))))
	s.refuseWith(&logv1.DeleteNetworkOp{Name: "lan"}, "3 interfaces")
}

func TestAttachmentsPerVMAreLimited(t *testing.T) {
	s := networkScene(t, "10.1.0.0/24")
	s.request(createCmd("a", imageSpec()))
	for i := range 100 {
		w := networkInterface("lan")
		w.Address = fmt.Sprintf("10.1.0.%d", i+10)
		err := s.request(&logv1.UpdateVMOp{Name: "a", Spec: imageSpec(w)}).GetError()
		isAtLimit := err != nil && strings.Contains(err.Message, "the limit is 32")
		if (i < network.MaxAttachments && err != nil) || (i >= network.MaxAttachments && !isAtLimit) {
			t.Fatal(i, err)
		}
	}
}

func TestMACsAreUniqueInCluster(t *testing.T) {
	s := networkScene(t, "10.1.0.0/24")
	w := defaultInterface()
	w.Mac = "02:00:00:00:00:0A"
	if err := s.request(createCmd("a", imageSpec(w))).GetError(); err != nil || s.VM("a").Attachments[0].Mac != "02:00:00:00:00:0a" {
		t.Fatal(err, s.VM("a").Attachments)
	}
	if err := s.request(createCmd("b", imageSpec(w))).GetError(); err == nil || !strings.Contains(err.Message, "used by the VM a") {
		t.Error(err)
	}
}

// portsScene returns the host ant, which forwards its TCP ports 8080 and 8081 to the VM web.
func portsScene(t *testing.T) *scene {
	s := newScene(t, "ant")
	s.runVM("web", forwardingSpec(8080, 8081))
	return s
}

func TestHostPortIsForwardedToOneVM(t *testing.T) {
	s := portsScene(t)
	s.addVM("rival", forwardingSpec(8081))
	s.wantHost("rival", "")
	s.wantReasons("rival", 0, "already forwards its port 8081/tcp to the VM web")
}

func TestUDPPortDoesNotConflictWithTheTCPPort(t *testing.T) {
	s := portsScene(t)
	udp := forwardingSpec(8080)
	udp.GetFlake().Config.Ports[0].Protocol = blixardv1.Protocol_PROTOCOL_UDP

	s.addVM("dns", udp)
	s.wantHost("dns", "ant")
}

func TestOwnPortsAreNoObstacleForAVM(t *testing.T) {
	s := portsScene(t)
	s.wantHost("web", "ant")
	s.wantReasons("web", 0)
}

func TestUpdateCannotTakeThePortOfAnotherVM(t *testing.T) {
	s := portsScene(t)
	s.addVM("rival", forwardingSpec(9000))
	s.refuseWith(updateCmd("rival", forwardingSpec(8081)), "already forwards its port 8081/tcp to the VM web")
}

func TestUpdateReleasesAPortOnlyOnceTheNewSpecRuns(t *testing.T) {
	s := portsScene(t)
	s.addVM("waiting", forwardingSpec(8081))

	s.accept(updateCmd("web", forwardingSpec(8080)))
	s.wantHost("waiting", "")

	s.observe("web")
	s.wantHost("waiting", "ant")
}

func TestDeletedVMReleasesItsPorts(t *testing.T) {
	s := portsScene(t)
	s.deleteAndAck("web")
	wantThat(t, "the number of owned ports", s.idx.PortOwners.Len(), 0)
}

// Nodes on one machine share their ports.
func TestPortsOfOneMachineArePlacedOnce(t *testing.T) {
	s := networkScene(t, "10.1.0.0/24")
	second := func(space string) {
		n := s.NodeByName("n2")
		f := clone(s.Node(1).Host.Facts)
		f.PortSpace = space
		s.apply(&logv1.HostBootOp{NodeId: n.Id, BootId: "b", Epoch: n.Host.Epoch, Facts: f})
		s.reportFrom(n.Name, &logv1.HostReportOp{Facts: f})
	}
	f := clone(s.Node(1).Host.Facts)
	f.PortSpace = "here"
	s.reportFrom("n1", &logv1.HostReportOp{Facts: f})
	s.request(&logv1.AddNodeOp{Name: "n2", Address: "n2:1", Host: true, MaxClusterVersion: MaxClusterVersion})
	s.request(createCmd("a", flakeWithPorts(1, 64, 0, 8080)))
	second("here")
	s.request(createCmd("b", flakeWithPorts(1, 64, 0, 8080)))
	const why = "no host can run it: n1 already forwards its port 8080/tcp to the VM a; n2 has the same address as n1, which forwards port 8080/tcp to the VM a"
	if st := s.VM("b").Status; s.VM("b").Placement != nil || vocab.ReasonOf(st) != vocab.NoHostCan || text.Sentence(st.Message) != why {
		t.Fatal(s.VM("b").Placement, st)
	}
	s.request(createCmd("other", flakeWithPorts(1, 64, 0, 8081)))
	if s.VM("other").GetPlacement() == nil {
		t.Error("another port is taken, too")
	}
	// A VM that is being deleted will release its port, so waiting helps.
	s.request(&logv1.DeleteVMOp{Name: "a"})
	s.request(createCmd("c", flakeWithPorts(1, 64, 0, 8080)))
	if st := s.VM("c").Status; s.VM("c").Placement != nil || st.Reason != "NoHostFits" {
		t.Error(st)
	}
	second("there")
	if s.VM("b").GetPlacement().GetNode() != "n2" {
		t.Error("it does not go where the port is another one:", s.VM("b").Status)
	}
}

// A live migration needs the VM's ports on both nodes at once, so they must not share a port space.
func TestNoLiveMoveWithinTheSamePorts(t *testing.T) {
	s := networkScene(t, "10.1.0.0/24")
	s.request(&logv1.AddNodeOp{Name: "n2", Address: "n2:1", Host: true, MaxClusterVersion: MaxClusterVersion})
	s.bootHost("n2")
	space := func(name, space string) {
		n := s.NodeByName(name)
		f := clone(s.Node(1).Host.Facts)
		f.PortSpace = space
		s.reportFrom(n.Name, &logv1.HostReportOp{Facts: f})
	}
	space("n1", "here")
	space("n2", "here")
	s.request(createCmd("a", flakeWithPorts(1, 64, 0, 8080)))
	s.request(createCmd("b", flakeWithPorts(1, 64, 0)))
	for _, name := range []string{"a", "b"} {
		o := observationOf(s.VM(name), logv1.Phase_PHASE_RUNNING)
		o.SpecGeneration = 1
		o.BuiltGeneration = 1
		o.Runner = &logv1.Runner{StorePath: "/nix/store/" + name, Hypervisor: kindQEMU}
		s.sendReport(s.VM(name).Placement.Node, o)
	}
	from := s.VM("a").Placement.Node
	to := "n2"
	if from == to {
		to = "n1"
	}
	want := " has the same address as " + from + ", which forwards port 8080/tcp to the VM until it has left"
	for _, name := range []string{"", to} {
		if r := s.request(&logv1.MigrateVMOp{Name: "a", To: name}); !strings.Contains(r.GetError().GetMessage(), want) {
			t.Errorf("to %q: %v", name, r)
		}
	}
	if r := s.request(&logv1.MigrateVMOp{Name: "b"}); r.Error != nil {
		t.Error("one without a port stays:", r.Error)
	}
	space(to, "there")
	if r := s.request(&logv1.MigrateVMOp{Name: "a"}); r.Error != nil {
		t.Error("to other ports:", r.Error)
	}
}

func TestNetworkRequiresHostWithBridges(t *testing.T) {
	s := networkScene(t, "10.1.0.0/24")
	f := defaultFacts()
	f.Capacity = &logv1.Resources{Vcpus: 8, MemoryMib: 4096, DiskMib: 1000}
	f.Hypervisors = []*logv1.HypervisorFact{{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU}}
	s.reportFrom("n1", &logv1.HostReportOp{Facts: f})
	s.request(&logv1.CreateNetworkOp{Name: "wan", Spec: &logv1.NetworkSpec{Bridge: "br0"}})
	s.request(createCmd("a", imageSpec(networkInterface("wan"))))
	if x, _ := s.Explain("a", 0); len(x.Verdicts[0].Reasons) != 1 || !strings.Contains(x.Verdicts[0].Reasons[0], "can't attach VMs to bridges") {
		t.Error(x.Verdicts[0].Reasons)
	}
	s.request(createCmd("b", imageSpec()))
	if s.VM("b").Placement == nil {
		t.Error("a VM without interfaces needs no bridge")
	}
}

func TestInvalidNetworksAreRefused(t *testing.T) {
	for _, c := range []struct {
		name       string
		spec       *logv1.NetworkSpec
		wantReason string
	}{
		{"a range is written with its first address", &logv1.NetworkSpec{Cidr: "10.1.0.1/24"}, "RangeStart"},
		{"a range is IPv4", &logv1.NetworkSpec{Cidr: "fd00::/64"}, "RangeInvalid"},
		{"a range has more than two addresses", &logv1.NetworkSpec{Cidr: "10.0.0.0/31"}, "PrefixOutOfRange"},
		{"the loopback range is reserved", &logv1.NetworkSpec{Cidr: "127.0.0.0/8"}, "RangeReserved"},
		{"the gateway is not the broadcast address", &logv1.NetworkSpec{Cidr: "10.1.0.0/24", Gateway: "10.1.0.255"}, "GatewayOutside"},
		{"the name of a bridge has no slash", &logv1.NetworkSpec{Cidr: "10.1.0.0/24", Bridge: "a/b"}, "BridgeNameInvalid"},
		{"a DNS server is an address", &logv1.NetworkSpec{Cidr: "10.1.0.0/24", Bridge: "br0", Dns: []string{"x"}}, "AddressInvalid"},
	} {
		t.Run(c.name, func(t *testing.T) {
			wantErrorReason(t, vmspec.ValidateNetwork("lan", c.spec), c.wantReason)
		})
	}
}

func TestInvalidInterfacesAreRefused(t *testing.T) {
	for _, c := range []struct {
		name       string
		spec       *blixardv1.VMSpec
		wantReason string
	}{
		{"a port is forwarded once", imageSpec(defaultInterface(80, 80)), "PortForwardedTwice"},
		{"a port is at least 1", imageSpec(defaultInterface(0)), "OutOfRange"},
		{"a MAC is not multicast", imageSpec(&blixardv1.Interface{Mac: "01:00:00:00:00:01"}), "MACInvalid"},
		{"a VM has at most 8 interfaces", imageSpec(slices.Repeat([]*blixardv1.Interface{defaultInterface()}, 9)...), "TooMany"},
	} {
		t.Run(c.name, func(t *testing.T) {
			wantErrorReason(t, vmspec.ValidateVM("web", c.spec), c.wantReason)
		})
	}
}

func TestNewVMNeedsAnExistingNetwork(t *testing.T) {
	s := equippedScene(t)
	s.refuseWith(createCmd("web", imageSpec(networkInterface("wan"))), "no network named")
}

// Overlap with another network or with a host's own subnet would make the host's routes ambiguous.
func TestOverlappingNetworksAreRefused(t *testing.T) {
	s := networkScene(t, "10.1.0.0/24")
	report := &logv1.HostNetwork{Routes: []string{"192.168.7.0/24"}}
	n := s.Node(FirstID)
	s.reportFrom(n.Name, &logv1.HostReportOp{Network: report})
	for i, c := range []struct {
		cidr, bridge, why string
	}{
		{"10.1.0.128/25", "", "overlaps the network lan (10.1.0.0/24"},
		{"10.0.0.0/12", "br9", "overlaps the network lan (10.1.0.0/24"},
		{"192.168.7.0/24", "", "overlaps 192.168.7.0/24, to which the node n1 has a route"},
		{"192.168.0.0/16", "", "overlaps 192.168.7.0/24"},
		{"192.168.7.64/26", "br0", ""}, // the operator's bridge may be attached to that subnet
		{"10.2.0.0/24", "", ""},
	} {
		e := s.request(&logv1.CreateNetworkOp{Name: fmt.Sprint("other", i), Spec: &logv1.NetworkSpec{Cidr: c.cidr, Bridge: c.bridge}}).GetError()
		isUnexplained := e != nil && (!strings.Contains(e.Message, c.why) || e.Advice == "")
		if (e == nil) != (c.why == "") || isUnexplained {
			t.Errorf("%s on %q: %v", c.cidr, c.bridge, e)
		}
	}
}

func networkOp(name, cidr string) *logv1.CreateNetworkOp {
	return &logv1.CreateNetworkOp{Name: name, Spec: &logv1.NetworkSpec{Cidr: cidr}}
}

func (s *scene) addNetwork(name, cidr string) *logv1.ClusterNetwork {
	s.t.Helper()
	return s.accept(networkOp(name, cidr)).GetNetwork()
}

func TestNetworkIsDeletedOnceItIsUnused(t *testing.T) {
	s := equippedScene(t)
	remove := &logv1.DeleteNetworkOp{Name: "lan"}
	s.refuse(remove, codeNotFound, text.NetworkNotFound, "lan")
	n := s.addNetwork("lan", "10.129.2.0/24")
	wantProto(t, n, &logv1.ClusterNetwork{
		Name: "lan", Uid: s.newUID(), CreateTime: s.wallTime(), Revision: s.index, ChangeRevision: s.index,
		Spec: &logv1.NetworkSpec{Cidr: "10.129.2.0/24", Gateway: "10.129.2.1", Cidr6: n.Spec.Cidr6},
	})
	s.wantEvents(event{"NetworkCreated", "", "", text.NetworkCreated.With("lan", "10.129.2.0/24")})
	s.refuse(networkOp("lan", "10.9.0.0/24"), codeExists, text.NetworkExists, "lan")
	s.refuseInvalid(networkOp("-", "10.9.0.0/24"), "name")
	s.request(createCmd("web", imageSpec(networkInterface("lan"))))
	s.request(createCmd("db", imageSpec(fixedInterface("10.129.2.9", ""))))
	s.refuse(remove, codePrecondition, text.NetworkInUse, 2, "lan", "db")
	s.deleteAndAck("web")
	s.refuse(remove, codePrecondition, text.NetworkInUse, 1, "lan", "db")
	s.deleteAndAck("db")
	wantProto(t, s.accept(remove).GetNetwork(), n)
	s.wantRemoved(logv1.Kind_KIND_NETWORK, "lan", n.Uid)
	s.wantEvents(event{"NetworkDeleted", "", "", text.NetworkDeleted.With("lan")})
}

func TestOverlapNamesTheFirstNetworkOrHost(t *testing.T) {
	s := equippedScene(t)
	s.addNetwork("dmz", "10.9.0.0/24")
	s.addNetwork("lan", "10.1.2.0/24")
	s.addNetwork("wan", "10.1.3.0/24")
	for _, host := range []uint64{s.id("ant"), s.id("bee")} {
		s.reportNetwork(s.nameOf(host), &logv1.HostNetwork{Routes: []string{"10.1.4.0/24", "192.168.0.0/24"}})
	}
	s.refuse(networkOp("new", "10.1.0.0/16"), codePrecondition, text.NetworkOverlaps, "10.1.0.0/16", "lan", "10.1.2.0/24")
	op := networkOp("new", "10.1.4.0/25")
	s.refuse(op, codePrecondition, text.HostRangeOverlaps, "10.1.4.0/25", "10.1.4.0/24", "ant")
	op.Spec.Bridge = "br0"
	wantEqual(t, s.accept(op).GetNetwork().Spec.Bridge, "br0")
}
