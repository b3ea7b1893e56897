package text

// Bugs in Blixard that the leader has survived. The last argument is Bug.cause.
var (
	RequestHitBug = define("RequestHitBug",
		"a bug in Blixard has prevented this request, and nothing was changed: %[1]s",
		"report the bug with this message, and repeat the request after an upgrade")
	BugInOperation    = define("BugInOperation", "a bug in Blixard has prevented the operation %[1]s: %[2]s", "")
	BugInTask         = define("BugInTask", "because of a bug in Blixard, the task '%[1]s' is set aside: %[2]s", "")
	BugInTaskOfVM     = define("BugInTaskOfVM", "because of a bug in Blixard, the task '%[1]s' of the VM %[2]s is set aside: %[3]s", "")
	BugInTaskOfVolume = define("BugInTaskOfVolume", "because of a bug in Blixard, the task '%[1]s' of the volume %[2]s is set aside: %[3]s", "")

	RetryTask     = define("RetryTask", "restart the daemon of the leader, which tries the task again", "")
	HostCorrected = define("HostCorrected", "the instructions that the host had for %[1]s of its VMs differed from the state, and were replaced", "")
)
