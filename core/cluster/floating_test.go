package cluster

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const anAddress = "192.0.2.50"

// lanScene returns the hosts ant, bee and cat in 192.0.2.0/24, and far in another subnet.
func lanScene(t *testing.T) *scene {
	s := newScene(t, "far", "ant", "bee", "cat")
	for _, host := range []string{"ant", "bee", "cat"} {
		s.reportFloating(host)
	}
	return s
}

func (s *scene) reportFloating(host string, reports ...*logv1.FloatingReport) {
	r := rootNetwork(host)
	r.Addresses = []string{fmt.Sprintf("192.0.2.%d/24", host[0]), fmt.Sprintf("2001:db8::%d/64", host[0])}
	r.Floating = reports
	s.reportNetwork(host, r)
}

// addVerified adds an address, and reports that no machine has answered its probes.
func (s *scene) addVerified(address string) {
	f := s.accept(&logv1.AddFloatingAddressOp{Address: address}).GetFloatingAddress()
	s.reportFloating(s.Node(f.NodeId).Name, &logv1.FloatingReport{Uid: f.Uid})
}

func (s *scene) wantHolder(address, host string) {
	s.t.Helper()
	wantEqual(s.t, s.Node(s.FloatingAddress(address).GetNodeId()).GetName(), host)
}

func TestAddFloatingAddressRefusals(t *testing.T) {
	s := lanScene(t)
	add := func(address string) *logv1.AddFloatingAddressOp { return &logv1.AddFloatingAddressOp{Address: address} }
	const unmet = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	for _, address := range []string{"", "web", "192.0.2.50/24", "127.0.0.2", "224.0.0.1", "fe80::1", "2001:DB8::1", "::ffff:192.0.2.50"} {
		s.refuseField(add(address), codeInvalid, "address", text.FloatingInvalid, address)
	}
	s.refuse(add("198.51.100.1"), unmet, text.FloatingNoHost, "198.51.100.1")
	s.refuse(add("192.0.2.98"), unmet, text.FloatingOfNode, "192.0.2.98", "bee")
	s.refuse(add("192.0.2.0"), unmet, text.FloatingReserved, "192.0.2.0", "192.0.2.0/24")
	s.refuse(add("192.0.2.255"), unmet, text.FloatingReserved, "192.0.2.255", "192.0.2.0/24")
	s.accept(add(anAddress))
	s.refuse(add(anAddress), logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.FloatingExists, anAddress)
	for i := 1; i < record.CurrentLimits().FloatingAddresses; i++ {
		s.accept(add(fmt.Sprintf("2001:db8::1:%d", i)))
	}
	s.refuse(add("192.0.2.51"), logv1.ErrorCode_ERROR_CODE_EXHAUSTED, text.FloatingLimit, record.CurrentLimits().FloatingAddresses)
}

func TestAddressThatAnswersIsNotTaken(t *testing.T) {
	s := lanScene(t)
	uid := s.accept(&logv1.AddFloatingAddressOp{Address: anAddress}).GetFloatingAddress().Uid
	s.reportFloating("bee", &logv1.FloatingReport{Uid: uid}) // only the chosen host counts
	s.reportFloating("ant", &logv1.FloatingReport{Uid: uid, UsedBy: "02:00:00:00:00:01"})
	s.suspect("bee", true)
	wantFields(t, s.FloatingAddress(anAddress), fields{"UsedBy": "02:00:00:00:00:01", "NodeId": 0, "Verified": false})
	s.addVerified(anAddress)
	wantFields(t, s.FloatingAddress(anAddress), fields{"UsedBy": "", "Verified": true})
}

func TestFloatingAddressMovesToBetterHost(t *testing.T) {
	s := lanScene(t)
	s.addVerified(anAddress)
	s.wantHolder(anAddress, "ant")
	s.accept(&logv1.CordonOp{Name: "ant", Cordoned: true})
	s.wantHolder(anAddress, "ant")
	s.accept(&logv1.DrainOp{Name: "ant"})
	s.wantHolder(anAddress, "bee")
	s.suspect("bee", true)
	s.wantHolder(anAddress, "cat")
	s.suspect("cat", true)
	s.wantHolder(anAddress, "ant") // a drained host is better than none
	s.suspect("ant", true)
	s.wantHolder(anAddress, "ant")
	s.accept(&logv1.RemoveNodeOp{Name: "ant", Lost: true})
	s.wantHolder(anAddress, "")
	s.suspect("cat", false)
	s.suspect("bee", false)
	s.wantHolder(anAddress, "cat")
	s.accept(&logv1.RemoveNodeOp{Name: "cat"})
	s.wantHolder(anAddress, "bee")
}

func TestFloatingAddressesAreSpread(t *testing.T) {
	s := lanScene(t)
	for i, host := range []string{"ant", "bee", "cat", "ant"} {
		s.addVerified(fmt.Sprint("192.0.2.5", i))
		s.wantHolder(fmt.Sprint("192.0.2.5", i), host)
	}
}

func TestFloatingAddressStaysUntilRestoreIsConfirmed(t *testing.T) {
	s := lanScene(t)
	s.addVerified(anAddress)
	s.apply(&logv1.RestoreOp{Node: &logv1.AddNodeOp{Name: "dog", Address: "dog:1", Server: true, Host: true, MaxClusterVersion: MaxClusterVersion}})
	s.apply(&logv1.HostBootOp{NodeId: s.id("dog"), BootId: "first", Facts: s.NodeByName("ant").Host.Facts})
	s.reportFloating("dog")
	s.wantHolder(anAddress, "ant")
	s.confirmOld()
	s.wantHolder(anAddress, "dog")
}

func TestFloatingAddressIsReserved(t *testing.T) {
	s := lanScene(t)
	s.addVerified(anAddress)
	const unmet = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	s.refuse(&logv1.AddNodeOp{Name: "dog", Address: anAddress + ":7946", Host: true, MaxClusterVersion: MaxClusterVersion}, unmet, text.FloatingAdvertised, anAddress)
	s.refuse(&logv1.AddNodeOp{Name: "dog", Address: "dog:7946", Routes: []string{anAddress + "/32"}, Host: true, MaxClusterVersion: MaxClusterVersion}, unmet, text.FloatingOfMachine, anAddress)

	onNetwork := func(name string, ports ...*blixardv1.PortForward) *blixardv1.VMSpec {
		return statelessSpec(fields{"Interfaces": []*blixardv1.Interface{{Kind: blixardv1.OnNetwork(name), Ports: ports}}})
	}
	s.accept(&logv1.CreateNetworkOp{Name: "lan", Spec: &logv1.NetworkSpec{Cidr: "192.0.2.48/29", Bridge: "br0"}})
	wantEqual(t, s.addVM("db", onNetwork("lan")).Attachments[0].Address, "192.0.2.51")
	s.refuse(&logv1.AddFloatingAddressOp{Address: "192.0.2.51"}, unmet, text.FloatingInNetwork, "192.0.2.51")

	s.addVM("web", onNetwork("default", &blixardv1.PortForward{Address: anAddress, HostPort: 8080, GuestPort: 80}))
	s.refuse(&logv1.DeleteFloatingAddressOp{Address: anAddress}, unmet, text.FloatingHasPorts, anAddress, "web")
	s.accept(&logv1.DeleteVMOp{Name: "web"})
	s.accept(&logv1.DeleteFloatingAddressOp{Address: anAddress})
	wantEqual(t, s.addVM("db2", onNetwork("lan")).Attachments[0].Address, anAddress)
}

// Seed 823921: the only responding host had the address as its own.
func TestAddressThatAHostOwnsIsGivenUp(t *testing.T) {
	s := lanScene(t)
	s.addVerified(anAddress)
	r := rootNetwork("cat")
	r.Addresses = []string{anAddress + "/24"}
	s.reportNetwork("cat", r)
	s.suspect("bee", true)
	s.suspect("ant", true)
	wantFields(t, s.FloatingAddress(anAddress), fields{"UsedBy": "cat", "NodeId": 0})
}

// Seed 5040168: a host reported the address as its own after it was added, and did not answer the probe.
func TestAddressThatAHostReportsDuringTheProbeIsNotTaken(t *testing.T) {
	s := lanScene(t)
	uid := s.accept(&logv1.AddFloatingAddressOp{Address: anAddress}).GetFloatingAddress().Uid
	s.reportAddresses("cat", anAddress+"/24")
	s.reportFloating("ant", &logv1.FloatingReport{Uid: uid})
	wantFields(t, s.FloatingAddress(anAddress), fields{"UsedBy": "cat", "NodeId": 0, "Verified": false})
}

func TestFloatingAddressFollowsHealthyReplica(t *testing.T) {
	s := lanScene(t)
	s.addVerified(anAddress)
	addReplica := func(name, host string) {
		for _, other := range []string{"far", "ant", "bee", "cat"} {
			s.accept(&logv1.CordonOp{Name: other, Cordoned: other != host})
		}
		s.addVM(name, replicaSpec("web", tcpPort(8000)))
	}
	whyApart := func() string { return s.WhyApart(s.FloatingAddress(anAddress)) }

	s.accept(&logv1.UpdateFloatingAddressOp{Address: anAddress, Service: "web"})
	wantEqual(t, whyApart(), "no VM has the service web")
	addReplica("web-far", "far")
	addReplica("web-bee", "bee")
	addReplica("web-cat", "cat")
	wantEqual(t, whyApart(), "web has no healthy replica")
	s.observe("web-far", asServing)
	wantEqual(t, whyApart(), "no host with a healthy replica of web can hold the address and admit its ports")
	s.wantHolder(anAddress, "ant")

	s.observe("web-cat", asServing)
	s.observe("web-bee", asServing)
	s.wantHolder(anAddress, "cat")
	wantEqual(t, whyApart(), "")

	s.accept(&logv1.DeleteVMOp{Name: "web-cat"})
	s.wantHolder(anAddress, "bee")
	s.accept(&logv1.DeleteVMOp{Name: "web-bee"})
	s.wantHolder(anAddress, "bee")
}

// reportFirewall reports that a host has checked some ports. A negative port is blocked for IPv4.
func (s *scene) reportFirewall(host string, ports ...int) {
	report := proto.CloneOf(s.node(host).Host.Network)
	report.Firewall = &logv1.HostFirewall{Filters: true}
	for _, port := range ports {
		verdict := &logv1.PortVerdict{Ports: &blixardv1.PortForward{HostPort: uint32(max(port, -port))}}
		if port < 0 {
			verdict.ClosedSubnets = []string{"192.0.2.0/24"}
		}
		report.Firewall.Ports = append(report.Firewall.Ports, verdict)
	}
	s.reportNetwork(host, report)
}

func TestFloatingAddressPrefersHostThatAdmitsItsPorts(t *testing.T) {
	s := lanScene(t)
	s.addVerified(anAddress)

	s.reportFirewall("bee")
	s.reportFirewall("ant", -80)
	s.wantHolder(anAddress, "ant") // no other host has checked the new port
	s.reportFirewall("ant", 80, -443)
	s.reportFirewall("bee", -80, 443)
	s.reportFirewall("cat", 80, 443)
	s.wantHolder(anAddress, "ant") // its owner has chosen among the ports
	s.reportFirewall("ant", -80, -443)
	s.wantHolder(anAddress, "cat")

	s.accept(&logv1.DrainOp{Name: "cat"})
	s.wantHolder(anAddress, "cat")
	s.suspect("cat", true)
	s.wantHolder(anAddress, "bee")
}

func TestFirewallOfOtherFamilyMovesNoAddress(t *testing.T) {
	const address = "2001:db8::1:50"
	s := lanScene(t)
	s.addVerified(address)
	s.reportFirewall("bee", 443)
	s.reportFirewall("ant", -443)
	s.wantHolder(address, "ant")
}
