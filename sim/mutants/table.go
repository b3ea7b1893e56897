package mutants

import (
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim"
)

// The names of the promises that the simulator checks.
const (
	oneDisk      = "one copy of a server counts"
	waitsForMove = "a moved server waits for the others"
	keepsServer  = "only an outdated copy is refused"

	panics      = "nothing panics"
	stops       = "a node stops only when its disk does"
	opens       = "a node opens what its disk holds"
	histories   = "histories are linearizable"
	lost        = "acknowledged is never lost"
	firstAnswer = "a retry gets the first answer"
	requestOnce = "a request is executed once"
	conditions  = "a condition is checked"
	states      = "equal state at equal index"
	leaders     = "one leader a term"
	logs        = "logs match"
	capacity    = "capacity is never exceeded"
	ledger      = "the ledger is the sum of the VMs"
	twoCopies   = "never two copies"
	placed      = "a live VM is where it is placed"
	mayBe       = "a VM is placed where it may be"
	addressed   = "an address is one VM's"
	hasAddress  = "what lives has its address"
	inUse       = "addresses in use are those that VMs have"
	ports       = "a port leads to one VM"
	device      = "a device is one VM's"
	volumes     = "a VM that waits is not taken from its host"
	oneWriter   = "no volume is open twice"
	withVolume  = "a VM runs where its volumes are"
	holds       = "what lives has its volumes"
	hasWrites   = "a volume has every acknowledged write"
	noVolume    = "an incomplete copy is not used as a volume"
	notEmpty    = "an empty volume never replaces data"
	byName      = "a volume goes by its name only"
	newestBytes = "a VM sees the newest bytes that it has written to its disks"
	keepsBytes  = "the newest bytes of a disk are kept"
	roots       = "what runs keeps its root"
	builds      = "a build matches its spec"
	rollback    = "a rollback restores the previous spec"
	needs       = "what VMs need is known"
	once        = "an instance is forked once"
	timer       = "no fork before the timer stands"
	revived     = "a lapsed lease is never revived"
	tooLong     = "a lease is no longer than it is"
	undisturbed = "no VM is ended that should run"
	policy      = "restarts follow the policy"
	atRest      = "desired equals observed"
	keeps       = "a host keeps its contract"
	quorum      = "a quorum is enough"
	raised      = "a level is raised when every member knows it"
	beyond      = "no server applies beyond its level"
	repeatable  = "the same seed gives the same run"
	watched     = "a watcher knows what is there"
	inTurn      = "a higher priority is placed first"
	drains      = "a drain keeps to its bound"
	drainsMay   = "a drain moves what it may"
	oneMoment   = "a snapshot is of one moment"
	setAside    = "a snapshot that a restored cluster does not know is kept"
	hasShares   = "a VM has its shares where it runs"
	ownBoot     = "a guest continues from its own boot"
	fewBoots    = "a host keeps few saved boots"
	isThere     = "what is ready is there"
	isGone      = "what is forgotten is gone"
	backedUp    = "what is brought back is what was backed up"
	restoreOnce = "a restore is done once"
	accounted   = "what runs is accounted"
	asked       = "what is accounted is what was asked"
	oneImage    = "a tag names one image"
	keepsTag    = "a tag changes only on request"
	keepsImage  = "a VM keeps its image and its kernel"
	layerCounts = "a layer counts with the overcommit factor"
	pathVolume  = "each VOLUME path has a volume"
	// Promises that stories exercise.
	handed  = "a guest never continues after its hand-over"
	memory  = "a guest continues with its memory"
	wrote   = "the running copy has every acknowledged write"
	noRight = "who has no right to run does not"
	stays   = "what has left is not called back"
	held    = "what is left of a VM is held"
	adopted = "what runs is taken over by a restarted daemon"
	unwell  = "a VM is restarted for its own sickness, and no other"
	emptied = "a drained host is emptied, and restored"
	resumed = "what its host has ended is started again"
	served  = "a VM ends with what serves its shares"
	stopped = "a stopped VM is stopped within its grace"
)

// The promises of the checker of access.
const (
	withinRights  = "no right is exceeded"
	spentOnce     = "an invitation admits one key"
	ticketNeeded  = "a host gets only the tickets that its VMs need"
	ticketGiven   = "a node gets the tickets that its orders require"
	ticketExpires = "a ticket expires"
	onlyMembers   = "what is removed or unknown does not act"
	notForged     = "a forged message has no effect"
)

// All lists the planted bugs, grouped by subject.
var All = []Mutant{
	// Live migrations.
	{
		Name: "TargetRunsEarly", What: "a target is told that it may run before the switch",
		Caught: []string{twoCopies, noRight, placed, memory}, Story: liveMigration,
	},
	{
		Name: "SwitchUnchecked", What: "a switch is applied whatever has become of its migration",
		Caught: []string{twoCopies, placed, memory}, Story: lastPieceLost,
	},
	{
		Name: "HandedOverStarts", What: "a source starts a VM again that it has handed over, while the switch may be on its way",
		Caught: []string{twoCopies, placed}, Story: sourceDiesHandedOver,
	},
	{
		Name: "HandedOverGoesOn", What: "a source resumes a guest that it has handed over, when the move has ended",
		Caught: []string{handed, twoCopies}, Story: targetDiesLoaded,
	},
	{
		Name: "CancelledTooLate", What: "a move is called off after its hand-over, and its VM is restarted needlessly",
		Caught: []string{stays}, Story: cancelAfterHandover,
	},
	{
		Name: "TargetFreedEarly", What: "what a target holds is free before it has removed the VM",
		Caught: []string{held, atRest}, Story: cancelMigration,
	},
	{
		Name: "MirrorUnsettled", What: "a guest is handed over when its disks' mirrors are in step, and not once they have come to their end",
		Caught: []string{wrote, newestBytes}, Story: liveMigration,
	},
	{
		Name: "VolumeBeforeSwitch", What: "a volume is its target's when its VM is handed over, before the switch",
		Caught: []string{withVolume}, Story: volumeMigration,
	},
	{
		Name: "CopyUnmarked", What: "what comes of a volume bears no mark, and stays when its move has ended",
		Caught: []string{atRest, noVolume}, Story: volumeStays, Config: sim.Config{Patience: storyPatience},
	},
	{
		Name: "LeftBehindEarly", What: "what a source had of a volume goes with the switch, before the target has said that it has all of it",
		Caught: []string{byName}, Story: volumeTargetLags,
	},
	{
		Name: "MirrorUnsynced", What: "a target says that it has a guest before what has come of its volume is on the disk",
		Caught: []string{hasWrites}, Story: volumeLosesPower,
	},
	{
		Name: "RootLeftEarly", What: "a source releases what Nix built once a guest was handed over, and not when it is removed",
		Caught: []string{roots}, Story: nixMigration,
	},
	{
		Name: "WaitsWithoutClosure", What: "a target is told to wait for a guest before it has what Nix built for it",
		Caught: []string{roots}, Story: nixMigration,
	},
	// Watches.
	{
		Name: "WatchSkips", What: "a watch begins one revision too late",
		Caught: []string{watched},
	},
	{
		Name: "WatchForgets", What: "what was removed is not remembered for those who watch",
		Caught: []string{watched},
	},
	// The disk, and Raft's use of it.
	{
		Name: "AnswersBeforeSync", What: "what claims that entries are durable leaves before they are",
		Caught: []string{panics, lost, states, leaders, logs, histories, opens}, Harder: sim.SlowDisksAndCrashes,
	},
	{
		Name: "EarlyAck", What: "the disk says durable before it is",
		Caught: []string{panics, lost, states, leaders, logs, histories, opens, stops}, Harder: sim.SlowDisksAndCrashes,
	},
	{
		Name: "VoteForgotten", What: "the vote of a server is not stored",
		Caught: []string{leaders}, Story: votesTwice,
	},
	{
		Name: "ConfChangeEarly", What: "changes of the configuration are used before they are committed, several at a time",
		Caught: []string{states, leaders, histories, lost, panics}, Story: twoServersLeave, Config: fiveServers,
	},
	{
		Name: "HardStateFirst", What: "the hard state is durable before the entries that it speaks of",
		Caught: []string{panics, opens}, Harder: sim.SlowDisksAndCrashes,
	},
	{
		Name: "AppliedBeyondCommit", What: "the state on disk is ahead of the commit index beside it, and is not repaired",
		Caught: []string{panics, opens}, Harder: sim.Crashes,
	},
	{
		Name: "BatchOutOfOrder", What: "the operations of a batch take effect in the wrong order",
		Caught: []string{opens, panics, states, logs, lost}, Harder: sim.Crashes,
	},
	{
		Name: "AppliedApart", What: "the applied index is in another transaction than what was applied",
		Caught: []string{states, panics, opens}, Harder: sim.SlowDisksAndCrashes,
	},
	{
		Name: "CutBeyondDurable", What: "the log is cut beyond the durable state",
		Caught: []string{opens, panics, stops}, Harder: sim.ShortLog,
	},
	// Snapshots.
	{
		Name: "NewerSnapshot", What: "a snapshot carries newer records than its index says",
		Caught: []string{states}, Harder: sim.ShortLog,
	},
	{
		Name: "SnapshotMissesTable", What: "a snapshot leaves out the answers to requests",
		Caught: []string{states}, Harder: sim.ShortLog,
	},
	{
		Name: "RestoreMerges", What: "a snapshot is added to the old state instead of replacing it",
		Caught: []string{states, opens, panics}, Harder: sim.ShortLog,
	},
	// Clients.
	{
		Name: "NoDedupe", What: "every attempt of a client has a request id of its own",
		Caught: []string{histories, rollback}, Harder: sim.BusyAndCrashes, Few: true,
	},
	{
		Name: "ConflictUnseen", What: "a change is made to a VM that another user has changed since it was read",
		Caught: []string{conditions},
	},
	{
		Name: "ReportsConflict", What: "a change is refused because a host has reported since the VM was read",
		Caught: []string{conditions},
	},
	{
		Name: "LabelsForgotten", What: "an update of a spec forgets the labels in the same request",
		Caught: []string{"a request has its effect", lost},
	},
	{
		Name: "ClockInRequestID", What: "request ids begin with the time by the client's clock",
		Caught: []string{firstAnswer},
	},
	{
		Name: "FloorIsRevision", What: "forgetting an answer raises the floor to the revision of its request, not to its index",
		Caught: []string{requestOnce}, Harder: sim.LateCopies,
	},
	{
		Name: "RefusalNotRemembered", What: "the refusal of an expired request is not remembered",
		Caught: []string{requestOnce}, Harder: sim.LateCopies,
	},
	{
		Name: "RestoreWithoutFloor", What: "a restored cluster executes requests from before the restore",
		Caught: []string{requestOnce}, Harder: sim.Disasters,
	},
	{
		Name: "LoggedTimeIsWallTime", What: "what was answered is forgotten by a wall clock",
		Caught: []string{firstAnswer},
	},
	{
		Name: "AnswersByOrder", What: "an answer goes to the oldest request",
		Caught: []string{histories, "a request is answered in time", panics}, Harder: sim.Lagging,
	},
	{
		Name: "StaleRead", What: "linearizable reads are answered from the server's own copy",
		Caught: []string{histories}, Harder: sim.Lagging,
	},
	{
		Name: "LeaderReadsLocally", What: "who believes to lead answers reads at once",
		Caught: []string{histories}, Story: oldLeaderReads,
	},
	{
		Name: "LeaseRead", What: "a leader reads for as long as no other server can have been elected, by its own clock",
		Caught: []string{histories}, Story: oldLeaderReads,
	},
	{
		Name: "AloneReadsAtOnce", What: "a server that votes alone answers reads before it has applied the entries from before its restart",
		Caught: []string{histories}, Story: singleServerRestarts, Config: sim.Config{Servers: 1},
	},
	{
		Name: "ReadBeforeApplied", What: "a read is answered before the state is as new as was promised",
		Caught: []string{histories}, Harder: sim.LossyNetwork,
	},
	{
		Name: "UidByName", What: "a VM's uid is made from its name",
		Caught: []string{histories, once, placed, twoCopies},
	},
	{
		Name: "AnswersOnlyTheKnown", What: "a server answers only servers that are in its state",
		Caught: []string{atRest}, Story: unknownLeader, Config: aSpareServer,
	},
	// Upgrades.
	{
		Name: "ChangeWithoutLevel", What: "a newer binary applies entries in its own way before the cluster is at its level",
		Caught: []string{states}, Harder: sim.Upgrades,
	},
	{
		Name: "BehindGoesOn", What: "a binary that is older than its cluster applies what it does not know",
		Caught: []string{beyond}, Harder: sim.Upgrades,
	},
	{
		Name: "ServersRaise", What: "the cluster is raised when its servers are upgraded, whatever its hosts are",
		Caught: []string{raised}, Harder: sim.Upgrades,
	},
	// The state.
	{
		Name: "Misheard", What: "one server gets other log entries than the rest",
		Caught: []string{logs, states}, Few: true,
	},
	{
		Name: "BigFacts", What: "hosts claim twice the memory that they have",
		Caught: []string{capacity}, Few: true, Harder: sim.Crowded,
	},
	{
		Name: "MemoryIgnored", What: "placement does not look at memory",
		Caught: []string{capacity}, Harder: sim.Crowded,
	},
	{
		Name: "PriorityIgnored", What: "what waits for a host is placed oldest first, whatever its priority",
		Caught: []string{inTurn}, Story: hostLossWithPriorities,
	},
	// Shares.
	{
		Name: "SharesIgnored", What: "placement does not look at who can serve a folder",
		Caught: []string{hasShares}, Harder: sim.Shares,
	},
	{
		Name: "FolderIgnored", What: "placement does not look at which folders a host allows",
		Caught: []string{hasShares}, Harder: sim.Shares,
	},
	{
		Name: "ShareLossUnseen", What: "a guest lives on whose folders nothing serves any more",
		Caught: []string{served}, Story: losesShares,
	},
	// Warm starts.
	{
		Name: "BootOfAnotherSpec", What: "a guest continues from a boot that was saved with another spec",
		Caught: []string{ownBoot}, Harder: sim.WarmStarts,
	},
	{
		Name: "InterruptedIsFault", What: "a VM whose warm start its daemon's end has interrupted counts as failed",
		Caught: []string{resumed}, Story: crashInWarmStart,
	},
	{
		Name: "RebootIsFailure", What: "a guest's reboot counts as a failure of its VM",
		Caught: []string{atRest}, Story: rebootsOnce, Config: sim.Config{Patience: storyPatience},
	},
	{
		Name: "WarmUntold", What: "a guest keeps its old identity when the daemon ends during a warm start",
		Caught: []string{atRest}, Story: crashAfterWarmStart, Config: sim.Config{Patience: storyPatience},
	},
	{
		Name: "BootsUnbounded", What: "a host keeps every boot that it has saved",
		Caught: []string{fewBoots}, Harder: sim.WarmStarts,
	},
	// Health.
	{
		Name: "HealthIgnored", What: "a VM that is not well is not restarted",
		Caught: []string{unwell}, Story: unhealthyGuest,
	},
	{
		Name: "StalledIsSick", What: "a probe during which the host was paused counts against the VM",
		Caught: []string{unwell}, Story: stalledHost,
	},
	// Requests, events and explanations.
	{
		Name: "DryRunCreates", What: "a creation with validate_only creates the VM",
		Caught: []string{"a refusal or a dry run changes nothing"}, Harder: sim.Exploring,
	},
	{
		Name: "AnonymousDeletion", What: "the event of a deletion names no user",
		Caught: []string{"an important change has an event"},
	},
	{
		Name: "ExplainIgnoresLoad", What: "an explanation treats each host as empty",
		Caught: []string{"an explanation agrees with the scheduler"}, Story: drainWithoutRoom, Config: sim.Config{Servers: 1},
	},
	{
		Name: "GraceShortened", What: "a guest is killed half a second before the end of its grace period",
		Caught: []string{"a guest gets its grace period"},
	},
	{
		Name: "AssignmentsRepeated", What: "each Grant has all assignments of its host",
		Caught: []string{"a converged cluster is quiet"},
	},
	{
		Name: "LargeEntryCut", What: "an entry that changes more than one batch holds loses a record on the disk",
		Caught: []string{states, opens}, Harder: sim.LargeSpecs,
	},
	// Drains.
	{
		Name: "DrainWithoutRoom", What: "a drain stops a VM that fits on no other host",
		Caught: []string{drainsMay}, Story: drainWithoutRoom, Config: sim.Config{Servers: 1},
	},
	{
		Name: "DrainReleasesEarly", What: "a VM that leaves a drained host is placed elsewhere before the host has acknowledged",
		Caught: []string{twoCopies, placed}, Story: drainAndRestore,
	},
	{
		Name: "DrainForgets", What: "a drain does not continue when something has become free",
		Caught: []string{emptied}, Story: drainAndRestore,
	},
	{
		Name: "DrainUnbounded", What: "a drain moves all VMs at once",
		Caught: []string{drains}, Story: drainAndRestore,
	},
	{
		Name: "DrainMovesLocal", What: "a drain moves VMs that wait for their host",
		Caught: []string{drainsMay, volumes}, Story: drainAndRestore,
	},
	{
		Name: "HeldForEver", What: "what a drain has stopped does not start when its host is restored",
		Caught: []string{emptied}, Story: drainAndRestore,
	},
	// Networks.
	{
		Name: "AddressTwice", What: "an address is assigned although it is in use",
		Caught: []string{addressed},
	},
	{
		Name: "AddressLeaked", What: "the addresses of a VM that is gone are not given back",
		Caught: []string{inUse},
	},
	{
		Name: "AddressFreedEarly", What: "the addresses of a VM are given back when it is to be deleted, while it lives",
		Caught: []string{hasAddress},
	},
	{
		Name: "PortsIgnored", What: "placement does not look whose a port is",
		Caught: []string{ports}, Harder: sim.Crowded,
	},
	{
		Name: "PortSpaceIgnored", What: "placement does not look whose a port is on the other node of a machine",
		Caught: []string{ports}, Harder: sim.Crowded,
	},
	{
		Name: "MoveWithinOneMachine", What: "a VM is moved live to a node whose ports it needs where it is",
		Caught: []string{ports}, Harder: func(c *sim.Config) { sim.Migrations(c); c.Mix.SharedPorts = true },
	},
	{
		Name: "DeviceTwice", What: "placement does not look whose a device is",
		Caught: []string{device},
	},
	{
		Name: "DeviceFreedEarly", What: "an update gives away the devices that the spec before may still run with",
		Caught: []string{device}, Story: releaseDevice,
	},
	{
		Name: "CordonIgnored", What: "placement does not look whether a node is cordoned",
		Caught: []string{mayBe}, Story: cordonedHosts,
	},
	{
		Name: "LabelsIgnored", What: "placement does not look at labels",
		Caught: []string{mayBe}, Story: requiredLabels,
	},
	{
		Name: "CreditTwice", What: "what a stopped VM held is given back twice",
		Caught: []string{ledger},
	},
	{
		Name: "NotFreed", What: "VMs that wait are not looked at when something is freed",
		Caught: []string{atRest, quorum}, Harder: sim.Crowded,
	},
	{
		Name: "MapOrder", What: "peers hear of a death in the order of a map",
		Caught: []string{repeatable}, Harder: sim.Crashes, Twice: true, Few: true,
	},
	// Leases, fences and what they release.
	{
		Name: "FencesWhomItHeard", What: "a leader fences only hosts that it has heard of itself",
		Caught: []string{quorum}, Harder: sim.QuorumOnly,
	},
	{
		Name: "NoTimer", What: "the kernel's timer does not ring, so a stopped shim outlives its deadline",
		Caught: []string{twoCopies, placed}, Story: frozenHost, Few: true,
	},
	{
		Name: "WallTimer", What: "the kernel's timer goes by the wall clock",
		Caught: []string{twoCopies, placed}, Story: wallClockBack,
	},
	{
		Name: "LateGrant", What: "a Grant counts for the newest Sync, whatever Sync it answers",
		Caught: []string{twoCopies, placed}, Story: lateGrant, Config: quickRenewal,
	},
	{
		Name: "LeaseFromAnswer", What: "a lease begins when the Grant arrives, not when the Sync was sent",
		Caught: []string{"a lease begins with its Sync"},
	},
	{
		Name: "LocalLease", What: "a host chooses the length of its lease",
		Caught: []string{tooLong},
	},
	{
		Name: "ReviveLease", What: "a lease page that has passed is extended",
		Caught: []string{revived}, Story: restartAfterLapse,
	},
	{
		Name: "GrantAcrossReboot", What: "a Grant to the boot before is taken, and nonces begin again",
		Caught: []string{twoCopies, placed}, Story: grantAcrossReboot, Config: oneServer,
	},
	{
		Name: "RebootAtOnce", What: "another boot of a host gets an epoch at once, while the one before may be alive",
		Caught: []string{placed, twoCopies}, Story: clonedHost, Config: spareHost,
	},
	{
		Name: "GrantWhileFencing", What: "an epoch is granted between the proposal of its fence and the fence",
		Caught: []string{twoCopies, placed}, Story: grantWhileFencing, Config: shortLeases,
	},
	{
		Name: "GrantByBelief", What: "who believes to lead grants without asking a quorum",
		Caught: []string{twoCopies, placed}, Story: deposedLeaderGrants, Config: oneMoreHost,
	},
	{
		Name: "RestoreStartsAtOnce", What: "a restored cluster does not wait for what the backup does not know",
		Caught: []string{twoCopies, placed}, Harder: sim.Disasters,
	},
	{
		Name: "StraysForgotten", What: "an operator's confirmation after a restore covers hosts that respond, whatever runs there",
		Caught: []string{twoCopies, placed}, Harder: sim.Disasters,
	},
	{
		Name: "OwnLeaseForgotten", What: "the wait after a restore covers only those leases of VMs that are placed in the backup",
		Caught: []string{twoCopies, placed}, Story: ownLeaseAfterBackup, Config: shortLongLease,
	},
	{
		Name: "SettingsShortenRestore", What: "the wait after a restore follows the present settings",
		Caught: []string{twoCopies, placed}, Story: ownLeaseAfterBackup, Config: shortLongLease,
	},
	{
		Name: "SettledTooSoon", What: "the wait after a restore ends with the first leader's short window",
		Caught: []string{twoCopies, placed}, Harder: sim.Disasters,
	},
	{
		Name: "FenceBeforeWindow", What: "a fence counts however long its proposer has waited",
		Caught: []string{twoCopies, placed}, Story: hastyFence,
	},
	{
		Name: "ShorterAtOnce", What: "a shorter lease takes effect before its host has received it",
		Caught: []string{twoCopies, placed, tooLong}, Story: shortenLease,
	},
	{
		Name: "FenceOfOldTerm", What: "a fence counts in whatever term it was appended",
		Caught: []string{twoCopies, placed}, Story: oldFence,
	},
	{
		Name: "NewLeaderFencesAtOnce", What: "a new leader fences hosts that it has not heard of yet",
		Caught: []string{twoCopies, placed},
	},
	{
		Name: "DriftForgotten", What: "the window is too short for clocks that differ",
		Caught: []string{twoCopies, placed}, Story: clocksDiffer, Config: oneServerSlowDeaths,
	},
	{
		Name: "RaisedKillTimeIgnored", What: "the window leaves the default time for a kill, whatever the setting is",
		Caught: []string{twoCopies, placed}, Story: slowerKills, Config: oneServerSlowDeaths,
	},
	{
		Name: "KillTimeForgotten", What: "the window leaves no time for what was killed to die",
		Caught: []string{twoCopies, placed}, Story: slowKills, Config: oneServerSlowDeaths,
	},
	{
		Name: "FenceReleasesLong", What: "the short window's fence releases what lives under the long lease",
		Caught: []string{twoCopies, placed}, Story: isolateLongLease,
	},
	{
		Name: "ConsentSkipsWindow", What: "a VM that waits is gone when its owner deletes it, the long window notwithstanding",
		Caught: []string{twoCopies, placed}, Story: deleteUnreachableVM,
	},
	{
		Name: "FreedUnreported", What: "a deletion frees the name of a VM whose host has not reported it yet",
		Caught: []string{placed, atRest}, Harder: sim.RapidChanges,
	},
	{
		Name: "ExitReleases", What: "the report that a VM has ended releases its placement",
		Caught: []string{placed, twoCopies}, Harder: sim.GuestExits,
	},
	{
		Name: "CloneGranted", What: "a copy of a host is granted the epoch of the original",
		Caught: []string{twoCopies, placed}, Story: clonedInPlace, Config: spareHost,
	},
	{
		Name: "LostAtOnce", What: "a host is given up as lost while what runs there has a lease",
		Caught: []string{placed, twoCopies, volumes}, Story: lostAtOnce, Config: oneMoreHost,
	},
	{
		Name: "LostUnderLongLease", What: "a host is given up as lost while what runs there has a long lease",
		Caught: []string{placed, twoCopies, volumes}, Story: lostWhenFenced, Config: oneMoreHost,
	},
	{
		Name: "LostStartsAnew", What: "a VM that waited for a lost host starts without its volumes, its owner not asked",
		Caught: []string{volumes}, Story: lostPermanently, Config: soonLost,
	},
	{
		Name: "CloneRecognised", What: "a copy of a host on another machine is taken for the original",
		Caught: []string{twoCopies, placed}, Story: clonedWhileCutOff, Config: sim.Config{Servers: 3, Hosts: 1, Spares: 4},
	},
	{
		Name: "LostIsGranted", What: "a host that was removed as lost, and responds again, gets leases",
		Caught: []string{atRest}, Story: lostReturns, Config: oneMoreHost,
	},
	{
		Name: "OffThoughHeard", What: "the VMs of a host start elsewhere because an operator confirms that it is off, while it responds",
		Caught: []string{placed, twoCopies}, Story: offByMistake, Config: oneMoreHost,
	},
	{
		Name: "FullHostTaken", What: "a host whose disk is nearly full gets new VMs",
		Caught: []string{mayBe}, Story: emptiestIsFull, Config: sim.Config{Servers: 3},
	},
	{
		Name: "RemovedThoughItRuns", What: "a VM that did not start at first is taken from its host after it has started",
		Caught: []string{undisturbed}, Story: startsBeforeItLeaves, Config: sim.Config{Servers: 3},
	},
	// Volumes.
	{
		Name: "VolumeDeletedWithVM", What: "a VM's volumes are deleted with it, without a request",
		Caught: []string{byName, holds},
	},
	{
		Name: "VolumeFreedEarly", What: "a volume that was taken out of a spec is free while the VM runs with the spec before",
		Caught: []string{holds, oneWriter},
	},
	{
		Name: "VolumeFreedByDelete", What: "a VM that is being deleted has its volumes no more, while it lives",
		Caught: []string{holds, oneWriter},
	},
	{
		Name: "VolumeSharedForWriting", What: "a volume that a VM writes is given to another one, too",
		Caught: []string{oneWriter}, Harder: func(c *sim.Config) { sim.Contended(c); c.Mix.Volumes = true },
	},
	{
		Name: "PlacedAwayFromVolume", What: "a VM is placed where its volume is not",
		Caught: []string{withVolume}, Story: volumeOnCordonedHost,
	},
	{
		Name: "VolumeUnaccounted", What: "a volume takes no room of its host",
		Caught: []string{ledger, capacity},
	},
	// Hosts.
	{
		Name: "OldDelta", What: "old changes of the assignments are taken after newer ones",
		Caught: []string{placed, atRest, undisturbed, once}, Harder: sim.SlowNetwork,
	},
	{
		Name: "ToldOnce", What: "a host reports what it sees once, whether it was heard or not",
		Caught: []string{atRest}, Harder: sim.VeryLossyNetwork,
	},
	{
		Name: "EndsUntold", What: "a host acts before it has been told all that is placed on it",
		Caught: []string{undisturbed}, Harder: sim.Crashes,
	},
	{
		Name: "BlindInventory", What: "a daemon that starts does not find the VMs that run",
		Caught: []string{adopted}, Story: restartDaemon,
	},
	{
		Name: "StaleView", What: "what the host sees of a VM arrives late, and out of order",
		Caught: []string{keeps, atRest, undisturbed, once},
	},
	{
		Name: "StoppedRestarts", What: "a VM that its user has stopped is started again",
		Caught: []string{stopped}, Story: stopDeaf, Config: deafVMs,
	},
	{
		Name: "PolicyIgnored", What: "a VM that has ended is started again, whatever its restart policy",
		Caught: []string{policy}, Harder: sim.GuestExits,
	},
	{
		Name: "AttemptReused", What: "a restarted daemon counts attempts from the beginning",
		Caught: []string{keeps, once}, Harder: sim.Crashes,
	},
	{
		Name: "NeverKills", What: "a VM that ignores its power button is never killed",
		Caught: []string{stopped}, Story: stopDeaf, Config: deafVMs,
	},
	{
		Name: "PauseForgotten", What: "a paused VM that was restarted is not paused again",
		Caught: []string{atRest}, Story: pausedCrashes, Config: soonAtRest,
	},
	{
		Name: "HungForEver", What: "a VM that never becomes ready is left hanging",
		Caught: []string{atRest, quorum}, Harder: sim.BootHangs,
	},
	{
		Name: "KillLies", What: "a kill is reported as done while the VM lives",
		Caught: []string{atRest, twoCopies, keeps}, Harder: sim.IgnoredShutdowns,
	},
	{
		Name: "UnknownIsDeleted", What: "a VM that the backup of a restored cluster does not know is deleted",
		Caught: []string{keepsBytes}, Harder: sim.Disasters,
	},
	{
		Name: "BackupIsBelieved", What: "a restored cluster starts VMs where the backup has them, and asks no host for newer disks",
		Caught: []string{newestBytes, keepsBytes, atRest}, Story: moveAfterBackup,
		Config: sim.Config{Servers: 1, Hosts: 2, Settings: &logv1.Settings{LongLeaseMs: 30_000, MaxVmLeaseMs: 30_000}},
	},
	{
		Name: "HandedOverDiskCounts", What: "a restored cluster uses the disk on the source of a move, if all hosts in the backup have reported",
		Caught: []string{newestBytes}, Story: diskOnUnknownHost,
		Config: sim.Config{Servers: 1, Hosts: 1, Spares: 1, Settings: &logv1.Settings{LongLeaseMs: 30_000, MaxVmLeaseMs: 30_000}},
	},
	{
		Name: "HandedOverVolumeCounts", What: "a restored cluster uses the volume on the source of a move, if all hosts in the backup have reported",
		Caught: []string{hasWrites}, Story: volumeOnUnknownHost,
		Config: sim.Config{Servers: 1, Hosts: 1, Spares: 1, Settings: &logv1.Settings{LongLeaseMs: 30_000, MaxVmLeaseMs: 30_000}},
	},
	{
		Name: "DeleteKeepsDisks", What: "a host keeps the disks of a deleted VM as left-behind files",
		Caught: []string{"the disks of a VM are deleted with it"}, Harder: sim.Migrations,
	},
	{
		Name: "LeftDisksAreDeleted", What: "a host deletes the disks that a VM leaves behind in an offline move",
		Caught: []string{keepsBytes}, Story: leavesDiskBehind,
	},
	{
		Name: "FailedStartDeletesDisk", What: "a returning host deletes a replaced disk, although the VM has failed to start with the new one",
		Caught: []string{keepsBytes}, Story: failoverWithoutStart, Config: sim.Config{Servers: 1, Hosts: 1},
	},
	{
		Name: "UpdateReplacesDisks", What: "an update gives new disks to a VM with on_host_loss replace",
		Caught: []string{newestBytes}, Story: rollsBack,
	},
	{
		Name: "WithdrawalIsNotSent", What: "a host keeps the assignment of a VM whose newer disks a restored cluster has found elsewhere",
		Caught: []string{atRest}, Story: targetReportsLate,
		Config: sim.Config{Servers: 1, Hosts: 2, Settings: &logv1.Settings{LongLeaseMs: 30_000, MaxVmLeaseMs: 30_000}},
	},
	{
		Name: "OnlyImagesKeepData", What: "what a NixOS system or a process has written does not keep it on its host",
		Caught: []string{newestBytes, volumes}, Harder: sim.Migrations,
	},
	{
		Name: "RollbackHidesDisk", What: "a rollback takes the disks that were added since",
		Caught: []string{keepsBytes}, Story: rollsBack,
	},
	{
		Name: "DiskOfThatName", What: "a host takes any file of a disk's name for the disk",
		Caught: []string{newestBytes}, Story: diskReturnsLate,
	},
	{
		Name: "DiskMadeAgain", What: "a disk that is missing is created again, empty",
		Caught: []string{newestBytes}, Story: diskReturns,
	},
	{
		Name: "DefaultSticks", What: "a default of on_host_loss replace stays when a VM gets a disk",
		Caught: []string{newestBytes}, Story: addDiskThenLoseHost,
	},
	{
		Name: "RemoveDeletesAll", What: "a host deletes every file of a VM that it is to remove",
		Caught: []string{keepsBytes}, Harder: sim.Migrations,
	},
	{
		Name: "DeletedBeforeItRan", What: "a host deletes a VM's disks before the VM has others",
		Caught: []string{keepsBytes, newestBytes}, Story: stoppedVMOfFencedHost,
	},
	{
		Name: "RemoveLies", What: "a VM's files are reported as removed while they are there",
		Caught: []string{keeps, atRest}, Harder: sim.QuickConvergence,
	},
	{
		Name: "RemoveUnanswered", What: "a removal that was done is waited for when its answer is lost",
		Caught: []string{atRest, quorum},
	},
	{
		Name: "AwaitedForever", What: "a word that a hypervisor does not answer is waited for without end",
		Caught: []string{atRest, quorum}, Harder: func(c *sim.Config) { sim.QuickConvergence(c); c.Mix.APIHangs = 0.5 },
	},
	{
		Name: "DeadIsAlive", What: "a dead VM is reported as alive",
		Caught: []string{keeps, atRest}, Harder: sim.QuickConvergence,
	},
	// Specs, and what Nix builds of them.
	{
		Name: "RootDropped", What: "what a VM runs with may be collected as soon as something newer is built",
		Caught: []string{roots}, Harder: sim.Updates,
	},
	{
		Name: "StaleBuild", What: "what was built for a spec is taken for a newer one",
		Caught: []string{builds}, Harder: sim.Updates,
	},
	{
		Name: "RunnerKept", What: "an update keeps what was built of the spec before",
		Caught: []string{builds}, Harder: sim.Updates,
	},
	{
		Name: "OldBuildCounts", What: "what a host has built of an older spec is recorded as built of the newest",
		Caught: []string{builds}, Harder: sim.Updates,
	},
	{
		Name: "UnaskedRestart", What: "an update restarts a VM that should run until its next start",
		Caught: []string{undisturbed}, Harder: sim.Updates,
	},
	{
		Name: "StoppedUnbuilt", What: "a VM is stopped for a newer spec that is not built yet",
		Caught: []string{undisturbed}, Harder: sim.Updates,
	},
	{
		Name: "RollbackTooFar", What: "a rollback gives back the oldest spec that is kept",
		Caught: []string{rollback},
	},
	{
		Name: "NeedUncounted", What: "only the first VM that needs a file is counted",
		Caught: []string{needs},
	},
	{
		Name: "CollectedEarly", What: "a file that nothing needs is collected before its hour has passed",
		Caught: []string{needs, histories},
	},
	{
		Name: "CollectedInUse", What: "a file is collected though a VM needs it",
		Caught: []string{needs}, Story: twoHours, Config: oneFile,
	},
	// Snapshots.
	{
		Name: "SnapshotWhileRunning", What: "a snapshot is taken of a guest that runs on",
		Caught: []string{oneMoment}, Harder: sim.Snapshots,
	},
	{
		Name: "RestoreKeepsDisks", What: "a guest continues from a snapshot's memory with the disks that it has",
		Caught: []string{oneMoment}, Harder: sim.Snapshots,
	},
	{
		Name: "RestoredAgain", What: "what was restored, and has crashed since, is restored once more",
		Caught: []string{restoreOnce}, Story: crashAfterRevert,
	},
	{
		Name: "EpochWithoutList", What: "with a new epoch comes a list of snapshots to keep that has none",
		Caught: []string{isThere}, Harder: sim.Snapshots,
	},
	{
		Name: "SnapshotStays", What: "a host reports that a snapshot is removed, and keeps its bytes",
		Caught: []string{isGone, atRest}, Harder: sim.Snapshots,
	},
	{
		Name: "SnapshotNotSetAside", What: "a snapshot that the backup of a restored cluster does not know is deleted",
		Caught: []string{setAside}, Harder: func(c *sim.Config) { sim.Snapshots(c); sim.Disasters(c) },
	},
	{
		Name: "SessionStays", What: "the session of a client that is gone does not end",
		Caught: []string{atRest}, Harder: func(c *sim.Config) { c.Mix.Sessions = true },
	},
	// Backups.
	{
		Name: "UploadCutShort", What: "an archive that breaks off is taken as whole",
		Caught: []string{backedUp}, Harder: sim.Backups,
	},
	{
		Name: "UploadStays", What: "what has come of an archive that broke off is not collected",
		Caught: []string{isGone, atRest}, Harder: sim.Backups,
	},
	{
		Name: "RetryRefused", What: "the retry of a successful upload of an archive is refused",
		Caught: []string{firstAnswer}, Harder: sim.Backups,
	},
	{
		Name: "GivenUpByName", What: "with an archive that does not come another snapshot is given up that has its name by then",
		Caught: []string{lost}, Story: uploadNameReused,
	},
	// Access.
	{
		Name: "SenderUnchecked", What: "a node does not compare a sender's id with its key",
		Caught: []string{notForged, twoCopies, placed}, Harder: sim.Intruders,
	},
	{
		Name: "HostSpeaksAsServer", What: "a host may send the messages of servers",
		Caught: []string{notForged, twoCopies, placed}, Harder: sim.Intruders,
	},
	{
		Name: "GrantFromHost", What: "a host accepts assignments from another host",
		Caught: []string{twoCopies, placed}, Harder: sim.Intruders,
	},
	{
		Name: "RemovedServerEndorsed", What: "the endorsement of a server counts after its removal",
		Caught: []string{notForged}, Harder: sim.Intruders,
	},
	{
		Name: "EditorReachesHost", What: "an editor may create a VM that is a program",
		Caught: []string{withinRights}, Harder: sim.Intruders,
	},
	{
		Name: "InvitationNotSpent", What: "an invitation stays valid after its use",
		Caught: []string{spentOnce}, Harder: sim.Intruders,
	},
	{
		Name: "RemovedUserStays", What: "the key of a removed user stays valid",
		Caught: []string{onlyMembers, "an important change has an event"}, Harder: sim.Intruders,
	},
	{
		Name: "TicketForAnyImage", What: "a host with a VM may read all images",
		Caught: []string{ticketNeeded}, Harder: sim.Intruders,
	},
	{
		Name: "TicketForAnyHost", What: "a host gets the tickets that the other host needs",
		Caught: []string{ticketNeeded}, Harder: sim.Intruders,
	},
	{
		Name: "TicketOutlivesTerm", What: "the ticket of an earlier leader stays valid",
		Caught: []string{ticketExpires}, Harder: sim.Intruders,
	},
	{
		Name: "NoTicketForMove", What: "the source of a live move gets no ticket",
		Caught: []string{ticketGiven},
	},
	{
		Name: "NoTicketForDisks", What: "the target of an offline move gets no ticket",
		Caught: []string{ticketGiven}, Story: offlineMoveToHost, Config: sim.Config{Servers: 1, Hosts: 2},
	},
	{
		Name: "NoTicketForPrebuild", What: "a host gets no ticket for a runner that it must keep ready",
		Caught: []string{ticketGiven},
	},
	{
		Name: "NoTicketForImage", What: "a host gets no ticket for the image of its VM",
		Caught: []string{ticketGiven},
	},
	{
		Name: "TicketTimeUnknown", What: "a host doesn't store the leader's term, and rejects all tickets",
		Caught: []string{ticketGiven},
	},
	// Faults of hosts.
	{
		Name: "LostVolumeCreated", What: "an order doesn't state that its volume has existed",
		Caught: []string{notEmpty}, Story: volumeVanishes,
	},
	{
		Name: "UploadNotAwaited", What: "an order doesn't state that its volume is uploaded",
		Caught: []string{notEmpty},
	},
	{
		Name: "VolumeLossUnreported", What: "a vanished volume is not shown as lost",
		Caught: []string{atRest, quorum},
	},
	{
		Name: "StaysAtTakenPort", What: "a VM that can't start is not tried on another host",
		Caught: []string{atRest, quorum}, Harder: func(c *sim.Config) { sim.Contended(c); c.Hosts, c.Mix.PortTaken = 6, 0.2 },
	},
	{
		Name: "KillNotRepeated", What: "a Kill that has failed is not repeated",
		Caught: []string{atRest, quorum}, Harder: func(c *sim.Config) { sim.IgnoredShutdowns(c); c.Mix.EndFails = 0.5 },
	},
	{
		Name: "RemoveNotRepeated", What: "a Remove that has left the files is not repeated",
		Caught: []string{atRest, quorum}, Harder: func(c *sim.Config) { sim.QuickConvergence(c); c.Mix.EndFails = 0.5 },
	},
	{
		Name: "StartNotCancelled", What: "a stop waits for the build of a fallback spec",
		Caught: []string{stopped}, Story: stopDuringFallbackBuild,
	},
	// Balloons.
	{
		Name: "BalloonCredited", What: "what a guest's balloon has taken is given to other VMs",
		Caught: []string{accounted, asked}, Harder: sim.Ballooning,
	},
	{
		Name: "BalloonKept", What: "a guest is never given back what its balloon has taken",
		Caught: []string{atRest}, Story: resizeMemory, Config: soonAtRest,
	},
	// Container images.
	{
		Name: "TagOnBothImages", What: "a pull leaves the tag on the older image, too",
		Caught: []string{oneImage}, Harder: sim.Containers,
	},
	{
		Name: "FailedPullDropsTag", What: "a pull takes the tag from the older image before it checks its own file",
		Caught: []string{keepsTag, "a refusal or a dry run changes nothing"}, Harder: sim.Containers,
	},
	{
		Name: "UpdateChangesKernel", What: "an update gives a VM the newest kernel",
		Caught: []string{keepsImage}, Harder: sim.Containers,
	},
	{
		Name: "UsedImageDeleted", What: "an image is deleted while a VM uses it",
		Caught: []string{needs}, Harder: sim.Containers,
	},
	{
		Name: "LayerCountedInFull", What: "a writable layer reserves its whole size",
		Caught: []string{layerCounts, atRest}, Harder: sim.Containers,
	},
	{
		Name: "LayerRecounted", What: "a placed VM reserves more space after the overcommit of layers was lowered",
		Caught: []string{capacity}, Harder: sim.Containers,
	},
	{
		Name: "LayerDoesNotWait", What: "a VM with a writable layer is replaced when its host is lost",
		Caught: []string{volumes, newestBytes}, Harder: sim.Containers,
	},
	{
		Name: "UpdateDropsImageVolumes", What: "an update detaches the volumes of the image",
		Caught: []string{pathVolume}, Harder: sim.Containers,
	},
	// Moved and copied servers.
	{
		Name: "MovedServerDoesNotWait", What: "a server at a new address takes part in Raft at once",
		Caught: []string{waitsForMove}, Harder: sim.Relocating,
	},
	{
		Name: "OldStartIsAccepted", What: "the leader records the start of an outdated copy",
		Caught: []string{oneDisk}, Harder: sim.Relocating,
	},
	{
		Name: "OriginalCountsUntilApplied", What: "the original gets the entry that replaces it",
		Caught: []string{oneDisk}, Harder: sim.Relocating,
	},
	{
		Name: "AnyDiskAnswers", What: "a server accepts messages for another copy of its disk",
		Caught: []string{oneDisk}, Harder: sim.Relocating,
	},
	{
		Name: "AdmittedWithoutSnapshot", What: "a copy continues the log from what the original has acknowledged",
		Caught: []string{panics, waitsForMove}, Harder: sim.Relocating,
	},
	{
		Name: "ForgetsUnansweredStarts", What: "a server drops start numbers that it has not seen recorded",
		Caught: []string{keepsServer}, Harder: sim.SlowDisksAndCrashes,
	},
	{
		Name: "StartAnnouncedBeforeWrite", What: "a server announces a start number that is not durable",
		Caught: []string{keepsServer}, Harder: sim.SlowDisksAndCrashes,
	},
	{
		Name: "LaggingServerRefusesStart", What: "a server takes an old state as proof that it was replaced",
		Caught: []string{keepsServer}, Harder: sim.SlowDisksAndCrashes,
	},
	{
		Name: "HostsAreNotCalled", What: "hosts do not learn the addresses of servers that have all moved",
		Caught: []string{atRest, quorum}, Harder: sim.Relocating,
	},
	// Drills, placement and updates.
	{
		Name: "FenceIsLate", What: "a host is fenced after twice its window",
		Caught: []string{"a failover takes one lease"}, Harder: drilled("failover"),
	},
	{
		Name: "ChangesNotPushed", What: "a host gets new orders only with its next renewal",
		Caught: []string{"an order reaches its host at once"}, Harder: drilled("orders"),
	},
	{
		Name: "OldEpochIsKept", What: "a guest with a long lease stays in the previous epoch of its host",
		Caught: []string{"a short disturbance ends no VM"}, Harder: drilled("outage"),
	},
	{
		Name: "ProbesNeverFail", What: "each failed probe counts as a stall of the host",
		Caught: []string{"a failure of a guest is handled in time"}, Harder: drilled("health"),
	},
	{
		Name: "HistoryIsKept", What: "the earlier specs of a deleted VM stay in the state",
		Caught: []string{"deleted resources leave nothing behind", needs, rollback}, Harder: drilled("teardown"),
	},
	{
		Name: "FinishedIsRepeated", What: "a VM that has ended runs again when its host is lost",
		Caught: []string{policy}, Story: loseHostOfFinishedVM,
	},
	{
		Name: "LoadIsIgnored", What: "a VM goes to the host with the fewest VMs",
		Caught: []string{"a VM goes to the emptiest host"},
	},
	{
		Name: "KVMIsAssumed", What: "a VM that needs KVM is placed on a host without it",
		Caught: []string{mayBe}, Harder: func(c *sim.Config) { c.Mix.MixedFeatures = true },
	},
	{
		Name: "BuildsAtOnce", What: "a failed build is repeated without a delay",
		Caught: []string{"a VM that fails is started later each time"}, Harder: func(c *sim.Config) { sim.Updates(c); c.Mix.BuildFails = 0.1 },
	},
	{
		Name: "EqualSpecIsNew", What: "an update without a change gets a new number",
		Caught: []string{"a VM has the spec that was written"}, Harder: sim.Exploring,
	},
	{
		Name: "OldLeaseIsKept", What: "a host still depends on a lease length that the settings have replaced",
		Caught: []string{atRest, quorum, "a short disturbance ends no VM"}, Harder: drilled("settings"),
	},
	{
		Name: "UsedPageIsDeleted", What: "a lease page is deleted before its VMs have the new one",
		Caught: []string{undisturbed}, Harder: drilled("settings"),
	},
	{
		Name: "FailuresAddUp", What: "a passed probe does not reset the count of failed ones",
		Caught: []string{undisturbed}, Harder: drilled("health"),
	},
	{
		Name: "UploadKeepsHour", What: "a repeated upload does not restart the hour of an unused file",
		Caught: []string{"a request has its effect"}, Harder: sim.Exploring,
	},
	{
		Name: "LastUserIsIgnored", What: "a network is deleted while one VM uses it",
		Caught: []string{hasAddress, inUse}, Harder: func(c *sim.Config) { c.Mix.Files, c.Mix.Drill = 1, "teardown" },
	},
	{
		Name: "RestartEndsEpoch", What: "a restarted daemon treats its unexpired leases as expired",
		Caught: []string{"a short disturbance ends no VM"}, Harder: drilled("restart"),
	},
	{
		Name: "DryRunStopsLocal", What: "the dry run of a drain always shows that VMs with local data are stopped",
		Caught: []string{"a drain does what its dry run shows"}, Harder: drilled("drain"),
	},
	{
		Name: "DiskShrinks", What: "an update makes a disk smaller",
		Caught: []string{keepsBytes}, Story: shrinkDisk,
	},
	{
		Name: "NewVMsWait", What: "after a restore, new VMs also wait for the old leases",
		Caught: []string{atRest}, Harder: sim.Disasters,
	},
	{
		Name: "OldAddressIsKept", What: "an update to another fixed IP address keeps the old one",
		Caught: []string{"an interface has the addresses of its spec"}, Harder: sim.Exploring,
	},
	{
		Name: "RestartKeepsBackoff", What: "a restart by a user does not end the delay after a failure",
		Caught: []string{"an order reaches its host at once"}, Harder: drilled("crash"),
	},
	// Shims.
	{
		Name: "CheckBeforeArm", What: "the shim looks at the page, forks, and then arms its timer",
		Caught: []string{timer, twoCopies},
	},
	{
		Name: "TimerNotMoved", What: "the shim does not move its timer when the page grows",
		Caught: []string{undisturbed},
	},
	{
		Name: "OutlivesItsShim", What: "a VM outlives its shim",
		Caught: []string{twoCopies, placed, atRest},
	},
}

// drilled returns a change of worlds that ends each run with the named drill.
func drilled(name string) func(*sim.Config) {
	return func(c *sim.Config) { c.Mix.Drill = name }
}

// storyPatience is ample for a story to converge. The default allows for two long leases of an hour.
const storyPatience = 10 * time.Minute
