package text

// The texts about VMs that use directories of their host.
var (
	PathNamed         = define("PathNamed", "path %[1]s", "")
	HostPathNotShared = define("HostPathNotShared",
		"may have other data in %[1]s ('blixard serve --shared-path %[1]s' declares that it has the same files)", "")
	HostPathNotMounted = define("HostPathNotMounted",
		"may not have mounted %[1]s, because its shared path lacks the file .blixard-shared or does not respond", "")
	TiedByShare       = define("TiedByShare", "the VM uses %[1]s on %[2]s, and the same path on another host has other data", "")
	TiedByTakeOver    = define("TiedByTakeOver", "the VM takes over %[1]s on %[2]s, and has not run there yet", "")
	TakeOverOnOldHost = define("TakeOverOnOldHost", "%[1]s has a version of Blixard that can't block the old service of a take-over",
		"upgrade %[1]s first")
	BlockHasVM = define("BlockHasVM", "%[1]s could run beside the VM %[2]s, also if that is stopped or on another host",
		"save the data that you need, and delete the VM and its disks with 'blixard vm delete %[2]s'")
	BlockHasDeletedVM = define("BlockHasDeletedVM", "the VM %[2]s is still being deleted, so it could run beside %[1]s: %[3]s",
		"repeat the command when the VM is gone")
	BlockAwaitsRestore = define("BlockAwaitsRestore", "the cluster was restored, and one of its old machines may still run the VM of %[1]s",
		"finish the restore first: 'blixard cluster status' shows the next step")
	ShareHostRemoved = define("ShareHostRemoved",
		"the VM has used %[2]s on a host that was removed; restore or create that path on another host, and run 'blixard vm restart %[1]s'", "")
	RollbackWithoutShare = define("RollbackWithoutShare", "that spec has used %[2]s on a host that the VM %[1]s has left",
		"move the VM back with 'blixard vm migrate %[1]s --offline --to HOST', or give the spec to 'blixard vm update %[1]s'")
	ShareGivenUp     = define("ShareGivenUp", "the host that had %[1]s was removed, so the VM uses that path on another host", "")
	TargetLacksShare = define("TargetLacksShare", "%[1]s may have other data in the paths that the VM uses", "")
)

// The remedies for what ties a VM to its host.
var (
	DeclareSharedPath = define("DeclareSharedPath",
		"add it to shared_paths and allow_paths on each host that has the same files ('blixard serve --shared-path %[1]s --allow-path %[1]s')", "")
	ReplaceOrDeclarePath = define("ReplaceOrDeclarePath",
		"use a disk in its place; or, if it is one file system, start each host that has it with 'blixard serve --shared-path %[1]s'", "")
	Unshare               = define("Unshare", "'blixard vm unshare %[1]v' copies the data into disks", "")
	UnshareWithoutReplace = define("UnshareWithoutReplace", "remove on_host_loss replace, and then 'blixard vm unshare %[1]v' copies the data into disks", "")
	UnshareLive           = define("UnshareLive", "on that host, 'blixard vm unshare %[1]s' copies the data into volumes", "")
	UsePlainVolume        = define("UsePlainVolume", "use a raw volume with a plain file name, such as data.img, in its place", "")
	UseConfiguration      = define("UseConfiguration", "name the NixOS configuration of the flake, and not a package that is a runner", "")
	CreateWithReplace     = define("CreateWithReplace", "a process that is created with on_host_loss replace gets an empty one elsewhere", "")
	RequireNetworkLabel   = define("RequireNetworkLabel", adviceOnInterface, "")
	RemoveDevice          = define("RemoveDevice", "remove it, because a VM with devices can't have copies", "")
	AttachWritable        = define("AttachWritable", "attach it writable, because a reader does not move to a copy", "")
	LabelAnotherHost      = define("LabelAnotherHost", "give a second host that label with 'blixard node label HOST %[1]v'", "")
	AllowReplace          = define("AllowReplace", "'blixard vm update %[1]s --on-host-loss replace' lets a VM without disks start elsewhere", "")
	AddHostForCopies      = define("AddHostForCopies", "add a machine with 'blixard node invite', and then use --copies 2", "")
	AddCopiesLast         = define("AddCopiesLast", "use --copies 2 when the other ties have ended", "")
	AddCopies             = define("AddCopies", "'blixard vm update %[1]s --copies 2 --now' adds a second one", "")
)

const adviceOnInterface = "give the hosts in that network any label ('blixard node label HOST net=lan'), " +
	"and require it (--require net=lan, or the flake's blixard.vms.NAME.require)" +
	"; if no other host can be in that network, replace a flake's tap with --move-tap TAP=NETWORK"

// adviceOnImport has the VM as its first argument.
const adviceOnImport = "'blixard vm unshare %[1]s' copies the data of an existing VM into disks"

// The refusals of what a VM can't have because of its ties.
var (
	CopiesWithLiveShare = define("CopiesWithLiveShare", "a VM with a live share can't have copies, because only one host has %[2]q",
		"'blixard vm unshare %[1]s' copies the directories of an existing VM into volumes")
	CopiesOfHostData  = define("CopiesOfHostData", "the VM keeps data in %[2]q, which can't have copies", adviceOnImport+"; add the copies afterwards")
	CopiesOfShare     = define("CopiesOfShare", "the VM keeps its data in %[1]q, and has no disk that could have copies", "use a disk in its place")
	CopiesBesideShare = define("CopiesBesideShare", "the VM keeps data in the share %[2]s, which can't have copies",
		adviceOnImport+"; or, if the share is one file system, add it to shared_paths on %[3]s hosts")
	CopiesNeedSharedPath = define("CopiesNeedSharedPath", "%[2]s copies require as many hosts with the same files in %[1]s, including the VM's own",
		"add the path to shared_paths on each host that has those files ('blixard serve --shared-path %[1]s'), or use a disk in its place")
	CopiesNeedLabels = define("CopiesNeedLabels", "%[1]s copies require as many hosts with the labels %[2]s, and the cluster has %[3]s",
		"label another host with 'blixard node label HOST %[2]v', or ask for fewer copies")
	InterfaceNeedsLabel = define("InterfaceNeedsLabel",
		"a VM with the interface %[1]q of its host can start elsewhere only if it requires a label, because another host may have another network",
		adviceOnInterface)
	BackupOfHostData = define("BackupOfHostData", "the VM has no disk, and no backup would contain its data in %[2]q",
		adviceOnImport+"; set the schedule afterwards")
	BackupOfShare = define("BackupOfShare", "the VM has no disk, and no backup would contain its data in %[1]q",
		"use a disk in its place, or remove the schedule")
)
