package mutants

import (
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/check"
	"github.com/blixard/blixard/sim/check/refusals"
	"github.com/blixard/blixard/sim/client/deployer"
)

// checkerBugs show that each checker can fail. The checkers that instanceBugs and writeBugs test have none here.
var checkerBugs = []Mutant{
	// access
	{Name: "OperatorUpdates", What: "the role operator may change specs", Caught: []string{check.WithinRights}, Harder: busyUsers},
	{
		Name: "TicketForAnyHost", What: "a host gets the tickets that the other host needs",
		Caught: []string{ticketNeeded}, Harder: sim.Intruders,
	},
	{
		Name: "TokenEndsLate", What: "a token lasts for twice its lifetime",
		Caught: []string{check.EndsInTime}, Harder: sim.Intruders,
	},
	{
		Name: "InvitationAdmitsAnyName", What: "an invitation with names admits a machine under another name",
		Caught: []string{check.NamedOnce}, Story: hostsShareInvitation, Config: sim.Config{Spares: 3},
	},
	// acknowledged
	{
		Name: "LabelsDropped", What: "a stop is acknowledged without the labels that it sets",
		Caught: []string{"acknowledged is never lost"}, Harder: carefulClients,
	},
	// addresses
	{
		Name: "AddressTwice", What: "an address is assigned although it is in use",
		Caught: []string{addressed},
	},
	// api
	{Name: "HandlerDropsKeepDisks", What: "DeleteVM leaves keep_disks out of its command", Caught: []string{check.SubmitsRequest}},
	{Name: "ViewerReadsCommands", What: "a reduced answer keeps commands and kernel arguments", Caught: []string{check.HidesValues}},
	// artifacts
	{
		Name: "NeedUncounted", What: "only the first VM that needs a file is counted",
		Caught: []string{needs},
	},
	// backups
	{
		Name: "CompleteBackupIsPruned", What: "only incomplete backups of a VM remain",
		Caught: []string{check.KeepsRetention}, Harder: inProfile("backups"),
	},
	{
		Name: "OnlyListedAreCompared", What: "the comparison with the inventory skips a backup that has vanished",
		Caught: []string{check.LossIsNoticed}, Harder: inProfile("backups"),
	},
	{
		Name: "DeletedBackupIsExpected", What: "a backup stays in the inventory after its deletion on request",
		Caught: []string{check.DeletionIsNoLoss}, Harder: inProfile("backups"),
	},
	// blame
	{
		Name: "RebootedHostIsSuspect", What: "a host is suspect just after its reboot", Caught: []string{check.NotBlamed},
		Harder: func(c *sim.Config) { only(c, "Reboot") },
	},
	// boots
	{
		Name: "BootOfEarlierStart", What: "a VM that has booted once counts as booted after each restart",
		Caught: []string{"a boot report is that of the running guest"}, Story: sim.BootReports,
	},
	// capacity
	{
		Name: "BigFacts", What: "hosts claim twice the memory that they have",
		Caught: []string{capacity}, Few: true, Harder: sim.Crowded,
	},
	{
		Name: "OldStopDeallocates", What: "the report of an earlier stop deallocates a VM that was started and stopped again",
		Caught: []string{"only a VM that has ended is deallocated"}, Harder: inProfile("volumes"),
	},
	// conditions
	{
		Name: "ConditionDropped", What: "a stop loses its if_revision on the way to the log",
		Caught: []string{conditions}, Harder: carefulClients,
	},
	// contract
	{
		Name: "RemoveLies", What: "a VM's files are reported as removed while they are there",
		Caught: []string{keeps, atRest}, Harder: sim.QuickConvergence,
	},
	// convergence
	{
		Name: "KillLies", What: "a kill is reported as done while the VM lives",
		Caught: []string{atRest, twoInstances, keeps}, Harder: sim.IgnoredShutdowns,
	},
	// damage
	{
		Name: "NewerMirrorIgnored", What: "only the cluster notices that a writer has gone back in time",
		Caught: []string{keepsNewer}, Story: writerGoesFarBack, Config: twoHosts,
	},
	// delays
	{
		Name: "BuildsAtOnce", What: "a failed build is repeated without a delay",
		Caught: []string{"a VM that fails is started later each time"}, Harder: func(c *sim.Config) { sim.Updates(c); c.Mix.BuildFails = 0.1 },
	},
	// decisions
	{
		Name: "InstallSkipsOvercommit", What: "an installed change of the overcommit leaves the index of hosts as it was",
		Caught: []string{check.InstallsAsDecided}, Story: changeOvercommit,
	},
	// deltas
	{
		Name: "HistoryStaysIndexed", What: "the secrets of expired specs stay in their index",
		Caught: []string{check.IndexesFollow}, Harder: inProfile("secrets"),
	},
	// determinism
	{
		Name: "MapOrder", What: "peers hear of a death in the order of a map",
		Caught: []string{repeatable}, Harder: sim.Crashes, Twice: true, Few: true,
	},
	// devices
	{
		Name: "DeviceTwice", What: "placement does not look whose a device is",
		Caught: []string{device},
	},
	// domains
	{Name: "UpstreamStaysOpen", What: "the ingress still reaches the port of a removed domain", Caught: []string{check.IngressIsConfined}, Harder: sim.Domains},
	// drains
	{
		Name: "DrainUnbounded", What: "a drain moves all VMs at once",
		Caught: []string{drains}, Story: drainAndRestore,
	},
	// drills
	{
		Name: "FenceIsLate", What: "a host is fenced after twice its window",
		Caught: []string{"a failover takes one lease"}, Harder: drilled("failover"),
	},
	{
		Name: "ElectionIgnoresDisks", What: "the election timeout runs while a vote is written",
		Caught: []string{"servers with slow disks elect a leader", "an election or a planned restart suspends nothing"}, Harder: drilled("syncs"),
	},
	// effects
	{
		Name: "DryRunCreates", What: "a creation with validate_only creates the VM",
		Caught: []string{"a refusal or a dry run changes nothing"}, Harder: sim.Exploring,
	},
	// events
	{
		Name: "AnonymousDeletion", What: "the event of a deletion names no user",
		Caught: []string{"an important change has an event"},
	},
	// fences
	{
		Name: "FenceWithoutReason", What: "each silent host is fenced after its window",
		Caught: []string{check.FencedForReason}, Story: nowhereToGo, Config: oneMoreHost,
	},
	// floating
	{Name: "HolderNeverYields", What: "a host without a lease keeps an address that has moved", Caught: []string{addressYields}, Story: pauseHolder},
	// grace
	{
		Name: "GraceShortened", What: "a guest is killed half a second before the end of its grace period",
		Caught: []string{"a guest gets its grace period"},
	},
	{
		Name: "StopperEndsEarly", What: "a node that leaves a restored cluster waits only for the first of its guests",
		Caught: []string{"a guest gets its grace period"}, Harder: inProfile("resuming"),
	},
	{
		Name: "SuspensionUsesGrace", What: "the time for which a guest is suspended counts against its grace period",
		Caught: []string{"a guest gets its grace period"}, Harder: inProfile("suspending"),
	},
	// histories
	{
		Name: "NoDedupe", What: "every attempt of a client has a request id of its own",
		Caught: []string{histories, rollback}, Harder: sim.BusyAndCrashes, Few: true,
	},
	// hostkeys
	{
		Name: "LastHostKeyWins", What: "each new SSH host key replaces the stored one",
		Caught: []string{"a VM has one host key for life"}, Harder: sim.Exploring,
	},
	// imports
	{
		Name: "OriginalIsForgotten", What: "a new VM gets a share that a deleted one has imported",
		Caught: []string{check.OriginalIsUnused}, Harder: sim.Imports,
	},
	{
		Name: "DeletedVMCountsAsGone", What: "the old service is unblocked while a deleted VM may still run",
		Caught: []string{check.OldServiceIsOff}, Story: unblockWhileHostIsCutOff,
	},
	// images
	{
		Name: "TagOnBothImages", What: "a pull leaves the tag on the older image, too",
		Caught: []string{oneImage}, Harder: sim.Containers,
	},
	{
		Name: "DeployTakesTagOfUser", What: "an image of a user expires after a deploy has pulled it too",
		Caught: []string{check.UserTagIsKept}, Harder: sim.Containers,
	},
	{
		Name: "CollectsDuringSession", What: "unused images are collected during a deploy, a backup or a restore",
		Caught: []string{check.SessionHoldsAll}, Harder: containersWithSessions,
	},
	// kernels
	{
		Name: "FailoverTakesKernel", What: "a VM gets the current kernel whenever it gets a host",
		Caught: []string{check.KeepsKernel}, Story: loseHostOfOutdatedVM, Config: twoHosts,
	},
	{
		Name: "StartKeepsKernel", What: "a start or a restart by a user does not take the current kernel",
		Caught: []string{check.TakesKernel}, Harder: sim.Containers,
	},
	{
		Name: "KernelTrialEndsEarly", What: "a new kernel counts as booted as soon as its hypervisor has started",
		Caught: []string{check.FallsBack}, Story: failNewKernel, Config: twoHosts,
	},
	{
		Name: "UnloadedKernelStays", What: "a failed start does not count against a new kernel",
		Caught: []string{check.FallsBack}, Story: failNewKernel, Config: twoHosts,
	},
	{
		Name: "UnfetchedKernelStays", What: "a failed download does not count against a new kernel",
		Caught: []string{check.FallsBack}, Story: failNewKernel, Config: twoHosts,
	},
	{
		Name: "UntriedKernelStays", What: "a VM keeps its new kernel after an interrupted start",
		Caught: []string{check.DropsUntried}, Story: cutPowerDuringRestart, Config: twoHosts,
	},
	{
		Name: "PinIsIgnored", What: "a pinned VM keeps whatever kernel it has",
		Caught: []string{check.TakesPin}, Story: pinOtherKernel, Config: twoHosts,
	},
	// leaders
	{
		Name: "VoteForgotten", What: "a server that starts ignores its stored vote",
		Caught: []string{leaders}, Story: votesTwice,
	},
	// versions
	{
		Name: "ServersRaise", What: "the cluster is raised when its servers are upgraded, whatever its hosts are",
		Caught: []string{raised}, Harder: sim.Upgrades,
	},
	{
		Name: "FieldBeforeVersion", What: "the cluster stores a field of a newer cluster version",
		Caught: []string{check.OnlyFormatsOfVersion, refusals.Refused}, Config: atFirstVersion, Story: createOneOffBeforeRaise,
	},
	// one-offs
	{
		Name: "OneOffReturns", What: "a host starts a one-off again after a power cut",
		Caught: []string{check.AtMostOnce}, Story: cutPowerOfOneOff,
	},
	{
		Name: "OneOffFailsOver", What: "the cluster gives the one-off of a lost host to another host",
		Caught: []string{check.AtMostOnce}, Story: loseHostOfOneOff,
	},
	{
		Name: "OneOffNeverEnds", What: "a host reports each end of a one-off as an interruption",
		Caught: []string{check.KeepsOwnEnd}, Story: crashOneOff,
	},
	// logs
	{
		Name: "EntriesCorrupted", What: "one server gets other log entries than the rest",
		Caught: []string{logs, states}, Few: true,
	},
	// memory
	{
		Name: "LargestIsDisplaced", What: "a host that runs short ends its largest VM, whatever that has reserved",
		Caught: []string{"a reservation holds"}, Harder: sim.Overcommitted,
	},
	// messages
	{Name: "ForwardAtEachTick", What: "a server forwards an open request at each tick", Caught: []string{check.NodeRules}, Harder: sim.LossyNetwork},
	// orders
	{Name: "KeepDisksIgnored", What: "a VM is deleted with its disks despite keep_disks", Caught: []string{check.ChangesOnRequest}, Harder: sim.Exploring},
	// plans
	{
		Name: "AliasLeadsToReplica", What: "an alias has the address of one replica",
		Caught: []string{check.NamesLeadToOwners}, Harder: inProfile("networks"),
	},
	// pods
	{
		Name: "ContainerIgnoresHealth", What: "a container starts before its dependency is healthy",
		Caught: []string{check.ContainerStartsInOrder}, Harder: sim.Pods,
	},
	// policy
	{Name: "OneRestartTooMany", What: "a VM is restarted once more than max_restarts allows", Caught: []string{policy}, Story: crashBeyondLimit},
	// prompt
	{
		Name: "ReplanIsLate", What: "the leader acts on waiting work only every ten seconds", Caught: []string{check.PlacedPromptly},
		Story: deletePortOwners, Config: cautious(twoHosts),
	},
	// quiet
	{
		Name: "AssignmentsRepeated", What: "each Grant has all assignments of its host",
		Caught: []string{"a converged cluster is quiet"},
	},
	// quorum
	{
		Name: "DemotionIgnoresQuorum", What: "the leader takes the vote of a server that the quorum needs",
		Caught: []string{quorum}, Story: demotionBesideFailedVoter,
	},
	// records
	{Name: "ProgressNotRecorded", What: "the reported progress of a move is dropped", Caught: []string{check.FollowsEntry}, Harder: sim.Migrations},
	// refusals
	{
		Name: "ConflictUnseen", What: "a change is made to a VM that another user has changed since it was read",
		Caught: []string{refusals.Refused, conditions},
	},
	{
		Name: "ReportsConflict", What: "a change is refused because a host has reported since the VM was read",
		Caught: []string{refusals.Accepted, conditions},
	},
	{
		Name: "EachHostKeyRefused", What: "each SSH host key is refused as invalid",
		Caught: []string{check.SometimesAccepted}, Harder: briefExploring, NeverAccepted: "set_host_key",
	},
	{
		Name: "RollbackDeletesFinished", What: "a rollback makes a VM temporary after its guest has finished",
		Caught: []string{refusals.Refused, check.AnswersTrials}, Harder: inProfile("restarts"),
	},
	// requests
	{
		Name: "FloorIsRevision", What: "forgetting an answer raises the floor to the revision of its request, not to its index",
		Caught: []string{requestOnce}, Harder: sim.LateDuplicates,
	},
	// rollouts
	{Name: "AllReplicasAtOnce", What: "an update restarts all replicas together", Caught: []string{check.OneAtATime}, Story: releaseVersions},
	{
		Name: "RecoveryDeletesWriter", What: "the recovery of a failed deploy deletes an added replica that has data",
		Caught: []string{deployer.InOrder}, Harder: inProfile("deploys"),
	},
	// roots
	{Name: "SnapshotUnrooted", What: "the runner of a snapshot is no GC root", Caught: []string{check.SnapshotKeepsRunner}, Story: revertFlake},
	{
		Name: "StandbyDropsRunning", What: "a standby keeps only the newest generation, also while that is being built",
		Caught: []string{check.SystemsAreKept}, Story: loseHostDuringBuild, Config: twoNixHosts,
	},
	{
		Name: "SwitchDropsRoots", What: "only the last system that a guest has activated is a GC root",
		Caught: []string{"what runs keeps its root"}, Harder: inProfile("switches"),
	},
	// routes
	{
		Name: "EndpointIsKept", What: "hosts are not told that a VM was deleted",
		Caught: []string{cutOff, addressed, atRest},
	},
	// scrubs
	{Name: "ScrubDropsResult", What: "a scrub reports only the first chunk of each message", Caught: []string{findsDifferences}, Harder: onlyDamage("CopyRots")},
	// secrets
	{Name: "AnyHostGetsSecret", What: "a host gets the secrets of another host's VM", Caught: []string{check.SecretOnlyForHost}, Story: useSecret},
	// services
	{Name: "ReplicaServesAtOnce", What: "a replica gets connections before it listens", Caught: []string{check.OnlyHealthyReplicas}},
	// shares
	{Name: "ShareLeavesItsHost", What: "a VM continues with the same path on another host", Caught: []string{check.KeepsShares}, Story: moveWithShares},
	{
		Name: "LostShareIsCreated", What: "a VM starts with an empty directory after the removal of its host",
		Caught: []string{check.CreatesNoUsedShare}, Story: restartWithoutShare, Config: earlyFence,
	},
	{
		Name: "MovedVMForgetsShares", What: "a VM changes its host, and its shares are not recorded as existing",
		Caught: []string{check.CreatesNoUsedShare}, Harder: inProfile("copies"),
	},
	// shims
	{Name: "RebindToAnyPage", What: "a shim moves its timer to the lease page of another host", Caught: []string{check.ShimRules}},
	// shutdowns
	{
		Name: "ShutdownCompletesEarly", What: "a host reports the end of its shutdown while guests run",
		Caught: []string{endsGuests}, Story: rebootLeader, Config: outlastsReboot,
	},
	// snapshots
	{
		Name: "SnapshotWhileRunning", What: "a snapshot is taken of a guest that runs on",
		Caught: []string{oneMoment}, Harder: sim.Snapshots,
	},
	// specs
	{
		Name: "SwitchIgnoresKernel", What: "a guest switches to a system with another kernel",
		Caught: []string{"a switch changes only the system"}, Harder: inProfile("switches"),
	},
	{
		Name: "RunnerKept", What: "an update keeps what was built of the spec before",
		Caught: []string{builds}, Harder: sim.Updates,
	},
	// starts
	{
		Name: "OldStartIsAccepted", What: "the leader records the start of an outdated clone",
		Caught: []string{oneDisk}, Harder: sim.Relocating,
	},
	// states
	{
		Name: "SnapshotMissesTable", What: "a snapshot leaves out the answers to requests",
		Caught: []string{states}, Harder: sim.ShortLog,
	},
	// status
	{
		Name: "LongestNotReported", What: "a host does not report the longest suspension of a VM",
		Caught: []string{atRest, survivesOutage}, Harder: inProfile("suspending"),
	},
	// templates
	{
		Name: "TemplateOfAnotherMachine", What: "the name of a template lacks the command line of its machine",
		Caught: []string{ownTemplate}, Harder: sim.Templates,
	},
	{
		Name: "TemplateOfProjectsShared", What: "a VM without a project gets the template of a project",
		Caught: []string{ownTemplate}, Story: startLikeVMOfProject,
	},
	// texts
	{
		Name: "EventSwapsNames", What: "an event has the name of the host in place of that of the VM",
		Caught: []string{"a sentence is about what it names"},
	},
	// times
	{
		Name: "WindowOfOrderedLease", What: "a window shrinks before the instance has the shorter lease",
		Caught: []string{check.WindowCoversLeases}, Harder: inProfile("leases"),
	},
	// trials
	{
		// Intruders send this request too. Their alarm doesn't count, because no other bug tests the trials.
		Name: "EditorPublishesLowPort", What: "an editor publishes a privileged port",
		Caught: []string{check.AnswersTrials}, Harder: sim.Trespassers,
	},
	// turns
	{
		Name: "BootingDependencyIsReady", What: "a replica that does not listen counts as started",
		Caught: []string{check.StartsInOrder}, Harder: inProfile("networks"),
	},
	// undisturbed
	{
		Name: "SuspendedIsKilled", What: "a host kills each suspended VM",
		Caught: []string{undisturbed}, Story: switchReboots,
	},
	// updates
	{
		Name: "RollbackTooFar", What: "a rollback gives back the oldest spec that is kept",
		Caught: []string{rollback},
	},
	{
		Name: "RestoreMakesVMTemporary", What: "a restore in place gives a lasting VM the delete_after_end of its backup",
		Caught: []string{check.RestoresData}, Story: restoreBackupOfTemporaryVM,
	},
	// volumes
	{
		Name: "PersistentDiskGetsReplace", What: "an update gives on_host_loss replace to a VM with a persistent disk",
		Caught: []string{check.KeepsKind},
	},
	{Name: "DiskStaysEphemeral", What: "a disk stays ephemeral although its VM now keeps its data", Caught: []string{check.KeepsKind}},
	{
		Name: "AbortedCopySkipsTrash", What: "the copy of a failed move skips the trash although its source does not respond",
		Caught: []string{check.KeepsInTrash}, Harder: inProfile("migrating"),
	},
	// votes
	{
		Name: "DemotedServerIsPromoted", What: "a server gets its vote back although a user has demoted it",
		Caught: []string{check.GainsVote}, Story: demotionOvertakesPromotion,
	},
	// watch
	{
		Name: "EventsDroppedSilently", What: "a watch continues although the state has dropped some of its events",
		Caught: []string{watched}, Harder: sim.SmallLimits,
	},
	// witness
	{
		Name: "StaleRead", What: "linearizable reads are answered from the server's own state",
		Caught: []string{histories}, Harder: sim.Lagging,
	},
	// writable-layers
	{
		Name: "WritableLayerCountedInFull", What: "a writable layer reserves its whole size",
		Caught: []string{layerCounts, atRest}, Harder: sim.Containers,
	},
}

// containersWithSessions lets the images of deploys expire soon, while a client keeps sessions open.
func containersWithSessions(c *sim.Config) {
	sim.Containers(c)
	c.Mix.Sessions = true
	c.Settings.ImageRetentionMs = 10_000
}
