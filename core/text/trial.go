package text

// What keeps a VM from running apart from its original. Each is a clause about the VM.
var (
	NeedsHostPath      = define("NeedsHostPath", "it uses %[1]s on its host", "")
	UsesHostDevice     = define("UsesHostDevice", "it uses a device of the host", "")
	FlakeUsesDevice    = define("FlakeUsesDevice", "its flake uses a device of the host", "")
	FlakeForwardsPorts = define("FlakeForwardsPorts", "its flake forwards ports of the host", "")
	FlakeUsesLinks     = define("FlakeUsesLinks", "its flake uses network interfaces of the host", "")
	FlakeOwnInterfaces = define("FlakeOwnInterfaces", "its flake declares its own network interfaces", "")
	HasMovedTap        = define("HasMovedTap", "its guest has the addresses of the moved tap %[1]s in its configuration", "")
	IsHostProcess      = define("IsHostProcess", "it is a process of its host", "")
	RunnerIsOpaque     = define("RunnerIsOpaque", "the interfaces and shares of its runner are not known", "")
	ProbesOtherAddress = define("ProbesOtherAddress", "its health check calls an address that is not its own", "")
	SystemHasInterface = define("SystemHasInterface", "its system has a tap or a user interface", "")
	ModulesAreUnbuilt  = define("ModulesAreUnbuilt", "its modules are not built, so their shares are not known", "")
	OrdersCertificates = define("OrdersCertificates", "it is the ingress, which would order certificates", "")
)

const useRealCluster = "run the command on the real cluster"

// The events, statuses and refusals of a trial restore.
var (
	TrialBegun       = define("TrialBegun", "a trial of the backups of the cluster %[1]s has begun", "")
	TrialKeepsDown   = define("TrialKeepsDown", "a trial can't isolate the VM, because %[1]s", "")
	TrialDropsShare  = define("TrialDropsShare", "%[1]s runs without the share of %[2]s", "")
	TrialDropsDevice = define("TrialDropsDevice", "%[1]s runs without its devices", "")
	TrialDropsLabels = define("TrialDropsLabels", "%[1]s runs on a host without the labels that it requires", "")
	TrialDropsBridge = define("TrialDropsBridge", "the network %[1]s is not attached to the bridge %[2]s, and has other addresses", "")
	TrialDropsMore   = define("TrialDropsMore", "further changes of this kind are not listed", "")

	TrialRefusesVM = define("TrialRefusesVM",
		"this cluster is a trial restore, and can't isolate the VM %[1]s, because %[2]s",
		"'blixard volume list' shows the restored data, which another VM can mount")
	TrialRefusesNetwork = define("TrialRefusesNetwork",
		"this cluster is a trial restore, which has only internal networks",
		"create the network with --internal")
	TrialRefusesAddress = define("TrialRefusesAddress", "this cluster is a trial restore, which claims no address", useRealCluster)
	TrialRefusesWebhook = define("TrialRefusesWebhook", "this cluster is a trial restore, which calls no webhook", useRealCluster)
	TrialOnlyReads      = define("TrialOnlyReads", "this cluster is a trial restore, which only reads the backups", useRealCluster)
)
