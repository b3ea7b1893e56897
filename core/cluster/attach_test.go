package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// fixedInterface returns an interface on the network lan. The addresses may be empty.
func fixedInterface(address, mac string) *blixardv1.Interface {
	i := networkInterface("lan")
	i.Address = address
	i.Mac = mac
	return i
}

func TestAssignmentConfiguresEachInterface(t *testing.T) {
	s := equippedScene(t)
	dns := []string{"9.9.9.9"}
	s.request(&logv1.CreateNetworkOp{Name: "lan", Spec: &logv1.NetworkSpec{Cidr: "10.1.2.0/25", Gateway: "10.1.2.7", Bridge: "br0", Dns: dns}})
	vm := s.accept(createCmd("web", imageSpec(defaultInterface(), fixedInterface("", "02:00:00:00:00:AB")))).GetVm()
	wantList(t, s.wantAssigned("web").Interfaces, &logv1.InterfaceConfig{
		Mac: vm.Attachments[0].Mac, Network: "default", Address: "10.210.0.2/16", Address6: vm.Attachments[0].Address6 + "/64",
		Gateway: "10.210.0.1", Dns: []string{"10.210.0.1"},
	}, &logv1.InterfaceConfig{
		Mac: "02:00:00:00:00:ab", Network: "lan", Bridge: "br0", BridgeAddress: "10.1.2.7/25", Address: "10.1.2.1/25", Gateway: "10.1.2.7", Dns: dns,
	})
}

func TestUpdateReusesMatchingAttachment(t *testing.T) {
	const (
		address = "10.1.2.2"
		mac     = "02:00:00:00:00:ab"
	)
	for _, c := range []struct {
		name     string
		from, to *blixardv1.Interface
		reused   bool
	}{
		{"nothing changes", fixedInterface("", ""), fixedInterface("", ""), true},
		{"the assigned address becomes fixed", fixedInterface("", ""), fixedInterface(address, ""), true},
		{"the assigned MAC becomes fixed", fixedInterface("", ""), fixedInterface("", "same"), true},
		{"the assigned MAC joins a fixed address", fixedInterface(address, ""), fixedInterface(address, "same"), true},
		{"the assigned address joins a fixed MAC", fixedInterface("", mac), fixedInterface(address, "same"), true},
		{"another address", fixedInterface("", ""), fixedInterface("10.1.2.9", ""), false},
		{"another MAC", fixedInterface("", ""), fixedInterface("", mac), false},
		{"the fixed address is removed", fixedInterface(address, ""), fixedInterface("", ""), false},
		{"the fixed MAC is removed", fixedInterface("", mac), fixedInterface("", ""), false},
		{"another network", defaultInterface(), fixedInterface("", ""), false},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := equippedScene(t)
			s.addNetwork("lan", "10.1.2.0/24")
			old := s.request(createCmd("web", imageSpec(c.from))).GetVm().Attachments[0]
			if c.to.Mac == "same" {
				c.to.Mac = strings.ToUpper(old.Mac)
			}

			list := s.accept(updateCmd("web", onHost("ant", imageSpec(c.to)))).GetVm().Attachments
			wantFields(t, list[0], fields{"Network": "lan", "FixedAddress": c.to.Address != "", "FixedMac": c.to.Mac != ""})
			wantRule(t, "the address stays", list[0].Address == old.Address, c.reused)
			wantRule(t, "the MAC stays", list[0].Mac == old.Mac, c.reused)
			wantRule(t, "the VM has only one attachment", len(list) == 1, c.reused)
			if !c.reused {
				wantList(t, list[1:], old)
			}
		})
	}
}

func TestFixedInterfacesChooseTheirAttachmentsFirst(t *testing.T) {
	s := equippedScene(t)
	s.addNetwork("lan", "10.1.2.0/24")
	lan := networkInterface("lan")
	old := s.request(createCmd("web", imageSpec(lan, lan, lan))).GetVm().Attachments
	vm := s.accept(updateCmd("web", imageSpec(lan, fixedInterface(old[0].Address, ""), fixedInterface("", old[1].Mac)))).GetVm()
	wantFields(t, vm, fields{"Attachments.0.Mac": old[2].Mac, "Attachments.1.Mac": old[0].Mac, "Attachments.2.Mac": old[1].Mac})
}

func TestUnavailableAddressIsRefusedWithItsOwner(t *testing.T) {
	s := equippedScene(t)
	const (
		ownMAC   = "02:00:00:00:00:08"
		otherMAC = "02:00:00:00:00:09"
	)
	s.addNetwork("lan", "10.1.2.0/24")
	s.request(createCmd("web", imageSpec(fixedInterface("10.1.2.8", ownMAC))))
	s.request(createCmd("db", imageSpec(fixedInterface("10.1.2.9", otherMAC))))
	refuse := func(i *blixardv1.Interface, code logv1.ErrorCode, field string, reason *text.Template, args ...any) {
		t.Helper()
		s.refuseField(updateCmd("web", imageSpec(fixedInterface("", "02:00:00:00:00:07"), i)), code, "spec.interfaces[1]."+field, reason, args...)
	}
	own := text.OwnInterface.With()
	other := text.TheVM.With("db")
	refuse(networkInterface("wan"), codePrecondition, "network", text.SpecNetworkNotFound, "wan")
	refuse(fixedInterface("10.1.2.1", ""), codeInvalid, "address", text.AddressIsGateway, "10.1.2.1", "lan")
	refuse(fixedInterface("10.1.3.1", ""), codeInvalid, "address", text.AddressOutside, "10.1.3.1", "lan", "10.1.2.0/24")
	refuse(fixedInterface("10.1.2.9", ""), codePrecondition, "address", text.AddressInUse, "10.1.2.9", other)
	refuse(fixedInterface("10.1.2.8", ""), codePrecondition, "address", text.AddressInUse, "10.1.2.8", own)
	refuse(fixedInterface("", otherMAC), codePrecondition, "mac", text.AddressInUse, otherMAC, other)
	refuse(fixedInterface("", ownMAC), codePrecondition, "mac", text.AddressInUse, ownMAC, own)
}

func TestInterfaceWithFixedMACLeavesFixedAddressFree(t *testing.T) {
	s := equippedScene(t)
	s.addNetwork("lan", "10.1.2.0/24")
	s.accept(createCmd("web", imageSpec(fixedInterface("", "02:00:00:00:00:07"), fixedInterface("10.1.2.2", ""))))
	wantEqual(t, s.addressOf("web", 0), "10.1.2.3")
}

func TestDerivedMACAvoidsFixedOnes(t *testing.T) {
	s := equippedScene(t)
	s.addNetwork("lan", "10.1.2.0/24")
	s.request(createCmd("web", imageSpec()))
	derive := func(others ...*blixardv1.Interface) string {
		spec := imageSpec(append([]*blixardv1.Interface{defaultInterface()}, others...)...)
		return s.accept(&logv1.UpdateVMOp{Name: "web", Spec: spec, ValidateOnly: true}).GetVm().Attachments[0].Mac
	}
	mac := derive()
	wantEqual(t, derive(fixedInterface("", mac)) == mac, false)
	s.refuseField(updateCmd("web", imageSpec(fixedInterface("10.1.2.8", ""), fixedInterface("10.1.2.9", mac))), // the first has chosen already
		codePrecondition, "spec.interfaces[1].mac", text.AddressInUse, mac, text.OwnInterface.With())
	s.request(createCmd("db", imageSpec(fixedInterface("", mac))))
	wantEqual(t, derive() == mac, false)
	s.deleteAndAck("db")
	wantEqual(t, derive(), mac)
}

func TestLastAttachmentIsAccepted(t *testing.T) {
	s := equippedScene(t)
	s.addNetwork("lan", "10.1.2.0/24")
	s.request(createCmd("web", imageSpec()))
	for i := range network.MaxAttachments {
		s.accept(updateCmd("web", imageSpec(fixedInterface(fmt.Sprint("10.1.2.", 10+i), ""))))
	}
	s.refuse(updateCmd("web", imageSpec(defaultInterface())), codePrecondition, text.TooManyAddresses, "web", network.MaxAttachments+1, network.MaxAttachments)
}

func TestHostPortsAreSortedAndUnique(t *testing.T) {
	const (
		tcp = blixardv1.Protocol_PROTOCOL_TCP
		udp = blixardv1.Protocol_PROTOCOL_UDP
	)
	want := []*logv1.HostPort{{Port: 53, Protocol: tcp}, {Port: 90, Protocol: tcp}, {Port: 53, Protocol: udp}}
	ports := []*blixardv1.PortForward{{HostPort: 90, GuestPort: 9}, {HostPort: 53, Protocol: udp}, {HostPort: 53}}
	wantList(t, record.HostPorts(flakeSpec(&blixardv1.MicrovmConfig{Ports: slices.Repeat(ports, 2)})), want...)
	wantList(t, record.UnionPorts(want[1:], want[:2]), want...)
}

func TestHostsSharePortsWithinTheirPortSpace(t *testing.T) {
	s := equippedScene(t)
	cat := s.addHost("cat", fields{"PortSpace": "m"})
	for _, step := range []struct {
		host  uint64
		space string
		want  []uint64
	}{{s.id("ant"), "m", []uint64{cat, s.id("ant")}}, {s.id("bee"), "m", []uint64{cat, s.id("ant"), s.id("bee")}}, {s.id("ant"), "m2", []uint64{cat, s.id("bee")}}, {s.id("bee"), "", []uint64{cat}}, {cat, "", []uint64{cat}}} {
		s.changeFacts(s.nameOf(step.host), fields{"PortSpace": step.space})
		wantValues(t, s.nodesSharingPorts(cat), step.want...)
	}
}

func TestNewAddressesFillTheLowestGaps(t *testing.T) {
	s := equippedScene(t)
	s.addNetwork("lan", "10.1.2.0/29")
	s.request(createCmd("db", imageSpec(fixedInterface("10.1.2.3", ""))))
	lan := networkInterface("lan")
	s.refuse(createCmd("web", imageSpec(lan, lan, lan, lan, lan)), codeExhausted, text.NetworkFull, "lan", 5)
	s.accept(createCmd("web", imageSpec(lan, lan, lan, fixedInterface("10.1.2.4", ""))))
	for i, want := range []string{"10.1.2.2", "10.1.2.5", "10.1.2.6", "10.1.2.4"} {
		wantEqual(t, s.addressOf("web", i), want)
	}
}
