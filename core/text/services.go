package text

// The sentences about services and their replicas.
var (
	ServiceInvalid = define("ServiceInvalid",
		"%[1]q is not the name of a service",
		"write NAME or PROJECT/NAME, each with the characters of a VM's name")
	ServiceIsPrivileged = define("ServiceIsPrivileged",
		"only admins may add a VM to the service %[1]s, because its replica %[2]s reaches its host or publishes a port below %[3]s",
		"use another name for the service, or ask an admin")
	TheService = define("TheService", "the service %[1]s", "")
	VMStandsIn = define("VMStandsIn", "the VM serves in place of %[1]s, until that has left its drained host", "")
)
