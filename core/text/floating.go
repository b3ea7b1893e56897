package text

// The sentences about floating addresses.
var (
	AFloatingAddress   = define("AFloatingAddress", "the cluster, as a floating address", "")
	FloatingAdded      = define("FloatingAdded", "the floating address %[1]s was added", "")
	FloatingAdvertised = define("FloatingAdvertised",
		"%[1]s is a floating address, so a node can't advertise it",
		"set --advertise to an address of the machine itself")
	FloatingAssigned    = define("FloatingAssigned", "the floating address %[1]s is assigned to %[2]s", "")
	FloatingDeleted     = define("FloatingDeleted", "the floating address %[1]s was deleted", "")
	FloatingExists      = define("FloatingExists", "the floating address %[1]s already exists", "'blixard address list' shows its host")
	FloatingFollows     = define("FloatingFollows", "the floating address %[1]s follows the service %[2]s", "")
	FloatingFollowsNone = define("FloatingFollowsNone", "the floating address %[1]s follows no service", "")
	FloatingHasPorts    = define("FloatingHasPorts",
		"the VM %[2]s publishes a port at %[1]s",
		"publish it at another address, or free the ports of that VM: 'blixard vm update %[2]s -p none'")
	FloatingInNetwork = define("FloatingInNetwork", "a network of the cluster has given out the address %[1]s", "use another address")
	FloatingInUse     = define("FloatingInUse", "the machine %[2]s already answers at %[1]s", "")
	FloatingInvalid   = define("FloatingInvalid",
		"%[1]q is not a unicast address of a subnet",
		"write an IPv4 or IPv6 address without a prefix length, such as 192.168.1.50")
	FloatingLimit  = define("FloatingLimit", "a cluster can have at most %[1]s floating addresses", "delete one with 'blixard address delete'")
	FloatingNoHost = define("FloatingNoHost",
		"no host with root is in the subnet of %[1]s",
		"use a free address in a subnet that 'blixard node get NAME' shows; hosts without root or with only a /32 need a DNS name or a load balancer instead")
	FloatingNotFound  = define("FloatingNotFound", "the floating address %[1]q does not exist", "'blixard address list' shows all")
	FloatingOfMachine = define("FloatingOfMachine", "this machine has the address %[1]s, which is a floating address of the cluster",
		"give the machine another address, or run `blixard address delete %[1]s`")
	FloatingOfNode     = define("FloatingOfNode", "%[1]s is an address of the node %[2]s", "use an address that no machine has")
	FloatingReserved   = define("FloatingReserved", "%[1]s is the network or broadcast address of %[2]s", "use another address in that subnet")
	FloatingUnassigned = define("FloatingUnassigned", "no host with root responds in the subnet of %[1]s", "")
	FloatingVerified   = define("FloatingVerified", "no other machine answers at %[1]s", "")
)
