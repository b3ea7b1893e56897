package vmspec

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestNetworkNeedsUsableRange(t *testing.T) {
	f := newForm(t, "spec", func(s *logv1.NetworkSpec) *logv1.Error { return ValidateNetwork("lan", s) })
	cidr := f.subForm(".cidr", "cidr: %q")
	cidr.wantValid("", "10.0.0.0/8", "10.1.0.4/30")
	cidr.wantInvalid(text.RangeInvalid, "10.1.0.0", "fd00::/16", "10.01.0.0/24", "10.0.0.0/08", "10.0.0.0/+8")
	cidr.wantInvalid(text.RangeReserved, "127.0.0.0/24", "224.0.0.0/24", "0.0.0.0/24", "169.254.0.0/24", "169.0.0.0/8", "0.1.0.0/24", "240.0.0.0/24")
	cidr.wantInvalid(text.RangeReserved, "247.0.0.0/8", "247.210.0.0/16") // the sources of public clients
	cidr.wantError("10.0.0.0/7", text.PrefixOutOfRange, 7)
	cidr.wantError("10.0.0.0/31", text.PrefixOutOfRange, 31)
	cidr.wantError("10.1.0.5/24", text.RangeStart, "10.1.0.5", "10.1.0.0/24")

	f = f.subForm("", `cidr: "10.1.0.0/24" %s`)
	gateway := f.subForm(".gateway", "gateway: %q")
	gateway.wantValid("10.1.0.1", "10.1.0.254")
	gateway.wantInvalid(text.AddressInvalid, "router", "::1", "::ffff:10.1.0.1", "10.1.0.01")
	for _, a := range []string{"10.1.0.0", "10.1.0.255"} {
		gateway.wantError(a, text.GatewayOutside, a, "10.1.0.0/24")
	}
	bridge := f.subForm(".bridge", "bridge: %q")
	bridge.wantSyntax(text.BridgeNameInvalid, `([\w.][\w.-]*)?`, 15, "br0")
	bridge.wantInvalid(text.BridgeNameInvalid, ".", "..")
	f.atField(".dns").wantError(`dns: "10.0.0.1"`, text.BridgeNetworkOnly)
	f.atField(".cidr6").wantError(`cidr6: "fd00::/64"`, text.Range6IsChosen)
	f.atField(".host_ports").wantError(`internal: true host_ports {port: 80}`, text.InternalHasNoHostPorts)
	f.atField(".host_ports").wantAtMost(64, `host_ports {port: #}`)
	f.atField(".host_ports[0].count").wantError(`host_ports {port: 65535 count: 2}`, text.OutOfRange, 2, 1, 1)

	f = f.subForm("", `bridge: "br0" %s`)
	f.atField(".internal").wantError(`internal: true`, text.RoutedNetworkOnly)
	f.atField(".host_ports").wantError(`host_ports {port: 80}`, text.RoutedNetworkOnly)
	f.atField(".dns").wantAtMost(3, `dns: "10.0.0.#"`)
	f.atField(".dns[1]").wantError(`dns: ["10.0.0.1", "ns"]`, text.AddressInvalid, "ns")
}

func TestOnlyGuestsHaveInterfaces(t *testing.T) {
	const ports = "interfaces {ports {host_port: 8080 guest_port: 80}} "
	f := vmForm(t, ".interfaces", qemu+"%s")
	f.wantValid(image+ports, nixos+ports, flake+ports)
	const (
		lan  = `interfaces {network: "lan" ports {host_port: 80 guest_port: 80}} `
		none = `interfaces {network: "none"} `
	)
	f.wantValid(nixos+lan, flake+lan+ports, image+none, flake+none)
	f.atField("[0]").wantError(image+none+lan, text.NoneIsAlone)
	f.atField("[0]").wantError(image+`interfaces {network: "none" aliases: "db"}`, text.NoneIsAlone)
	f.atField("[0].aliases[0]").wantError(image+`interfaces {network: "lan" aliases: "d b"}`, text.NameInvalid, "d b")
	f.wantError(process+ports, text.NetworksOfProcess)
	f.wantError(ports, text.NetworksNeedImage)
	f.subForm("", image+"%s").wantAtMost(8, `interfaces {network: "lan"}`)
}

func TestWhichVMsJoinTheDefaultNetwork(t *testing.T) {
	const firecracker = "hypervisor: HYPERVISOR_FIRECRACKER "
	const configured = `flake {ref: "a" config {hypervisor: HYPERVISOR_QEMU %s}}`
	for _, c := range []struct {
		spec string
		root bool
		want string
	}{
		{image, false, "default"},
		{image + `interfaces: [{network: "shop"}, {aliases: "db"}]`, false, "shop default"},
		{image + `interfaces {network: "none"}`, true, ""},
		{process, true, ""},
		{qemu + nixos, false, "default"},
		{qemu + "nixos {} interfaces {user {}}", true, ""},
		{flake, true, ""},
		{fmt.Sprintf(configured, ""), true, "default"},
		{fmt.Sprintf(configured, "has_interfaces: true"), true, ""},
		{firecracker + image, true, "default"},
		{firecracker + image, false, ""},
		{firecracker + image + "health {tcp {port: 80}}", false, "default"},
	} {
		spec := parseSpec(t, c.spec)
		for _, step := range []string{"request", "complete spec as a request"} {
			CompleteInterfaces(spec, func() bool { return c.root })
			var names []string
			for _, w := range spec.Interfaces {
				names = append(names, w.GetNetwork())
			}
			if got := strings.Join(names, " "); got != c.want {
				t.Errorf("%s, root %t, %s: got %q, want %q", c.spec, c.root, step, got, c.want)
			}
			spec = AsRequest(spec)
			c.root = true
		}
	}
}

func TestFurtherInterfacesShortenCmdline(t *testing.T) {
	const most = 1500 - 2*cmdlinePerInterface
	f := vmForm(t, ".boot.cmdline", repeatItem(3, `interfaces {network: "lan"}`)+"boot {"+kernel+"cmdline: %q}")
	f.wantValid(textOfSize(most))
	f.wantError(textOfSize(most+1), text.CmdlineWithInterfaces, most+1, 3, most)
}

func TestInterfacesHaveUniqueAddresses(t *testing.T) {
	f := vmForm(t, ".interfaces[2]", image+`interfaces: [{}, {network: "lan" address: "10.1.0.5" mac: "02:00:00:00:00:0a"}, {%s}]`)
	f.wantValid(`network: "dmz" address: "10.1.0.5"`, `network: "lan" address: "10.1.0.6"`)
	f.atField(".network").wantError(`network: "l/n"`, text.NameInvalid, "l/n")

	f = f.subForm("", `network: "lan" %s`)
	f.atField(".address").wantError(`address: "web"`, text.AddressInvalid, "web")
	f.atField(".address").wantError(`address: "10.1.0.5"`, text.InterfaceValueTaken)
	vmForm(t, ".interfaces[1].address", image+"%s").wantError(repeatItem(2, `interfaces {network: "lan" address: "10.1.0.5"}`), text.InterfaceValueTaken)
	mac := f.subForm(".mac", "mac: %q")
	mac.wantError("02:00:00:00:00:0A", text.InterfaceValueTaken)
	mac.wantSyntax(text.MACInvalid, `(?i)([0-9a-f][02468ace](:[0-9a-f]{2}){5})?`, 17, "02:11:ff:33:44:55")
	mac.wantInvalid(text.MACInvalid, "00:00:00:00:00:00", "02:00:00:00:00:+1", "02:0:000:00:00:01")
}

func TestHostPortIsForwardedOncePerProtocol(t *testing.T) {
	f := vmForm(t, ".interfaces[0].ports", image+"interfaces {%s}")
	f.wantAtMost(256, "ports {host_port: # guest_port: 80}")
	f = f.subForm("[1]", "ports {host_port: 8080 guest_port: 80} ports {%s}")
	f.subForm(".host_port", "guest_port: 81 host_port: %d").wantPositive(text.OutOfRange, 65535)
	f.subForm(".guest_port", "host_port: 81 guest_port: %d").wantPositive(text.OutOfRange, 65535)
	f = f.subForm("", "host_port: 8080 guest_port: 81 %s")
	f.wantValid(`protocol: PROTOCOL_UDP address: "127.0.0.1"`)
	f.wantError("protocol: PROTOCOL_TCP", text.PortForwardedTwice, 8080)
	f.atField(".protocol").wantError("protocol: 3", text.Unknown, 3, "PROTOCOL_TCP or PROTOCOL_UDP")
}

func TestPublishedPortsOfOneVMDoNotOverlap(t *testing.T) {
	f := vmForm(t, ".interfaces[0].ports[1]", image+`interfaces {network: "lan"
		ports {address: "10.0.0.1" host_port: 100 guest_port: 1 count: 10} ports {guest_port: 65000 %s}}`)
	f.wantValid("host_port: 110", "host_port: 90 count: 10", "host_port: 100 protocol: PROTOCOL_UDP",
		`host_port: 100 address: "10.0.0.2"`, `host_port: 100 address: "::"`)
	f.wantError("host_port: 109", text.PortForwardedTwice, 109)
	f.wantError("host_port: 90 count: 11", text.PortForwardedTwice, 100)
	f.wantError(`host_port: 100 address: "0.0.0.0"`, text.PortForwardedTwice, 100)
	f.atField(".count").wantError("host_port: 1000 count: 537", text.OutOfRange, 537, 1, 536)
	f.subForm(".address", "host_port: 1 address: %q").wantInvalid(text.PortAddressInvalid, "web", "::0001", "::ffff:10.0.0.1", "fe80::1%eth0")
}
