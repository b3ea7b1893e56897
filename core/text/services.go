package text

// The sentences about services and their replicas.
var (
	ServiceInvalid = define("ServiceInvalid",
		"%[1]q is not the name of a service",
		"write NAME or PROJECT/NAME, each with the characters of a VM's name")
	ServiceIsPrivileged = define("ServiceIsPrivileged",
		"only admins may add a VM to the service %[1]s, because its replica %[2]s has a spec that needs an admin",
		"use another name for the service, or ask an admin")
	TheService = define("TheService", "the service %[1]s", "")

	DrainAwaitsReplica    = define("DrainAwaitsReplica", "replicas stop one at a time, so the VM runs until %[1]s is in service", "")
	DrainBlockedByReplica = define("DrainBlockedByReplica",
		"the VM keeps running, because the replica %[1]s is broken: repair it ('blixard vm explain %[1]s'), or continue without it ('blixard vm stop %[1]s')", "")
	DrainInterruptsService = define("DrainInterruptsService", "the service %[1]s has no other running replica, so it is interrupted", "")
)
