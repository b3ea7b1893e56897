package exemption

// The accepted exemptions. A new one belongs here.
var (
	GuestOfOldCluster = add(Exemption{
		Name:     "GuestOfOldCluster",
		Excuses:  "A guest runs without a placement, on a machine that has not rejoined the restored cluster.",
		Page:     "spec/restore.md",
		Sentence: "A VM of the backup may still run on any machine of the old cluster, including one that joined later.",
	})
	FencedGuest = add(Exemption{
		Name:     "FencedGuest",
		Excuses:  "A suspended guest exists after its fence, without a placement or a reservation.",
		Page:     "dev/architecture.md",
		Sentence: "A suspended instance of a fenced epoch still holds memory and open files, but it never executes again.",
	})
	WronglyConfirmedOff = add(Exemption{
		Name:     "WronglyConfirmedOff",
		Excuses:  "A guest without a lease, or the halted one of a move, has no placement, after an operator has wrongly confirmed its machine as off.",
		Page:     "dev/architecture.md",
		Sentence: "Operators run `confirm-off` only for machines that are really off.",
	})
	KillAfterFence = add(Exemption{
		Name:     "KillAfterFence",
		Excuses:  "A host kills a suspended guest that should run, without a grace period.",
		Page:     "spec/leases.md",
		Sentence: "the host returns after its fence | The suspended instances are killed.",
	})
	StrandedHost = add(Exemption{
		Name:     "StrandedHost",
		Excuses:  "A healed host gets no lease until an operator rejoins it.",
		Page:     "spec/cluster.md",
		Sentence: "A host accepts only the servers that it has stored.",
	})
	ServerOfLastGrant = add(Exemption{
		Name:     "ServerOfLastGrant",
		Excuses:  "A host accepts a ticket of a former server, because it has had no Grant since the removal or the demotion.",
		Page:     "spec/security.md",
		Sentence: "A host has no state, so it accepts the servers in its last Grant, and other nodes only with a ticket.",
	})
	RenewalAfterQuorumStop = add(Exemption{
		Name:    "RenewalAfterQuorumStop",
		Excuses: "A planned stop of the quorum suspends a guest of another host, because the renewal interval is longer than the voter waits.",
		Page:    "spec/leases.md",
		Sentence: "The voter waits until each responding host has reported that, which takes about one renewal. " +
			"It waits at most 5 s, and at most 3 s without a leader.",
	})
	HostWithoutGrants = add(Exemption{
		Name:     "HostWithoutGrants",
		Excuses:  "A host whose lease has ended is suspect, although its heartbeats arrive.",
		Page:     "spec/cluster.md",
		Sentence: "`Unreachable,NoLease` means that the host reaches the servers, but their answers don't reach it.",
	})
	StopWithLostHost = add(Exemption{
		Name:     "StopWithLostHost",
		Excuses:  "A VM is stopped without a request, because the host with its data was removed as lost.",
		Page:     "spec/cluster.md",
		Sentence: "VMs with data stay stopped, because their disks are lost.",
	})
	DisplacedAnswer = add(Exemption{
		Name:     "DisplacedAnswer",
		Excuses:  "A request id expires early, because the cluster has too many answers.",
		Page:     "spec/requests.md",
		Sentence: "Above that number, the user with the most answers loses the oldest.",
	})
	DroppedEvent = add(Exemption{
		Name:     "DroppedEvent",
		Excuses:  "The replacement of a disk has no event, because a limit has dropped the event at once.",
		Page:     "spec/promises.md",
		Sentence: "The log and the events have a limited size.",
	})
	MissingDisk = add(Exemption{
		Name:     "MissingDisk",
		Excuses:  "A VM that should run stays down in a healed cluster, because a fault has taken its data.",
		Page:     "spec/promises.md",
		Sentence: "A missing disk or volume is never replaced by an empty one without a request.",
	})
	DependencyTimesOut = add(Exemption{
		Name:     "DependencyTimesOut",
		Excuses:  "A VM starts before its dependency is healthy.",
		Page:     "spec/dependencies.md",
		Sentence: "For all others, including an unhealthy one and one on a lost host, the VM waits up to 5 minutes.",
	})
	HungHolder = add(Exemption{
		Name:     "HungHolder",
		Excuses:  "A paused host loses its floating address.",
		Page:     "spec/networks.md",
		Sentence: "the holder hangs or sleeps | Its kernel removes the address after 10 s.",
	})
	HolderOfOldCluster = add(Exemption{
		Name:     "HolderOfOldCluster",
		Excuses:  "A restored cluster leaves a floating address on a host that is not ready.",
		Page:     "spec/networks.md",
		Sentence: "The holder keeps the address until it rejoins or is confirmed to be off, because only old hosts reach the VMs that still run.",
	})
	OldCloneOfHost = add(Exemption{
		Name:     "OldCloneOfHost",
		Excuses:  "On the clone of a host, a guest finds older data on its own disk, or gets the number of an attempt that has ended.",
		Page:     "spec/cluster.md",
		Sentence: "Never boot an old clone of a host: if the clone gets the leases, its VMs start with the old content of their disks.",
	})
	RecoveredVolume = add(Exemption{
		Name:     "RecoveredVolume",
		Excuses:  "A volume loses acknowledged writes by 'volume recover'.",
		Page:     "spec/copies.md",
		Sentence: "The writes that this copy lacks are lost, so the command asks first.",
	})
	RollbackWithoutWitness = add(Exemption{
		Name:     "RollbackWithoutWitness",
		Excuses:  "A guest starts on a copy that has gone back in time, while no in-sync copy is clearly newer.",
		Page:     "spec/promises.md",
		Sentence: "**A copy that goes back by less than about 2 s of writes** looks like one that has lost its power, and is believed.",
	})
	AcceptedBlock = add(Exemption{
		Name:    "AcceptedBlock",
		Excuses: "A guest finds an outdated block, which a user has accepted in place of an unreadable one.",
		Page:    "spec/promises.md",
		Sentence: "A mirror that lacks the block stays out of sync until the guest overwrites the block, or `volume repair --from HOST` accepts that " +
			"mirror's outdated version of it.",
	})
	NewCopySavesNothing = add(Exemption{
		Name:     "NewCopySavesNothing",
		Excuses:  "A mirror that is being filled overwrites a block without saving it.",
		Page:     "spec/promises.md",
		Sentence: "**A new copy** gets the writer's version, also of a rotten block.",
	})
	KillForDamagedDisk = add(Exemption{
		Name:     "KillForDamagedDisk",
		Excuses:  "A host ends a healthy guest whose file has shrunk or gone back in time.",
		Page:     "spec/copies.md",
		Sentence: "A writer's VM starts on another copy, and the file stays as an orphaned disk.",
	})
	PausedDeploy = add(Exemption{
		Name:     "PausedDeploy",
		Excuses:  "A failed deploy leaves the broken version, as its source asks.",
		Page:     "spec/deploy.md",
		Sentence: "`failure_action: pause` | a failure of this service rolls no restarted VM back",
	})
	FailedRollback = add(Exemption{
		Name:     "FailedRollback",
		Excuses:  "A failed deploy leaves the broken version, because the rollback of a replica has failed too, or another replica is down.",
		Page:     "spec/deploy.md",
		Sentence: "If a replica is down, can't be read or does not come back, the rest of its service stays as it is.",
	})
	DeployOfStoppedVM = add(Exemption{
		Name:     "DeployOfStoppedVM",
		Excuses:  "A deploy accepts a version that a stopped VM has not run, or does not wait for a replica that was stopped after an earlier deploy had restarted it.",
		Page:     "spec/deploy.md",
		Sentence: "A VM that you have stopped stays stopped, and changes at its next start.",
	})
	DefaultsFollowHosts = add(Exemption{
		Name:     "DefaultsFollowHosts",
		Excuses:  "The repetition of a deploy updates VMs, if the number of hosts has changed.",
		Page:     "spec/deploy.md",
		Sentence: "Deploy again after machines have joined or returned.",
	})
	DependencyWithoutHost = add(Exemption{
		Name:     "DependencyWithoutHost",
		Excuses:  "After a power cut, a VM may start before a dependency that has been without a host.",
		Page:     "spec/dependencies.md",
		Sentence: "fits on no host, or lacks a disk or a share;",
	})
	StoppedVMFollowsVolume = add(Exemption{
		Name:     "StoppedVMFollowsVolume",
		Excuses:  "A stopped VM loses its placement without a drain or a shutdown, because another VM has moved its replicated volume.",
		Page:     "spec/disks.md",
		Sentence: "moves; the other VM follows as after a failover",
	})
	SessionAwaitsHost = add(Exemption{
		Name:     "SessionAwaitsHost",
		Excuses:  "An ended session keeps its items while its temporary VM is being deleted on a host that stays broken.",
		Page:     "spec/promises.md",
		Sentence: "A VM keeps its placement until its host confirms the removal, or a fence covers its lease.",
	})
	NewerDiskWasDeleted = add(Exemption{
		Name:    "NewerDiskWasDeleted",
		Excuses: "A restored VM finds a disk that it had given up after the backup, because a user has deleted the newer one.",
		Page:    "spec/restore.md",
		Sentence: "After the confirmation, a volume or a VM's own disk is ready by itself if all old hosts have reported, " +
			"and the labels of its files agree on the newest one.",
	})
	SnapshotOfRemovedHost = add(Exemption{
		Name:     "SnapshotOfRemovedHost",
		Excuses:  "A snapshot disappears without a request, because its host was removed.",
		Page:     "spec/snapshots.md",
		Sentence: "Snapshots are on the host of the VM, and are lost with it.",
	})
	ContainerDependencyTimesOut = add(Exemption{
		Name:     "ContainerDependencyTimesOut",
		Excuses:  "A container starts before its dependency is healthy.",
		Page:     "spec/promises.md",
		Sentence: "`depends_on` orders the starts after a failover, a reboot, a power cut and a restore. The wait [has a limit](dependencies.md).",
	})
	RestoreBelievesLabels = add(Exemption{
		Name:     "RestoreBelievesLabels",
		Excuses:  "A restored cluster chooses a copy without some writes, after a file has gone back in time with its label.",
		Page:     "spec/copies.md",
		Sentence: "The copy with the newest label becomes the writer, once each host has reported or is removed, and all copies in that label are there.",
	})
	AcceptedDisk = add(Exemption{
		Name:     "AcceptedDisk",
		Excuses:  "A guest finds older data or none, by the choice of an operator after a restore.",
		Page:     "spec/promises.md",
		Sentence: "A VM starts with the newest data on each disk and volume, unless its owner gave them up.",
	})
	DiskAddedTwice = add(Exemption{
		Name:     "DiskAddedTwice",
		Excuses:  "A disk that a user adds after a restore is empty, although the lost cluster has written one of that name.",
		Page:     "spec/restore.md",
		Sentence: "Whatever was created later is forgotten, and its disks and snapshots are [orphaned](disks.md#orphaned-disks).",
	})
	KillForRevert = add(Exemption{
		Name:     "KillForRevert",
		Excuses:  "A guest gets no grace period if a snapshot is about to replace it.",
		Page:     "spec/promises.md",
		Sentence: "The restore of a snapshot kills the guest that runs.",
	})
	PortOfOtherProgram = add(Exemption{
		Name:     "PortOfOtherProgram",
		Excuses:  "A VM stays down, or its move fails, because another program has its forwarded port.",
		Page:     "spec/promises.md",
		Sentence: "The error for a flake's forwarded port that is in use names the port and the program.",
	})
	CopiesAwaitRestart = add(Exemption{
		Name:     "CopiesAwaitRestart",
		Excuses:  "Copies don't catch up under a guest that has started before its volume had copies.",
		Page:     "spec/promises.md",
		Sentence: "A running VM needs one restart to get its first copies.",
	})
	SurplusReplica = add(Exemption{
		Name:     "SurplusReplica",
		Excuses:  "A deploy restarts a replica while a surplus one is still down from an earlier deploy.",
		Page:     "spec/deploy.md",
		Sentence: "Replicas that are down come first. 4. Surplus VMs are deleted.",
	})
	ColdRegionWasWritten = add(Exemption{
		Name:     "ColdRegionWasWritten",
		Excuses:  "A block is overwritten without being saved, shortly after a revert or a repair has written its region.",
		Page:     "spec/promises.md",
		Sentence: "In a recent region the writer's version wins, also if it has rotted.",
	})
	LeaseEndsInCrash = add(Exemption{
		Name:     "LeaseEndsInCrash",
		Excuses:  "A guest that can't be suspended ends with its lease, because a crashed daemon returns too late.",
		Page:     "spec/promises.md",
		Sentence: "The kernel ends a VM at its deadline, even if the shim is stopped.",
	})
	LongLeaseInRestart = add(Exemption{
		Name:     "LongLeaseInRestart",
		Excuses:  "A planned restart outlasts a long lease that the settings have made shorter than 30 s and a renewal.",
		Page:     "spec/leases.md",
		Sentence: "stays on its host, because of its data or `on_host_loss: wait` | the long lease, 1 h | suspended or killed, as above",
	})
	UnknownSigner = add(Exemption{
		Name:     "UnknownSigner",
		Excuses:  "A host with a lease rejects the ticket of a leader that is not yet in its list of servers.",
		Page:     "spec/cluster.md",
		Sentence: "A host accepts only the servers that it has stored.",
	})
	VMWithDataStays = add(Exemption{
		Name:     "VMWithDataStays",
		Excuses:  "A VM with the long lease stays on a broken host, although a quorum works.",
		Page:     "spec/promises.md",
		Sentence: "A VM with local data stays on its lost host, unless it has `on_host_loss: replace`.",
	})
	GivenUpDisk = add(Exemption{
		Name:     "GivenUpDisk",
		Excuses:  "A guest finds an empty or older disk, because its owner has given the newer one up.",
		Page:     "spec/promises.md",
		Sentence: "A VM starts with the newest data on each disk and volume, unless its owner gave them up.",
	})
	DiskThatNeverRan = add(Exemption{
		Name:     "DiskThatNeverRan",
		Excuses:  "A host moves a disk to the trash that no user has deleted, and with which no guest has run.",
		Page:     "spec/disks.md",
		Sentence: "the host confirms that the VM has never run, and another host tries | goes to the trash",
	})
	ReplacedDisk = add(Exemption{
		Name:     "ReplacedDisk",
		Excuses:  "A host deletes a disk that no user has deleted, after on_host_loss has replaced it.",
		Page:     "spec/disks.md",
		Sentence: "with `replace`, the VM has lost its host | goes to the trash when the guest has run with the new disk",
	})
	OrphanedFile = add(Exemption{
		Name:     "OrphanedFile",
		Excuses:  "A host of a healed cluster keeps a file without a record.",
		Page:     "spec/volumes.md",
		Sentence: "A host keeps a volume that the cluster has no record of, for example after a restore of the cluster from an older backup.",
	})
	RottenBlock = add(Exemption{
		Name:     "RottenBlock",
		Excuses:  "A guest finds a rotten block in place of an acknowledged write.",
		Page:     "spec/copies.md",
		Sentence: "If a disk returns wrong bytes without an error, the guest gets them.",
	})
	FailingCopyIsNotVerified = add(Exemption{
		Name:     "FailingCopyIsNotVerified",
		Excuses:  "A retired mirror that fails and is out of sync is deleted, although it may differ.",
		Page:     "spec/promises.md",
		Sentence: "An in-sync copy is verified before it is deleted, but an out-of-sync copy is not, and neither is one that keeps failing.",
	})
	RecoveryWithoutTrace = add(Exemption{
		Name:     "RecoveryWithoutTrace",
		Excuses:  "The choice of a restored cluster is not tried with a backup from before the last recovery of a volume.",
		Page:     "spec/copies.md",
		Sentence: "A restore knows of a `volume recover` only from the copies that were written afterwards.",
	})
	VMWithoutLeaseStays = add(Exemption{
		Name:     "VMWithoutLeaseStays",
		Excuses:  "A VM that no lease ends stays on a broken host, although a quorum works.",
		Page:     "spec/promises.md",
		Sentence: "A VM without a lease leaves a lost host only after `confirm-off`.",
	})
	SplitVote = add(Exemption{
		Name:     "SplitVote",
		Excuses:  "An election with a split vote suspends VMs.",
		Page:     "spec/leases.md",
		Sentence: "The second election timeout may outlast the default lease, so VMs are suspended until their host has found the new leader.",
	})
	StalledShim = add(Exemption{
		Name:     "StalledShim",
		Excuses:  "A guest is suspended once during a drill, if its shim has been stalled since before that drill.",
		Page:     "spec/leases.md",
		Sentence: "The shim may suspend the VM until it has read the renewed lease.",
	})
	SourceOfStoppedVM = add(Exemption{
		Name:     "SourceOfStoppedVM",
		Excuses:  "A stopped VM is placed on any host that has its disks, so that they can move from there.",
		Page:     "spec/disks.md",
		Sentence: "A stopped VM without a host moves from the host that has its disks, and stays on that host if the move fails.",
	})
	BrokenReplica = add(Exemption{
		Name:     "BrokenReplica",
		Excuses:  "A drain leaves a replica that could move.",
		Page:     "spec/networks.md",
		Sentence: "A broken replica blocks the restart of the healthy ones.",
	})
	RestartWithoutConsent = add(Exemption{
		Name:     "RestartWithoutConsent",
		Excuses:  "A drain with live_only leaves a VM that fits on another host, but may be unable to move live.",
		Page:     "spec/migration.md",
		Sentence: "With `live_only`, a VM that can't move live keeps running on its host.",
	})
	CloseMemoryScores = add(Exemption{
		Name:     "CloseMemoryScores",
		Excuses:  "A full host restarts a VM although another one is slightly further above its reservation.",
		Page:     "spec/memory.md",
		Sentence: "Of two VMs that are closer than that, it may end either.",
	})
	NoBalloonDriver = add(Exemption{
		Name:     "NoBalloonDriver",
		Excuses:  "A guest keeps more memory than its spec has.",
		Page:     "spec/hypervisors.md",
		Sentence: "The guest needs the driver `virtio_balloon`.",
	})
	WithdrawalTimesOut = add(Exemption{
		Name:     "WithdrawalTimesOut",
		Excuses:  "A replica gets its stop signal while it has or gets connections, after its grace period or 5 s of a shutdown.",
		Page:     "spec/networks.md",
		Sentence: "The first two steps together take at most another `stop_grace`, and 5 s during a shutdown of the host.",
	})
	SeparatedNetwork = add(Exemption{
		Name:     "SeparatedNetwork",
		Excuses:  "A VM is placed where it can't reach another VM of its network.",
		Page:     "spec/networks.md",
		Sentence: "If the network is separated already, the host must reach most of its VMs.",
	})
	OrphanBlocksCopy = add(Exemption{
		Name:     "OrphanBlocksCopy",
		Excuses:  "A volume lacks a copy, and a host with an orphaned file of it gets none.",
		Page:     "spec/copies.md",
		Sentence: "Those hosts get no new copy until you have attached or deleted the file",
	})
	FoundFileExceedsDisk = add(Exemption{
		Name:     "FoundFileExceedsDisk",
		Excuses:  "A host has more disk space reserved than it has, and no entry except one that locates a volume has added to it.",
		Page:     "spec/backup.md",
		Sentence: "A found file keeps its size, and is reserved even if that exceeds the host's disk.",
	})
	RestoreEndsWork = add(Exemption{
		Name:     "RestoreEndsWork",
		Excuses:  "A restored cluster lacks a record that has only waited for the end of a VM, a session or a lost host.",
		Page:     "spec/backup.md",
		Sentence: "The files of VMs that were being deleted, of replaced disks and of unfinished imports become orphaned.",
	})
	FutureRequestID = add(Exemption{
		Name:     "FutureRequestID",
		Excuses:  "A new request id is refused, if its user has sent that revision or a later one before the log had it.",
		Page:     "spec/requests.md",
		Sentence: "the cluster has not reached REVISION yet",
	})
	UnnoticedDamage = add(Exemption{
		Name:     "UnnoticedDamage",
		Excuses:  "A copy that has shrunk or gone back in time counts as in sync for three more rounds of flushes.",
		Page:     "spec/promises.md",
		Sentence: "A copy that has shrunk or gone back in time counts as in sync until Blixard notices that.",
	})
	KillAfterBootTimeout = add(Exemption{
		Name:     "KillAfterBootTimeout",
		Excuses:  "A guest that is not ready two minutes after its start gets no grace period.",
		Page:     "spec/promises.md",
		Sentence: "If a hypervisor has not reported within two minutes that its VM runs, the host kills it without a grace period.",
	})
	KillWithoutAssignment = add(Exemption{
		Name:     "KillWithoutAssignment",
		Excuses:  "A guest gets no grace period if its host was removed as lost, or its placement has ended.",
		Page:     "spec/promises.md",
		Sentence: "A host kills a guest without a grace period if the host was removed as lost, or the VM is no longer placed there.",
	})
	BackoffAfterPause = add(Exemption{
		Name:     "BackoffAfterPause",
		Excuses:  "A host forgets the earlier failures of a VM, if its daemon was paused until the run looked stable.",
		Page:     "spec/promises.md",
		Sentence: "A run of one minute resets the delay between restarts, and a run counts until the daemon learns of its end.",
	})
	LeaseWithoutShim = add(Exemption{
		Name:     "LeaseWithoutShim",
		Excuses:  "A guest that has survived its shim keeps an outdated lease, and its host keeps trying to change that.",
		Page:     "spec/promises.md",
		Sentence: "The lease of a program that has survived its shim can't be changed.",
	})
	TightLease = add(Exemption{
		Name:     "TightLease",
		Excuses:  "An election suspends or ends a VM whose lease leaves less time after a missed renewal than the default one.",
		Page:     "spec/promises.md",
		Sentence: "An election may outlast a lease that is less than 3.2 s longer than the interval between renewals.",
	})
	SuspectBesideOtherBoot = add(Exemption{
		Name:     "SuspectBesideOtherBoot",
		Excuses:  "A host is suspect after half of the three renewals, if another boot then asks for its leases.",
		Page:     "spec/promises.md",
		Sentence: "A silent host is suspect after one and a half renewals if another boot of its machine asks for a lease.",
	})
	DataOnFullHost = add(Exemption{
		Name:     "DataOnFullHost",
		Excuses:  "A VM is placed on a host with a nearly full disk, which has one of its volumes, its snapshot, or the shares that tie it.",
		Page:     "spec/promises.md",
		Sentence: "A host with a nearly full disk still gets the VMs whose disks, volumes, shares or snapshot it has.",
	})
	UnfinishedPass = add(Exemption{
		Name:     "UnfinishedPass",
		Excuses:  "A VM overtakes one with a higher priority, during a pass over the waiting VMs that takes several entries.",
		Page:     "spec/promises.md",
		Sentence: "While 128 or more VMs wait, a new VM can take the room of one with a higher priority that the cluster has not tried again yet.",
	})
	TaskSetAside = add(Exemption{
		Name:     "TaskSetAside",
		Excuses:  "A field that the cluster derives, or takes from a report, is outdated, while the task that stores it is set aside after a failpoint.",
		Page:     "spec/upgrade.md",
		Sentence: "While a task is set aside, its VM or volume keeps what it has, and the records that the task would update stay as they are.",
	})
	CopiesAwaitReader = add(Exemption{
		Name:     "CopiesAwaitReader",
		Excuses:  "Copies don't catch up while a reader has the volume open.",
		Page:     "spec/promises.md",
		Sentence: "The copies of a volume don't catch up while a VM has it open read-only.",
	})
	RootDroppedBeforeSpec = add(Exemption{
		Name:     "RootDroppedBeforeSpec",
		Excuses:  "A host releases the last copy of a path that a new spec names, because the cluster had dropped that root before the spec's entry.",
		Page:     "spec/nix.md",
		Sentence: "A new VM or spec does not take back the release of a path on a host that the VM does not need.",
	})
	RootDroppedBeforeRestore = add(Exemption{
		Name:     "RootDroppedBeforeRestore",
		Excuses:  "A host releases the last copy of a path that the restored state does not list there, and that had no holder in the backup, or whose holders have released it since.",
		Page:     "spec/nix.md",
		Sentence: "A restore of the cluster's state does not take back a release either.",
	})
	ClockWasAhead = add(Exemption{
		Name:     "ClockWasAhead",
		Excuses:  "A backup or its report is late by at most the lead of a clock, which has stored a time for that subject.",
		Page:     "spec/backup.md",
		Sentence: "So a clock that was ahead delays a backup and its report by at most an hour.",
	})
	DeletionWithoutLock = add(Exemption{
		Name:     "DeletionWithoutLock",
		Excuses:  "A deleted backup counts as missing, because its server had lost the lock before it deleted.",
		Page:     "spec/backup.md",
		Sentence: "If the server is cut off from the cluster for 20 s just before it deletes, the backups may be reported as missing.",
	})
)
