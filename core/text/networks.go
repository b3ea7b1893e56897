package text

// The sentences about routed networks and published ports.
var (
	AHost             = define("AHost", "a host", "")
	BridgeNetworkOnly = define("BridgeNetworkOnly",
		"only a network with a bridge can have this field",
		"remove it: hosts answer for the names of a routed network")
	DefaultNetworkKept     = define("DefaultNetworkKept", "the default network can't be deleted", "to keep a VM off it, give it another network, or none")
	DefaultNetworkTooSmall = define("DefaultNetworkTooSmall",
		"%[1]s is too small for the default network, in which each host has an address",
		"use /8 to /%[2]s")
	GatewayNeedsRange  = define("GatewayNeedsRange", "a network without a range can't have this field", "name a range, such as 10.1.0.0/24")
	HostIsCutOff       = define("HostIsCutOff", "can't reach the other VMs of the network %[1]s ('blixard node list' names the unreachable hosts)", "")
	HostNetworkUnknown = define("HostNetworkUnknown", "has not reported its networking yet", "")
	HostPortNotAllowed = define("HostPortNotAllowed",
		"the network %[1]s has no entry for %[2]s",
		"name the ports as 'blixard network get %[1]s' shows them")
	HostPortStaysOpen = define("HostPortStaysOpen",
		"%[2]s would stay open, because the network %[1]s also has the entry %[3]s",
		"run 'blixard network allow %[1]s --remove %[2]s %[3]s', and then allow the ports that you still need")
	HostPortsAllowed    = define("HostPortsAllowed", "the network %[1]s may connect to %[2]s of the hosts", "")
	HostPortsClosed     = define("HostPortsClosed", "the network %[1]s may no longer connect to %[2]s of the hosts", "")
	HostPortsUnfiltered = define("HostPortsUnfiltered",
		"ports of the hosts can't be opened to the network %[1]s, because it is internal or a bridge",
		"use a routed network; 'blixard network list' shows the kind of each")
	HostWithoutNetworking = define("HostWithoutNetworking", "can't connect VMs to networks ('blixard node get' shows why)", "")
	HostWithoutRoot       = define("HostWithoutRoot", "runs without root, which %[1]s requires on a network", "")
	ABandwidthLimit       = define("ABandwidthLimit", "a bandwidth limit", "")
	NetworkNameReserved   = define("NetworkNameReserved", "the name none stands for no network", "use another name")
	NetworkWithoutRange   = define("NetworkWithoutRange",
		"the network %[1]s has no range, so Blixard gives out no addresses in it",
		"remove the address: the guest asks the DHCP server on the bridge")
	NoFreeRange = define("NoFreeRange",
		"found no private /%[1]s that overlaps no network and no route of a host",
		"name a smaller or other range that the routes leave free: 'blixard network create NAME CIDR', or 'blixard cluster init --network-cidr CIDR'")
	NoneIsAlone        = define("NoneIsAlone", "a VM with the network none can't have ports, addresses or other interfaces", "remove them, or use a network")
	PortAddressUnknown = define("PortAddressUnknown",
		"no host has the address %[1]s, and it is not a floating address",
		"use an address that 'blixard node get' shows, or add it with 'blixard address create %[1]s'")
	PortAddressInvalid = define("PortAddressInvalid", "%[1]q is not an IP address in its shortest form", "write it like 127.0.0.1 or fd00::1")
	TooManyPorts       = define("TooManyPorts",
		"the VM would publish %[1]s ports, and the cluster %[2]s; only admins may exceed %[3]s and %[4]s",
		"publish fewer ports, or ask an admin")
	PortIsAllowed = define("PortIsAllowed",
		"the network %[2]s may connect to programs of the hosts at %[1]s",
		"use another port, or ask an admin for 'blixard network allow %[2]s %[1]s --remove'")
	PortIsPrivileged = define("PortIsPrivileged",
		"only admins may publish port %[1]s, because it is below %[2]s",
		"use a higher port, or ask an admin to do it")
	PortIsPublished = define("PortIsPublished",
		"port %[1]s is already published by the VM %[2]s",
		"use another port, or stop that VM: 'blixard stop %[2]s'")
	PortOfNode    = define("PortOfNode", "port %[1]s is Blixard's own port on the node %[2]s", "use another port")
	PortsMissing  = define("PortsMissing", "the request names no port", "name one, such as 5432 or 53/udp")
	PortsOnBridge = define("PortsOnBridge",
		"ports can't be published on the network %[1]s, because it is a bridge",
		"use the VM's own address, or publish them on the network default")
	PortsOnInternal = define("PortsOnInternal",
		"ports can't be published on the network %[1]s, because it is internal",
		"add an interface on the network default, and publish them there")
	RootDiffers   = define("RootDiffers", "and %[1]s connect guests differently, because only one of them has root", "")
	RouteOverlaps = define("RouteOverlaps",
		"%[1]s has a route to %[2]s, which overlaps the network %[3]s (%[4]s)",
		"remove that route; or delete the VMs of the network, run 'blixard network delete %[3]s' in the cluster, and create both again after the join")
	RouteOverlapsDefault = define("RouteOverlapsDefault",
		"%[1]s has a route to %[2]s, which overlaps the network default (%[3]s), whose range can't change",
		"remove that route, or the VPN or bridge that sets it; or start a new cluster on %[1]s with 'blixard cluster init --network-cidr %[4]s', and join the others to it")
	RoutedNetworkOnly = define("RoutedNetworkOnly",
		"a network with a bridge can't have this field, because Blixard does not filter bridges",
		"remove one of them")
	InternalHasNoHostPorts = define("InternalHasNoHostPorts", "an internal network reaches no port of a host", "remove one of them")
	Range6IsChosen         = define("Range6IsChosen", "the cluster chooses the IPv6 range", "remove it")
)

// The sentences about the addresses that nodes report.
var (
	NodeAddressFound = define("NodeAddressFound",
		"%[1]s reports %[2]s outside its known subnets, which stays open to the guests of hosts in other subnets "+
			"until an admin runs 'blixard node accept-address %[1]s %[2]v'", "")
	NodeAddressAccepted  = define("NodeAddressAccepted", "all hosts close %[1]s to their guests", "")
	NodeAddressesMissing = define("NodeAddressesMissing", "the request names no address", "name one that 'blixard node get %[1]s' shows")
	NodeLacksAddress     = define("NodeLacksAddress",
		"the node %[1]s does not report the address %[2]s",
		"name the address with its prefix length, as 'blixard node get %[1]s' shows it")
)

// ofMovedTap continues the advice about an address or a MAC address.
const ofMovedTap = "; a moved tap has the addresses of the guest's configuration, so change them there"
