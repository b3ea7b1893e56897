package exemption

// The accepted exemptions. A new one belongs here.
var (
	GuestOfOldCluster = add(Exemption{
		Name:     "GuestOfOldCluster",
		Excuses:  "A guest runs without a placement, on a machine that has not rejoined the restored cluster.",
		Page:     "spec/restore.md",
		Sentence: "A VM that the backup lists may still be running on any machine of the old cluster, even on a machine that joined after the backup.",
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
	LostRecord = add(Exemption{
		Name:     "LostRecord",
		Excuses:  "A host that has lost its record of a VM uses the number of an attempt again.",
		Page:     "spec/promises.md",
		Sentence: "The host restarts the VM, even one that had finished, and may count its attempts from 1 again.",
	})
	DamagedRecord = add(Exemption{
		Name:     "DamagedRecord",
		Excuses:  "A host forgets the start or the end of a VM whose record it has lost or failed to write, or whose run directory was deleted.",
		Page:     "spec/promises.md",
		Sentence: "The host restarts the VM, even one that had finished, and may count its attempts from 1 again.",
	})
	KillWithoutRunDir = add(Exemption{
		Name:     "KillWithoutRunDir",
		Excuses:  "A host kills a guest that it can't reach, because the run directory was deleted before the daemon started.",
		Page:     "spec/promises.md",
		Sentence: "After a restart of the daemon, the host can't reach that hypervisor, so it kills the VM after two minutes and starts it again.",
	})
	KillWithoutRecord = add(Exemption{
		Name:     "KillWithoutRecord",
		Excuses:  "A host that has lost its record of a VM kills the paused guest at once.",
		Page:     "spec/promises.md",
		Sentence: "A guest that is paused then is killed without a grace period.",
	})
	KillAfterFence = add(Exemption{
		Name:     "KillAfterFence",
		Excuses:  "A host kills a suspended guest that should run, without a grace period.",
		Page:     "spec/leases.md",
		Sentence: "a host returns after the leader has fenced it | The host kills its suspended VMs.",
	})
	StrandedHost = add(Exemption{
		Name:     "StrandedHost",
		Excuses:  "A healed host gets no lease until an operator rejoins it.",
		Page:     "spec/cluster.md",
		Sentence: "A host trusts only the servers in its own stored list of servers.",
	})
	ServerOfLastGrant = add(Exemption{
		Name:    "ServerOfLastGrant",
		Excuses: "A host accepts a ticket of a former server, because it has had no Grant since the removal or the demotion.",
		Page:    "spec/security.md",
		Sentence: "A host therefore trusts the servers that are listed in the newest answer to its requests for a [lease](leases.md), " +
			"and admits other nodes only with a [ticket](#tickets).",
	})
	RenewalAfterQuorumStop = add(Exemption{
		Name:    "RenewalAfterQuorumStop",
		Excuses: "A planned stop of the quorum suspends a guest of another host, because the renewal interval is longer than the voter waits.",
		Page:    "spec/leases.md",
		Sentence: "the voter waits until each responding host has confirmed that it holds the lease of 30 s, which takes about one renewal interval. The " +
			"voter waits at most 5 s, or at most 3 s if there is no leader.",
	})
	HostWithoutGrants = add(Exemption{
		Name:     "HostWithoutGrants",
		Excuses:  "A host whose lease has ended is suspect, although its heartbeats arrive.",
		Page:     "spec/cluster.md",
		Sentence: "The node status `Unreachable,NoLease` means that the host's messages reach the servers, but the servers' answers don't reach the host.",
	})
	StopWithLostHost = add(Exemption{
		Name:     "StopWithLostHost",
		Excuses:  "A VM is stopped without a request, because the host with its data was removed as lost.",
		Page:     "spec/cluster.md",
		Sentence: "VMs whose data were on the removed machine stay stopped, because their disks are lost.",
	})
	DisplacedAnswer = add(Exemption{
		Name:     "DisplacedAnswer",
		Excuses:  "A request id expires early, because the cluster has too many answers.",
		Page:     "spec/requests.md",
		Sentence: "Above that limit, the cluster forgets the oldest answer of the user with the most stored answers.",
	})
	DroppedEvent = add(Exemption{
		Name:     "DroppedEvent",
		Excuses:  "The replacement of a disk has no event, because a limit has dropped the event at once.",
		Page:     "spec/promises.md",
		Sentence: "The servers' Raft log and the cluster's list of events are limited in size.",
	})
	MissingDisk = add(Exemption{
		Name:     "MissingDisk",
		Excuses:  "A VM that should run stays down in a healed cluster, because a fault has taken its data.",
		Page:     "spec/promises.md",
		Sentence: "Blixard never replaces a missing disk or volume with an empty one unless a user requests that.",
	})
	DependencyTimesOut = add(Exemption{
		Name:     "DependencyTimesOut",
		Excuses:  "A VM starts before its dependency is healthy.",
		Page:     "spec/dependencies.md",
		Sentence: "A VM waits up to 5 minutes for any dependency that the list above doesn't exclude, even for one that is unhealthy or on a lost host.",
	})
	HungHolder = add(Exemption{
		Name:     "HungHolder",
		Excuses:  "A paused host loses its floating address.",
		Page:     "spec/networks.md",
		Sentence: "the holder hangs or sleeps | The holder's kernel removes the address from its interface after 10 s.",
	})
	HolderOfOldCluster = add(Exemption{
		Name:    "HolderOfOldCluster",
		Excuses: "A restored cluster leaves a floating address on a host that is not ready.",
		Page:    "spec/networks.md",
		Sentence: "The holder keeps the address until it rejoins or you confirm that it is off, because only the hosts of the old cluster can reach the " +
			"VMs that are still running.",
	})
	OldCloneOfHost = add(Exemption{
		Name:     "OldCloneOfHost",
		Excuses:  "On the clone of a host, a guest finds older data on its own disk, or gets the number of an attempt that has ended.",
		Page:     "spec/cluster.md",
		Sentence: "Never boot an old clone of a host's machine: if the cluster grants that clone the host's leases, the VMs start with the old content of their disks.",
	})
	RecoveredVolume = add(Exemption{
		Name:     "RecoveredVolume",
		Excuses:  "A volume loses acknowledged writes by 'volume recover'.",
		Page:     "spec/copies.md",
		Sentence: "The writes that the older copy lacks are lost, so `volume recover` asks for confirmation.",
	})
	RollbackWithoutWitness = add(Exemption{
		Name:    "RollbackWithoutWitness",
		Excuses: "A guest starts on a copy that has gone back in time, while no in-sync copy is clearly newer.",
		Page:    "spec/promises.md",
		Sentence: "**If a disk's copy is replaced by a version that lacks less than about 2 s of writes**, Blixard can't tell that from a power cut, and " +
			"still treats the copy as in sync.",
	})
	AcceptedBlock = add(Exemption{
		Name:    "AcceptedBlock",
		Excuses: "A guest finds an outdated block, which a user has accepted in place of an unreadable one.",
		Page:    "spec/promises.md",
		Sentence: "A mirror that still needs the unreadable block stays out of sync until the guest overwrites the block, or until you accept the mirror's " +
			"outdated version of the block with `volume repair --from HOST`.",
	})
	NewCopySavesNothing = add(Exemption{
		Name:     "NewCopySavesNothing",
		Excuses:  "A mirror that is being filled overwrites a block without saving it.",
		Page:     "spec/promises.md",
		Sentence: "**A new copy** of a disk is filled from the copy on the VM's host, including any silently corrupted blocks.",
	})
	KillForDamagedDisk = add(Exemption{
		Name:     "KillForDamagedDisk",
		Excuses:  "A host ends a healthy guest whose file has shrunk or gone back in time.",
		Page:     "spec/copies.md",
		Sentence: "If the damaged copy is the one on the VM's host (the writer), the VM starts on another copy, and the damaged file stays as an orphaned disk.",
	})
	PausedDeploy = add(Exemption{
		Name:     "PausedDeploy",
		Excuses:  "A failed deploy leaves the broken version, as its source asks.",
		Page:     "spec/deploy.md",
		Sentence: "`failure_action: pause` | if this service fails, the deploy rolls back none of the VMs that it has restarted",
	})
	FailedRollback = add(Exemption{
		Name:     "FailedRollback",
		Excuses:  "A failed deploy leaves the broken version, because the rollback of a replica has failed too, or another replica is down.",
		Page:     "spec/deploy.md",
		Sentence: "If a replica is down, if its state can't be read, or if it doesn't come back up, the rollback leaves the service's remaining replicas unchanged.",
	})
	DeployOfStoppedVM = add(Exemption{
		Name:     "DeployOfStoppedVM",
		Excuses:  "A deploy accepts a version that a stopped VM has not run, or does not wait for a replica that was stopped after an earlier deploy had restarted it.",
		Page:     "spec/deploy.md",
		Sentence: "A deploy doesn't start a VM that you have stopped, so that VM's changes take effect at its next start.",
	})
	DefaultsFollowHosts = add(Exemption{
		Name:     "DefaultsFollowHosts",
		Excuses:  "The repetition of a deploy updates VMs, if the number of hosts has changed.",
		Page:     "spec/deploy.md",
		Sentence: "Repeat a project's deploy after machines have joined the cluster or returned to it.",
	})
	DependencyWithoutHost = add(Exemption{
		Name:     "DependencyWithoutHost",
		Excuses:  "After a power cut, a VM may start before a dependency that has been without a host.",
		Page:     "spec/dependencies.md",
		Sentence: "A VM doesn't wait for a dependency that fits on no host, or whose disk or share is missing.",
	})
	StoppedVMFollowsVolume = add(Exemption{
		Name:     "StoppedVMFollowsVolume",
		Excuses:  "A stopped VM loses its placement without a drain or a shutdown, because another VM has moved its replicated volume.",
		Page:     "spec/disks.md",
		Sentence: "moves, and the stopped VM follows the volume, as it would after a failover",
	})
	SessionAwaitsHost = add(Exemption{
		Name:    "SessionAwaitsHost",
		Excuses: "An ended session keeps its items while its temporary VM is being deleted on a host that stays broken.",
		Page:    "spec/promises.md",
		Sentence: "A VM stays assigned to its host until that host confirms the VM's removal, or until a [fence](leases.md#when-the-leader-fences) has " +
			"ended the VM's lease permanently.",
	})
	NewerDiskWasDeleted = add(Exemption{
		Name:    "NewerDiskWasDeleted",
		Excuses: "A restored VM finds a disk that it had given up after the backup, because a user has deleted the newer one.",
		Page:    "spec/restore.md",
		Sentence: "After that confirmation, a volume or a VM's own disk becomes ready automatically if all old hosts have reported their disks, and the " +
			"labels agree on which of its files is the newest.",
	})
	SnapshotOfRemovedHost = add(Exemption{
		Name:     "SnapshotOfRemovedHost",
		Excuses:  "A snapshot disappears without a request, because its host was removed.",
		Page:     "spec/snapshots.md",
		Sentence: "A VM's host stores the VM's snapshots, so the snapshots are lost with that host.",
	})
	ContainerDependencyTimesOut = add(Exemption{
		Name:    "ContainerDependencyTimesOut",
		Excuses: "A container starts before its dependency is healthy.",
		Page:    "spec/promises.md",
		Sentence: "A VM waits for a failed dependency [only for a limited time](dependencies.md), and so does [a container in a pod](pods.md#supervision), " +
			"unless the container waits for a job to complete.",
	})
	RestoreBelievesLabels = add(Exemption{
		Name:    "RestoreBelievesLabels",
		Excuses: "A restored cluster chooses a copy without some writes, after a file has gone back in time with its label.",
		Page:    "spec/copies.md",
		Sentence: "A restored cluster continues with the copy whose label is newest, once every host has reported its copies or been removed, and all " +
			"copies that this label lists have been found.",
	})
	AcceptedDisk = add(Exemption{
		Name:     "AcceptedDisk",
		Excuses:  "A guest finds older data or none, by the choice of an operator after a restore.",
		Page:     "spec/promises.md",
		Sentence: "A VM starts with the newest data on each disk and volume, unless the VM's owner has chosen to give those data up",
	})
	DiskAddedTwice = add(Exemption{
		Name:     "DiskAddedTwice",
		Excuses:  "A disk that a user adds after a restore is empty, although the lost cluster has written one of that name.",
		Page:     "spec/restore.md",
		Sentence: "Resources that were created after the backup are forgotten, and their disks and snapshots are [orphaned](disks.md#orphaned-disks).",
	})
	KillForRevert = add(Exemption{
		Name:     "KillForRevert",
		Excuses:  "A guest gets no grace period if a snapshot is about to replace it.",
		Page:     "spec/promises.md",
		Sentence: "The revert kills the running guest, without a grace period.",
	})
	PortOfOtherProgram = add(Exemption{
		Name:     "PortOfOtherProgram",
		Excuses:  "A VM stays down, or its move fails, because another program has its forwarded port.",
		Page:     "spec/promises.md",
		Sentence: "If another program on the host occupies a port that a flake forwards, the error names the port and that program.",
	})
	CopiesAwaitRestart = add(Exemption{
		Name:     "CopiesAwaitRestart",
		Excuses:  "Copies don't catch up under a guest that has started before its volume had copies.",
		Page:     "spec/promises.md",
		Sentence: "A running VM must restart once before its disks are first copied to other hosts.",
	})
	SurplusReplica = add(Exemption{
		Name:     "SurplusReplica",
		Excuses:  "A deploy restarts a replica while a surplus one is still down from an earlier deploy.",
		Page:     "spec/deploy.md",
		Sentence: "The deploy restarts the replicas that are down before those that are up. 4. The deploy deletes the surplus VMs",
	})
	ColdRegionWasWritten = add(Exemption{
		Name:     "ColdRegionWasWritten",
		Excuses:  "A block is overwritten without being saved, shortly after a revert or a repair has written its region.",
		Page:     "spec/promises.md",
		Sentence: "In a recently written region, the copy on the VM's host overwrites the other copies, even if its own data are silently corrupted.",
	})
	LeaseEndsInCrash = add(Exemption{
		Name:     "LeaseEndsInCrash",
		Excuses:  "A guest that can't be suspended ends with its lease, because a crashed daemon returns too late.",
		Page:     "spec/promises.md",
		Sentence: "The host's kernel kills a VM at the end of the VM's lease, even if the VM's supervising process (the shim) is stopped.",
	})
	LongLeaseInRestart = add(Exemption{
		Name:    "LongLeaseInRestart",
		Excuses: "A planned restart outlasts a long lease that the settings have made shorter than 30 s and a renewal.",
		Page:    "spec/leases.md",
		Sentence: "can't fail over, because of its data or `on_host_loss: wait` | the long lease, 1 h | suspended; killed with `on_lease_end: kill` or on " +
			"a host that can't freeze VMs",
	})
	UnknownSigner = add(Exemption{
		Name:     "UnknownSigner",
		Excuses:  "A host with a lease rejects the ticket of a leader that is not yet in its list of servers.",
		Page:     "spec/cluster.md",
		Sentence: "A host trusts only the servers in its own stored list of servers.",
	})
	VMWithDataStays = add(Exemption{
		Name:     "VMWithDataStays",
		Excuses:  "A VM with the long lease stays on a broken host, although a quorum works.",
		Page:     "spec/promises.md",
		Sentence: "A VM with data that exist only on a lost host stays on that host, unless the VM sets `on_host_loss: replace`.",
	})
	GivenUpDisk = add(Exemption{
		Name:     "GivenUpDisk",
		Excuses:  "A guest finds an empty or older disk, because its owner has given the newer one up.",
		Page:     "spec/promises.md",
		Sentence: "A VM starts with the newest data on each disk and volume, unless the VM's owner has chosen to give those data up",
	})
	DiskThatNeverRan = add(Exemption{
		Name:     "DiskThatNeverRan",
		Excuses:  "A host moves a disk to the trash that no user has deleted, and with which no guest has run.",
		Page:     "spec/disks.md",
		Sentence: "a new VM fails to start on its first host, that host confirms that the VM has never run, and Blixard tries another host | goes to the trash",
	})
	ReplacedDisk = add(Exemption{
		Name:     "ReplacedDisk",
		Excuses:  "A host deletes a disk that no user has deleted, after on_host_loss has replaced it.",
		Page:     "spec/disks.md",
		Sentence: "a VM with `on_host_loss: replace` fails over, because its host is lost | goes to the trash once the guest has run with the new disk",
	})
	OrphanedFile = add(Exemption{
		Name:     "OrphanedFile",
		Excuses:  "A host of a healed cluster keeps a file without a record.",
		Page:     "spec/volumes.md",
		Sentence: "If the cluster has no record of a volume, for example after you restore the cluster from an older backup, the volume's host keeps the volume's file.",
	})
	RottenBlock = add(Exemption{
		Name:     "RottenBlock",
		Excuses:  "A guest finds a rotten block in place of an acknowledged write.",
		Page:     "spec/copies.md",
		Sentence: "If a host's disk returns wrong bytes without an error, the guest receives those bytes.",
	})
	FailingCopyIsNotVerified = add(Exemption{
		Name:    "FailingCopyIsNotVerified",
		Excuses: "A retired mirror that fails and is out of sync is deleted, although it may differ.",
		Page:    "spec/promises.md",
		Sentence: "Before Blixard deletes an in-sync copy of a disk, it compares that copy with the other copies. Blixard skips the comparison for a copy " +
			"that is out of sync or keeps failing.",
	})
	RecoveryWithoutTrace = add(Exemption{
		Name:     "RecoveryWithoutTrace",
		Excuses:  "The choice of a restored cluster is not tried with a backup from before the last recovery of a volume.",
		Page:     "spec/copies.md",
		Sentence: "A restored cluster can detect an earlier `volume recover` only from the copies that were written after that command.",
	})
	VMWithoutLeaseStays = add(Exemption{
		Name:    "VMWithoutLeaseStays",
		Excuses: "A VM that no lease ends stays on a broken host, although a quorum works.",
		Page:    "spec/promises.md",
		Sentence: "A VM that runs without a [lease](leases.md#the-lease-of-each-vm) leaves a lost host only after you confirm with `confirm-off` that the " +
			"host is switched off.",
	})
	SplitVote = add(Exemption{
		Name:     "SplitVote",
		Excuses:  "An election with a split vote suspends VMs.",
		Page:     "spec/leases.md",
		Sentence: "The default lease may expire before the second election timeout, so VMs are suspended until their host has found the new leader.",
	})
	StalledShim = add(Exemption{
		Name:     "StalledShim",
		Excuses:  "A guest is suspended once during a drill, if its shim has been stalled since before that drill.",
		Page:     "spec/leases.md",
		Sentence: "The shim may suspend the VM until the shim has read the renewed lease.",
	})
	SourceOfStoppedVM = add(Exemption{
		Name:    "SourceOfStoppedVM",
		Excuses: "A stopped VM is placed on any host that has its disks, so that they can move from there.",
		Page:    "spec/disks.md",
		Sentence: "If you move a stopped VM that is assigned to no host, the move starts from the host that stores the VM's disks, and the VM stays on " +
			"that host if the move fails.",
	})
	BrokenReplica = add(Exemption{
		Name:     "BrokenReplica",
		Excuses:  "A drain leaves a replica that could move.",
		Page:     "spec/networks.md",
		Sentence: "While one replica of a service is broken, a drain doesn't restart the service's healthy replicas.",
	})
	RestartWithoutConsent = add(Exemption{
		Name:     "RestartWithoutConsent",
		Excuses:  "A drain with live_only leaves a VM that fits on another host, but may be unable to move live.",
		Page:     "spec/migration.md",
		Sentence: "If a `DrainNode` request sets `live_only`, a VM that can't move live keeps running on the drained host.",
	})
	CloseMemoryScores = add(Exemption{
		Name:     "CloseMemoryScores",
		Excuses:  "A full host restarts a VM although another one is slightly further above its reservation.",
		Page:     "spec/memory.md",
		Sentence: "If the two VMs differ by less than a thousandth of the memory limit of all VMs together, the kernel may kill either VM.",
	})
	NoBalloonDriver = add(Exemption{
		Name:     "NoBalloonDriver",
		Excuses:  "A guest keeps more memory than its spec has.",
		Page:     "spec/hypervisors.md",
		Sentence: "To shrink its memory while it runs, a guest needs the driver `virtio_balloon`.",
	})
	WithdrawalTimesOut = add(Exemption{
		Name:    "WithdrawalTimesOut",
		Excuses: "A replica gets its stop signal while it has or gets connections, after its grace period or 5 s of a shutdown.",
		Page:    "spec/networks.md",
		Sentence: "Blocking new connections to a replica and waiting for its open ones (steps 1 and 2) together take at most the time `stop_grace`, and at " +
			"most 5 s while the host shuts down.",
	})
	SeparatedNetwork = add(Exemption{
		Name:     "SeparatedNetwork",
		Excuses:  "A VM is placed where it can't reach another VM of its network.",
		Page:     "spec/networks.md",
		Sentence: "If the hosts of a network's VMs already can't all reach each other, the host of a new VM needs to reach only most of those VMs.",
	})
	OrphanBlocksCopy = add(Exemption{
		Name:     "OrphanBlocksCopy",
		Excuses:  "A volume lacks a copy, and a host with an orphaned file of it gets none.",
		Page:     "spec/copies.md",
		Sentence: "A host with such an orphaned file receives no new copy of the volume until you restore or delete the file",
	})
	FoundFileExceedsDisk = add(Exemption{
		Name:     "FoundFileExceedsDisk",
		Excuses:  "A host has more disk space reserved than it has, and no entry except one that locates a volume has added to it.",
		Page:     "spec/backup.md",
		Sentence: "Each such file keeps its size, and Blixard reserves its space even if the host's reservations then exceed the capacity of its disk.",
	})
	RestoreEndsWork = add(Exemption{
		Name:     "RestoreEndsWork",
		Excuses:  "A restored cluster lacks a record that has only waited for the end of a VM, a session or a lost host.",
		Page:     "spec/backup.md",
		Sentence: "The files of VMs that were being deleted, of replaced disks and of unfinished imports become [orphaned disks](disks.md#orphaned-disks).",
	})
	FutureRequestID = add(Exemption{
		Name:     "FutureRequestID",
		Excuses:  "A new request id is refused, if its user has sent that revision or a later one before the log had it.",
		Page:     "spec/requests.md",
		Sentence: "the cluster has not reached that revision yet",
	})
	UnnoticedDamage = add(Exemption{
		Name:     "UnnoticedDamage",
		Excuses:  "A copy that has shrunk or gone back in time counts as in sync for three more rounds of flushes.",
		Page:     "spec/promises.md",
		Sentence: "The damaged copy counts as in sync until Blixard detects the truncation or the older version.",
	})
	KillAfterBootTimeout = add(Exemption{
		Name:     "KillAfterBootTimeout",
		Excuses:  "A guest that is not ready two minutes after its start gets no grace period.",
		Page:     "spec/promises.md",
		Sentence: "If the hypervisor has not reported within two minutes that the VM is running, the host kills the VM without a grace period.",
	})
	KillWithoutAssignment = add(Exemption{
		Name:     "KillWithoutAssignment",
		Excuses:  "A guest gets no grace period if its host was removed as lost, or its placement has ended.",
		Page:     "spec/promises.md",
		Sentence: "A host kills a guest without a grace period if the host was removed as lost, or if the VM is no longer assigned to that host.",
	})
	StopOfOneOffContinues = add(Exemption{
		Name:     "StopOfOneOffContinues",
		Excuses:  "A host stops a one-off that should run, by the order of a move or a drain that has been cancelled since.",
		Page:     "spec/run.md",
		Sentence: "The host completes a stop that it has begun before it learns of the cancellation, and the VM fails as `Interrupted`.",
	})
	BackoffAfterPause = add(Exemption{
		Name:     "BackoffAfterPause",
		Excuses:  "A host forgets the earlier failures of a VM, if its daemon was paused until the run looked stable.",
		Page:     "spec/promises.md",
		Sentence: "That delay is reset once the VM has run for a minute, measured until the daemon notices that the VM has ended.",
	})
	LeaseWithoutShim = add(Exemption{
		Name:     "LeaseWithoutShim",
		Excuses:  "A guest that has survived its shim keeps an outdated lease, and its host keeps trying to change that.",
		Page:     "spec/promises.md",
		Sentence: "The host can't change the lease of a program that has outlived its shim",
	})
	TightLease = add(Exemption{
		Name:     "TightLease",
		Excuses:  "An election suspends or ends a VM whose lease leaves less time after a missed renewal than the default one.",
		Page:     "spec/promises.md",
		Sentence: "A lease may expire during an election if the lease exceeds the renewal interval by less than 3.2 s.",
	})
	SuspectBesideOtherBoot = add(Exemption{
		Name:     "SuspectBesideOtherBoot",
		Excuses:  "A host is suspect after half of the three renewals, if another boot then asks for its leases.",
		Page:     "spec/promises.md",
		Sentence: "One and a half intervals without a heartbeat are enough if the same machine requests a lease from a different boot.",
	})
	DataOnFullHost = add(Exemption{
		Name:     "DataOnFullHost",
		Excuses:  "A VM is placed on a host with a nearly full disk, which has one of its volumes, its snapshot, or the shares that tie it.",
		Page:     "spec/promises.md",
		Sentence: "Blixard still places a VM on a host with a nearly full disk if that host stores the VM's disks, volumes, shares or snapshot.",
	})
	TaskSetAside = add(Exemption{
		Name:    "TaskSetAside",
		Excuses: "A field that the cluster derives, or takes from a report, is outdated, while the task that stores it is set aside after a failpoint.",
		Page:    "spec/upgrade.md",
		Sentence: "While a bug keeps a task from running, the task's VM or volume keeps everything that is assigned to it, and the records that the task " +
			"would update stay unchanged.",
	})
	RootDroppedBeforeSpec = add(Exemption{
		Name:     "RootDroppedBeforeSpec",
		Excuses:  "A host releases the last copy of a path that a new spec names, because the cluster had dropped that root before the spec's entry.",
		Page:     "spec/nix.md",
		Sentence: "A new VM or spec that uses a store path doesn't cancel the order to remove that path's GC root from a host that the VM doesn't need.",
	})
	RootDroppedBeforeRestore = add(Exemption{
		Name:     "RootDroppedBeforeRestore",
		Excuses:  "A host releases the last copy of a path that the restored state does not list there, and that had no holder in the backup, or whose holders have released it since.",
		Page:     "spec/nix.md",
		Sentence: "Restoring the cluster's state doesn't cancel an order to remove a GC root either.",
	})
	ClockWasAhead = add(Exemption{
		Name:     "ClockWasAhead",
		Excuses:  "A backup or its report is late by at most the lead of a clock, which has stored a time for that subject.",
		Page:     "spec/backup.md",
		Sentence: "A clock that was set ahead can therefore delay a backup, and the report that the backup is overdue, by at most an hour.",
	})
	DeletionWithoutLock = add(Exemption{
		Name:    "DeletionWithoutLock",
		Excuses: "A deleted backup counts as missing, because its server had lost the lock before it deleted.",
		Page:    "spec/backup.md",
		Sentence: "If the server that runs the deletion is cut off from the cluster for 20 s just before it deletes the backups, Blixard may report those " +
			"backups as missing.",
	})
)
