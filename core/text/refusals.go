package text

// Why a request is refused.
var (
	AddressInUse         = define("AddressInUse", "%[1]s is already used by %[2]s", "use another, or remove it"+ofMovedTap)
	AddressIsGateway     = define("AddressIsGateway", "%[1]s is the gateway of the network %[2]s", "use another, or remove it"+ofMovedTap)
	AddressOutside       = define("AddressOutside", "%[1]s is not a usable address of the network %[2]s (%[3]s)", "use another, or remove it")
	AlreadyThere         = define("AlreadyThere", "the VM %[1]s is already on %[2]s", "")
	AnnotationKeyInvalid = define("AnnotationKeyInvalid", "%[1]q is not a valid key", "use at most 255 ASCII characters, without spaces")
	ArtifactMissing      = define("ArtifactMissing", "the cluster does not have the file sha256:%[1]s", "upload it with 'blixard image upload'")
	ArtifactSizeDiffers  = define("ArtifactSizeDiffers", "the cluster has this digest with another size", "")
	CannotMove           = define("CannotMove", "the VM %[1]s can't be moved%[2]s: %[3]s", "%[4]s")
	CannotPause          = define("CannotPause", "the VM %[1]s can't be paused: %[2]s", "'blixard vm stop %[1]s' stops it instead")
	CannotSnapshot       = define("CannotSnapshot", "a snapshot of the VM %[1]s is not possible: %[2]s", "%[3]s")
	CloneSharesAddresses = define("CloneSharesAddresses",
		"a clone with the memory of %[1]s would use the addresses of the original VM on the network %[2]s, because they are in that memory",
		"clone it without --with-memory: the clone boots, and gets its own addresses")
	UnnamedVolumeUnused = define("UnnamedVolumeUnused", "the update would leave the unnamed volume %[1]s at %[2]s unused",
		"keep the volume with --volume %[1]s:%[2]s, also at another path, or continue without its files with --detach-volume %[1]s")
	ContainerHasNoCommand = define("ContainerHasNoCommand", "the image %[1]s has no default command", "add the program and its arguments")
	ContainerMissing      = define("ContainerMissing",
		"the cluster does not have the image %[1]s",
		"get it with 'blixard image pull %[1]s' or 'blixard image load'")
	ImageUnverified = define("ImageUnverified",
		"a user who is not an admin may have chosen the content of the image %[1]s",
		"replace it with 'blixard image pull %[1]s' or 'blixard image load', or accept it with 'blixard tag %[1]s %[1]s'")
	DigestUnknown  = define("DigestUnknown", "the cluster has no file with this digest", "upload it with 'blixard image upload'")
	DiskBelowImage = define("DiskBelowImage",
		"the disk %[1]s would have %[2]s MiB, and the disk in its image has %[3]s MiB",
		"use a larger size, or remove it")
	DiskChanged = define("DiskChanged",
		"an update can't change or remove the existing disk %[1]q: it can only make it larger",
		"create another VM, and copy the data")
	DiskNotMissing = define("DiskNotMissing",
		"the VM %[1]s has no missing disk named %[2]q",
		"name only disks that 'blixard vm get %[1]s' shows as missing")
	DiskMayReturn = define("DiskMayReturn",
		"the VM %[1]s is not stopped, so its host could still start it with the disk %[2]s if that returns",
		"run 'blixard vm stop %[1]s', and repeat the request")
	DiskShrinks = define("DiskShrinks",
		"the disk %[1]q has %[2]s MiB, and can't be reduced to %[3]s",
		"create another VM with a smaller disk, and copy the data")
	DrainNotHost       = define("DrainNotHost", "%[1]s does not run VMs, so there is nothing to drain", "")
	GenerationNotFound = define("GenerationNotFound",
		"spec generation %[2]s of the VM %[1]s does not exist or is no longer kept",
		"'blixard vm history %[1]s' shows the specs that are kept")
	GuestKernelMissing = define("GuestKernelMissing",
		"the cluster has no kernel for container images",
		"pull or import an image: the server then stores its kernel")
	GuestKernelNotFound = define("GuestKernelNotFound", "the cluster has no kernel %[1]s", "'blixard kernel list' shows the existing ones")
	HostRangeOverlaps   = define("HostRangeOverlaps",
		"%[1]s overlaps %[2]s, to which the node %[3]s has a route",
		"use another range, or let Blixard choose one; 'blixard network create NAME --bridge BRIDGE' joins an existing network; "+
			"to move the guests of a network inside of %[3]s, first stop them all, and remove the host's address and routes in that range")
	HostReturned     = define("HostReturned", "%[1]s has returned in the meantime", "'blixard node get %[1]s' shows its state")
	HostUnfitForMove = define("HostUnfitForMove", "%[1]s can't run the VM %[2]s: it %[3]s", "%[4]s")
	ImageInUse       = define("ImageInUse", "the image %[1]s is used by %[2]s", "delete these VMs first")
	ImageNeeded      = define("ImageNeeded",
		"the image %[1]s is the kernel or the initrd of VMs with container images",
		"choose another kernel first: 'blixard kernel use'")
	ImageNotFound     = define("ImageNotFound", "no image is named %[1]s", "'blixard image list -a' shows the existing ones")
	Initialised       = define("Initialised", "the cluster is initialised already", "")
	HypervisorChanged = define("HypervisorChanged", "the VM %[1]s runs under %[2]s, and an update can't change its hypervisor",
		"use only settings that %[2]s supports, or delete the VM and create it again; its named volumes are kept")
	KernelChanged = define("KernelChanged", "an update can't change the kernel, initrd or modules of a VM with a container image",
		"set kernel_version to a version of 'blixard kernel list', or create another VM")
	KindChanged  = define("KindChanged", "an update can't change the kind of a VM", "create another VM")
	LastServer   = define("LastServer", "%[1]s is the last server", "add a machine with 'blixard node invite --role server' first")
	LeaseTooLong = define("LeaseTooLong",
		"a lease of %[1]s is longer than the cluster's limit of %[2]s",
		"use a shorter lease, or raise the limit: 'blixard cluster settings update --max-vm-lease %[1]s'")
	LeaseTooShort = define("LeaseTooShort",
		"a lease of %[1]s ms is too short, because leases are renewed every %[2]s ms",
		"use at least %[3]s ms, or remove it")
	LeasesTooLong = define("LeasesTooLong",
		"the leases of %[1]s are longer than the new limit (%[2]s)",
		"give them shorter leases first ('blixard vm update --lease'), or use a longer --max-vm-lease")
	LeasesTooShort = define("LeasesTooShort",
		"the leases of %[1]s are shorter than three times the new renewal interval (%[2]s)",
		"give them longer leases first ('blixard vm update --lease'), or use a shorter --renew")
	ClusterVersionTooLow = define("ClusterVersionTooLow", "the cluster version is %[1]s, and this node supports only %[2]s",
		"install the cluster's version of Blixard on this machine, run 'blixard node restart', and repeat the command")
	ClusterVersionUnsupported = define("ClusterVersionUnsupported", "the request needs cluster version %[1]s, and %[2]s supports only %[3]s",
		"install a version of Blixard that supports it on each node ('blixard node list -o wide' shows the versions), and repeat the command")
	FieldNeedsClusterVersion = define("FieldNeedsClusterVersion", "the field %[1]s needs cluster version %[2]s, and the cluster has version %[3]s",
		"upgrade all nodes, and then run 'blixard cluster settings update --cluster-version %[2]s'")
	RequestOfNewerRelease = define("RequestOfNewerRelease", "the request uses a feature that the leader's version of Blixard does not have",
		"install the newer version of Blixard on each node that 'blixard node list -o wide' shows with an older one, and repeat the command")
	MachineNotListed = define("MachineNotListed",
		"%[1]s has not rejoined, and is not among the machines that are off",
		"repeat the command: the list of machines has changed")
	MaskUnknown        = define("MaskUnknown", "a spec has no field %[1]q", "use names such as spec.vcpus or spec.boot.disks")
	MoveEnded          = define("MoveEnded", "this move of the VM %[1]s has ended", "'blixard vm get %[1]s' shows its last move")
	MoveTimeOutOfRange = define("MoveTimeOutOfRange", "%[1]s ms is out of range for a move", "use %[2]s to %[3]s, or remove it")
	MoveTooLate        = define("MoveTooLate",
		"the VM %[1]s has left %[2]s, and resumes on %[3]s in a moment",
		"'blixard vm migrate --to %[2]s %[1]s' moves it back")
	MoveTooLateOffline = define("MoveTooLateOffline",
		"the VM %[1]s is already leaving %[2]s",
		"the VM starts elsewhere in a moment; 'blixard vm migrate --offline --to %[2]s %[1]s' moves it back")
	NetworkBeforeConfirmation = define("NetworkBeforeConfirmation",
		"the VM %[1]s can't join a bridge yet: the cluster was restored from a backup, and an old VM may still use any address",
		"repeat the command after 'blixard cluster confirm-off'")
	NetworkExists = define("NetworkExists",
		"a network named %[1]s exists",
		"use another name, or delete the existing network: a network can't be changed")
	NetworkFull = define("NetworkFull",
		"the network %[1]s has no free address: all %[2]s are in use",
		"delete VMs, or create a larger network; 'blixard network get %[1]s' shows the addresses in use")
	NetworkInUse = define("NetworkInUse",
		"the network %[2]s is in use by %[1]s interfaces, such as one of the VM %[3]s",
		"delete the VMs first; a VM keeps its address until it is completely deleted")
	NetworkNotFound = define("NetworkNotFound", "found no network named %[1]q", "'blixard network list' shows the networks")
	NetworkOverlaps = define("NetworkOverlaps",
		"%[1]s overlaps the network %[2]s (%[3]s)",
		"use another range; 'blixard network list' shows the ranges in use")
	NeverRanVMs       = define("NeverRanVMs", "%[1]s has not run any VM", "")
	NoEarlierSpec     = define("NoEarlierSpec", "the VM %[1]s has no earlier spec", "'blixard vm history %[1]s' shows its specs")
	NoHostForMove     = define("NoHostForMove", "no other host can run the VM %[1]s now: %[2]s", "%[3]s")
	NoRoomForSnapshot = define("NoRoomForSnapshot",
		"a snapshot of the VM %[1]s needs up to %[2]s MiB, and its host %[3]s has %[4]s MiB of free disk space",
		"delete other snapshots or VMs on %[3]s; 'blixard snapshot list' shows the snapshots")
	NoRoomForVolume = define("NoRoomForVolume",
		"no host has enough free disk space for the %[1]s MiB that the volume reserves, and for what must be next to it",
		"free disk space, or choose a host; 'blixard node list -o wide' shows what each has left")
	NodeExists = define("NodeExists",
		"a node named %[1]s exists",
		"if that node is gone or has lost its disk, run 'blixard node remove --lost %[1]s' as an admin; "+
			"otherwise give this node another name with 'BLIXARD_NAME=NAME blixard node restart'")
	NodeHasCopies = define("NodeHasCopies",
		"%[1]s has not yet deleted its old copies of volumes that have moved (%[2]s)",
		"start that node if it is off, and repeat the command in a moment. If the machine is permanently lost: 'blixard node remove --lost %[1]s'")
	NodeHasDroppedDisk = define("NodeHasDroppedDisk",
		"%[1]s still has the disk %[2]s, which an earlier spec of %[3]s has used",
		"if no rollback needs its data, run 'blixard volume delete %[4]s'")
	NodeHasDisks = define("NodeHasDisks",
		"%[1]s still has the disks of %[2]s, which has no host now",
		"if %[1]s is drained, run 'blixard node uncordon %[1]s'. "+
			"Move the VM with 'blixard vm start %[2]s' and 'blixard vm migrate %[2]s'; or run 'blixard vm delete %[2]s'. "+
			"If the machine is permanently lost: 'blixard node remove --lost %[1]s'")
	NodeHasSnapshots = define("NodeHasSnapshots",
		"%[1]s still has snapshots: %[2]s",
		"delete them with 'blixard snapshot delete NAME'. If the machine is permanently lost: 'blixard node remove --lost %[1]s'")
	NodeHasVMs = define("NodeHasVMs",
		"%[2]s still has VMs (%[1]s)",
		"'blixard node drain %[2]s' moves them to other hosts, and lists those that can't move. "+
			"If the machine is permanently lost: 'blixard node remove --lost %[2]s'")
	NodeHasVolumes = define("NodeHasVolumes",
		"%[2]s still has volumes (%[1]s)",
		"'blixard volume list' shows them: copy their content elsewhere, and run 'blixard volume delete NAME'. "+
			"If the machine is permanently lost: 'blixard node remove --lost %[2]s'")
	NodeIDUnknown   = define("NodeIDUnknown", "no node has this id", "")
	NodeNotFound    = define("NodeNotFound", "found no node named %[1]q", "'blixard node list' shows the nodes")
	NodeReplaced    = define("NodeReplaced", "%[1]s is another node now", "'blixard node list' shows the nodes")
	NodeWithoutRole = define("NodeWithoutRole", "a node must be a server, a host, or both", "")
	NotBuiltByNix   = define("NotBuiltByNix", "the VM %[1]s is not built by Nix", "nothing needs to be built for it")
	NotEnoughDisk   = define("NotEnoughDisk",
		"%[1]s has %[2]s MiB of free disk space, and %[3]s MiB are needed",
		"use a smaller size or another host, or free disk space")
	NotFound         = define("NotFound", "%[1]q does not exist", "")
	NotInitialised   = define("NotInitialised", "the cluster is not initialised", "run 'blixard cluster init'")
	NotMoving        = define("NotMoving", "the VM %[1]s is not being moved", "'blixard vm get %[1]s' shows its last move")
	NothingToConfirm = define("NothingToConfirm", "no VM waits for the machines of an earlier cluster", "")
	OffNeedsLost     = define("OffNeedsLost",
		"--off needs --lost, because a node whose machine is off can't leave by itself",
		"blixard node remove --lost --off %[1]s")
	OnlyVoter = define("OnlyVoter",
		"%[1]s is the only server with a vote",
		"give another node a vote with 'blixard node promote NAME', then repeat the command")
	OperationUnknown   = define("OperationUnknown", "this server does not support the operation", "upgrade Blixard on all servers")
	OvercommitTooLow   = define("OvercommitTooLow", "more vCPUs are placed on %[1]s than an overcommit of %[2]s allows", "stop or move VMs there first")
	PCIAddressInvalid  = define("PCIAddressInvalid", "%[1]q is not the address of a PCI device", "write it as 'lspci -D' does: 0000:65:00.0")
	ParallelOutOfRange = define("ParallelOutOfRange", "%[1]s VMs at the same time are too many", "use 1 to %[2]s")
	RejoinAsHost       = define("RejoinAsHost",
		"the cluster has %[1]s servers, which is the limit",
		"start the node with --role host, and repeat 'blixard cluster rejoin'")
	RejoinMember = define("RejoinMember", "the cluster has not been restored since the node last joined it",
		"the node has rejoined if 'blixard cluster status' shows a quorum; otherwise use the address of the restored server")
	RejoinUnknown = define("RejoinUnknown",
		"the restored cluster has no record of the old node %[1]s",
		"the node is not a host, joined after the backup, or was removed. Run 'blixard node invite' on a server, "+
			"and the line that it prints on the node. The node keeps its disks")
	RequestIDExpired = define("RequestIDExpired",
		"the request id is older than the answers that the cluster remembers: the request may have been executed",
		"check whether the change was made; if not, repeat it without --request-id")
	RequestIDFromFuture = define("RequestIDFromFuture",
		"the request id has a revision that the cluster has not reached: the id is from before a restore",
		"check whether the change was made; if not, repeat it without --request-id")
	RequestIDInvalid  = define("RequestIDInvalid", "the request id does not have the form REVISION-RANDOM", "upgrade the server that accepted the request")
	RequestIDReused   = define("RequestIDReused", "the request id was used before, for another request", "use a new request id")
	RestartWithoutRun = define("RestartWithoutRun", "a request can't both restart and stop a VM", "")
	RevisionDiffers   = define("RevisionDiffers",
		"%[1]s was changed at revision %[2]s, and the request refers to revision %[3]s",
		"read it again, and repeat the change")
	RevisionMissing = define("RevisionMissing",
		"a change that replaces a list or a whole part of the spec needs the revision that it replaces",
		"read the VM, change what you have read, and send its revision; otherwise the change could undo that of another client")
	LockHeld = define("LockHeld",
		"a command of %[2]s has the lock %[1]s",
		"try again when that command has ended; a killed one releases the lock after 20 s")
	SessionEnded = define("SessionEnded",
		"the session of this command has ended, because the client did not respond for 20 s, or the cluster was restored",
		"run the command again")
	SettingsInvalid   = define("SettingsInvalid", "%[1]s", "")
	SnapshotElsewhere = define("SnapshotElsewhere",
		"the snapshot %[1]s is on %[2]s, and the VM %[3]s is on %[4]s",
		"if %[2]s is ready, move the VM back with 'blixard vm migrate %[3]s --offline --to %[2]s', and repeat the command; "+
			"'blixard vm clone %[1]s NAME' creates another VM from the snapshot")
	SnapshotOfUnplacedVM = define("SnapshotOfUnplacedVM",
		"the snapshot %[1]s is on %[2]s, and the VM %[3]s has no host",
		"'blixard vm clone %[1]s NAME' creates another VM from it")
	SnapshotExists = define("SnapshotExists", "a snapshot named %[1]s exists", "use another name, or delete the existing snapshot")
	SnapshotGone   = define("SnapshotGone", "the snapshot %[1]s is lost, because its host %[2]s was removed from the cluster", "")
	SnapshotInUse  = define("SnapshotInUse",
		"VMs are starting from the snapshot %[1]s: %[2]s",
		"wait until they run, or stop them with 'blixard vm stop'")
	SnapshotNotFound    = define("SnapshotNotFound", "found no snapshot named %[1]q", "'blixard snapshot list' shows the snapshots")
	SnapshotNotReady    = define("SnapshotNotReady", "the snapshot %[1]s is not ready: its state is %[2]s", "'blixard snapshot get %[1]s' shows the reason")
	SnapshotOfDeletedVM = define("SnapshotOfDeletedVM",
		"the VM %[1]s of the snapshot %[2]s is deleted",
		"'blixard vm clone %[2]s NAME' creates another VM from it")
	SnapshotOfOtherSpec = define("SnapshotOfOtherSpec",
		"the history of the VM %[1]s no longer has the spec of its snapshot %[2]s",
		"'blixard vm clone %[2]s NAME' creates another VM from it")
	SnapshotLacksDisk = define("SnapshotLacksDisk",
		"the VM %[1]s has got the disk %[3]s after its snapshot %[2]s, and a VM never loses a disk of its own",
		"'blixard vm clone %[2]s NAME' creates another VM from the snapshot")
	SnapshotLacksShare = define("SnapshotLacksShare",
		"the VM %[1]s has got a share after its snapshot %[2]s",
		"remove the share first, as with 'blixard vm rollback %[1]s --now'")
	SnapshotOfOtherVolume = define("SnapshotOfOtherVolume",
		"the disk %[1]s of the VM %[2]s is no longer the one of the snapshot %[3]s",
		"'blixard vm clone %[3]s NAME' creates a VM with the data of the snapshot")
	SnapshotVolumeInUse = define("SnapshotVolumeInUse",
		"%[1]s uses the volume %[2]s, which the snapshot %[3]s would replace",
		"stop that VM first, or create a VM with new volumes: 'blixard vm clone %[3]s NAME'")
	SnapshotOtherVersion = define("SnapshotOtherVersion",
		"the snapshot %[1]s was taken by %[2]s %[3]s, and its host %[4]s now has %[5]s, which may not be able to read it",
		"'blixard vm clone %[1]s NAME' creates a VM that boots from its disks")
	SpecNetworkNotFound = define("SpecNetworkNotFound",
		"found no network named %[1]q",
		"create it with 'blixard network create', or use one that 'blixard network list' shows")
	SpecVolumeNotFound = define("SpecVolumeNotFound",
		"found no volume named %[1]q",
		"create it with 'blixard volume create', or use one that 'blixard volume list' shows")
	StartWithoutDisk = define("StartWithoutDisk", "the VM %[1]s can't start without its disk %[2]s: %[3]s", "%[4]s")
	StillResponds    = define("StillResponds",
		"%[1]s responds, or did so a few seconds ago",
		"if its machine is off, repeat the command in %[2]s seconds. If it is compromised: 'blixard node remove --evict %[1]s'")
	TargetNotHost    = define("TargetNotHost", "%[1]s does not run VMs", "'blixard node list' shows the hosts")
	TooManyAddresses = define("TooManyAddresses",
		"the VM %[1]s would have %[2]s addresses, including those of its earlier specs; the limit is %[3]s",
		"create another VM")
	TooManyAnnotations = define("TooManyAnnotations", "%[1]s annotations are too many", "use at most 256")
	TooManyServers     = define("TooManyServers", "the cluster has %[1]s servers, which is the limit",
		"join with an invitation from 'blixard node invite --role host'; or first remove a server with 'blixard node remove NAME'")
	TooManySessions  = define("TooManySessions", "too many clients have a session", "wait until some of them have ended")
	UIDDiffers       = define("UIDDiffers", "%[1]s was deleted and created again: the uid is %[2]s, not %[3]s", "read it again")
	UpdateDoesNotFit = define("UpdateDoesNotFit",
		"the host %[1]s of the VM %[2]s can't run the new spec: it %[3]s",
		"use a smaller spec, or free resources on this host; 'blixard node get %[1]s' shows what it has")
	StartDoesNotFit = define("StartDoesNotFit",
		"the host %[1]s can't start the VM %[2]s: it %[3]s",
		"stop another VM there, or change this one: 'blixard vm update %[2]s'")
	VMRecreated = define("VMRecreated",
		"the VM %[1]s was deleted and created again in the meantime",
		"read it again ('blixard vm get %[1]s'), and repeat the change")
	VMSpecChanged = define("VMSpecChanged",
		"the VM %[1]s has spec generation %[2]s now, and the change refers to %[3]s",
		"read it again ('blixard vm get %[1]s'), and repeat the change")
	VMDeleting = define("VMDeleting", "the VM %[1]s is being deleted", "")
	VMExists   = define("VMExists", "a VM named %[1]s exists", "'blixard vm update %[1]s' changes it; or use another name")
	VMMoving   = define("VMMoving",
		"the VM %[1]s is moving to another host",
		"wait for the move to end, or cancel it: 'blixard vm migrate --cancel %[1]s'")
	VMNotFound = define("VMNotFound", "found no VM named %[1]q", "'blixard vm list' shows the VMs")
	VMLeaving  = define("VMLeaving",
		"the VM %[1]s is leaving its host",
		"repeat the command when the VM has its next host; 'blixard vm explain %[1]s' shows what it waits for")
	VMMoveIsEnding = define("VMMoveIsEnding",
		"the other host of a move has not removed the VM %[1]s yet",
		"repeat the command after the move; 'blixard vm get %[1]s' shows its progress")
	VMRestoring    = define("VMRestoring", "the VM %[1]s is starting from a snapshot", "wait until it runs")
	VMSnapshotting = define("VMSnapshotting",
		"a snapshot of the VM %[1]s is being taken",
		"wait until the snapshot is ready ('blixard snapshot list %[1]s')")
	VMStillDeleting = define("VMStillDeleting",
		"the old VM %[1]s is still being deleted: %[2]s",
		"wait until 'blixard vm get %[1]s' does not find it, or use another name")
	VMStopped         = define("VMStopped", "the VM %[1]s is stopped, so there is nothing to %[2]s", "'blixard vm start %[1]s' starts it")
	VolumeDeleting    = define("VolumeDeleting", "the volume %[1]s is being deleted", "")
	VolumeExists      = define("VolumeExists", "a volume named %[1]s exists", "use another name, or delete the existing volume")
	VolumeHostUnready = define("VolumeHostUnready", "%[1]s does not run VMs, or has not reported its resources yet", "'blixard node list' shows the hosts")
	VolumeInUse       = define("VolumeInUse",
		"%[1]s uses the volume %[2]s",
		"delete the VM, or detach the volume ('blixard vm update VM --detach-volume %[2]s --now')")
	VolumeLost   = define("VolumeLost", "the volume %[1]s is lost: %[2]s", "delete it, and create another one")
	VolumeMoving = define("VolumeMoving",
		"the volume %[1]s is moving to another host with its VM",
		"wait for the move to end ('blixard volume get %[1]s'), or cancel it")
	VolumeNotFound = define("VolumeNotFound", "found no volume named %[1]q", "'blixard volume list' shows the volumes")
	VolumeShrinks  = define("VolumeShrinks",
		"the volume %[1]s has %[2]s MiB, and can't be reduced to %[3]s",
		"create a smaller volume, and copy the data")
	VolumeStillDeleting = define("VolumeStillDeleting",
		"the old volume %[1]s is still being deleted: %[2]s",
		"wait for the end of the deletion, or use another name")
	VolumeWritten = define("VolumeWritten",
		"%[1]s uses the volume %[2]s",
		"stop that VM, or deploy both programs as one pod: one running VM can write to a volume, or several can read it")
	VolumesApart = define("VolumesApart",
		"the volume %[1]s is on %[2]s, and %[3]s is on %[4]s",
		"use another volume: all volumes of a VM must be on one host")
	ChangeNeedsRestart = define("ChangeNeedsRestart", "the change takes the %[2]s away from the running VM %[1]s",
		"add --now (restart in the API) to restart the VM with the change, or stop it first")
	SwitchWithoutRestart = define("SwitchWithoutRestart", "a switch takes the place of a restart, and the request has none", "also set restart")
	CannotSwitch         = define("CannotSwitch", "the VM %[1]s can't switch to its newest spec, because %[2]s",
		"deploy with --reboot, or use restart in the API")
	SecretNamed          = define("SecretNamed", "secret %[1]s", "")
	EarlierDiskElsewhere = define("EarlierDiskElsewhere", "the disk %[2]s has stayed on %[3]s, and the VM %[1]s has moved since",
		"move the VM back with 'blixard vm migrate %[1]s --offline --to %[3]s', or give the disk up with 'blixard volume delete %[4]s'")
	EarlierDiskLost = define("EarlierDiskLost", "the disk %[1]s of an earlier spec can't be used: %[2]s",
		"try again when it is back, or give it up with 'blixard volume delete %[3]s'")
	RollbackWouldDelete = define("RollbackWouldDelete", "that spec has --rm, and would delete the VM %[1]s, which does not run",
		"start the VM first, or make the other changes with 'blixard vm update %[1]s'")
	RollbackWithoutDisk = define("RollbackWithoutDisk", "the disk %[2]s of that spec no longer exists, and a rollback creates no disk",
		"give the spec to 'blixard vm update %[1]s', which creates an empty disk")
	DiskIsPersistent = define("DiskIsPersistent",
		"the disk %[2]s of %[1]s is persistent, and on_host_loss replace is only for ephemeral disks",
		"keep the data with on_host_loss wait or with copies; or give them up with 'blixard vm delete %[1]s', and create or deploy the VM again with replace")
)

// WaitFailed ends the wait for a VM. The arguments are what has happened, its cause, and the advice. If the advice begins
// with the remedy of a host, that is also a fourth argument. The state does not store this error: the template lets a client show its parts apart.
var WaitFailed = define("WaitFailed", "%[1]s: %[2]s", "%[3]s")
