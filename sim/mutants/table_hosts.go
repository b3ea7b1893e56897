package mutants

import (
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/check"
	"github.com/blixard/blixard/sim/check/refusals"
)

// hostBugs are the bugs of leases, hosts, shims and placements.
var hostBugs = []Mutant{
	// Health.
	{
		Name: "HealthIgnored", What: "a VM that is not well is not restarted",
		Caught: []string{unwell}, Story: unhealthyGuest,
	},
	// Drains.
	{
		Name: "DrainWithoutRoom", What: "a drain stops a VM that fits on no other host",
		Caught: []string{drainsMay}, Story: drainWithoutRoom, Config: sim.Config{Servers: 1},
	},
	{
		Name: "DrainReleasesEarly", What: "a VM that leaves a drained host is placed elsewhere before the host has acknowledged",
		Caught: []string{twoInstances, placed}, Story: drainAndRestore,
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
		Name: "HeldPermanently", What: "what a drain has stopped does not start when its host is restored",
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
		Caught: []string{hasAddress, "an interface has the addresses of its spec"},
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
		Name: "CreditTwice", What: "what a stopped VM held is given back twice",
		Caught: []string{ledger},
	},
	{
		Name: "MapOrder", What: "peers hear of a death in the order of a map",
		Caught: []string{repeatable}, Harder: sim.Crashes, Twice: true, Few: true,
	},
	// Leases, fences and what they release.
	{
		Name: "NoTimer", What: "the kernel's timer does not ring, so a stopped shim outlives its deadline",
		Caught: []string{twoInstances, placed}, Story: frozenHost, Few: true,
	},
	{
		Name: "WallTimer", What: "the kernel's timer goes by the wall clock",
		Caught: []string{twoInstances, placed}, Story: wallClockBack,
	},
	{
		Name: "LateGrant", What: "a Grant counts for the newest Sync, whatever Sync it answers",
		Caught: []string{twoInstances, placed, check.ContinuesInTime}, Story: lateGrant, Config: cautious(quickRenewal),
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
		Name: "GrantAcrossReboot", What: "a Grant to the boot before is taken, and nonces begin again",
		Caught: []string{twoInstances, placed}, Story: grantAcrossReboot, Config: cautious(oneServer),
	},
	{
		Name: "RebootAtOnce", What: "another boot of a host gets an epoch at once, while the one before may be alive",
		Caught: []string{placed, twoInstances}, Story: clonedHost, Config: spareHost,
	},
	{
		Name: "GrantWhileFencing", What: "an epoch is granted between the proposal of its fence and the fence",
		Caught: []string{twoInstances, placed}, Story: grantWhileFencing, Config: oneMoreHost,
	},
	{
		Name: "GrantByBelief", What: "who believes to lead grants without asking a quorum",
		Caught: []string{twoInstances, placed}, Story: deposedLeaderGrants, Config: cautious(oneMoreHost),
	},
	{
		Name: "RestoreStartsAtOnce", What: "a restored cluster does not wait for what the backup does not know",
		Caught: []string{check.NeverGuesses}, Harder: sim.Disasters,
	},
	{
		Name: "RejoinKeepsGuests", What: "a machine rejoins a restored cluster without ending its VMs",
		Caught: []string{twoInstances, placed}, Harder: sim.Disasters,
	},
	{
		Name: "RemovedMachineNotCalled", What: "a restored cluster sends no proof to an old machine that was removed as lost",
		Caught: []string{sim.EndsOldVMs}, Story: sim.ForgottenMachine, Config: sim.RestoreConfig(),
	},
	{
		Name: "BackupIsBelieved", What: "a restored cluster uses volumes where the backup has them",
		Caught: []string{check.NeverGuesses}, Story: sim.MoveAfterBackup, Config: sim.RestoreConfig(),
	},
	{
		Name: "UnboundVolumeNotSearched", What: "a VM is placed with a searched volume, which its host creates again",
		Caught: []string{check.NeverGuesses}, Story: sim.DiskOnAbsentHost, Config: sim.RestoreConfig(),
	},
	{
		Name: "UnfilledVolumeUsed", What: "a VM is placed before its disk has the data of its backup, so its start creates an empty one",
		Caught: []string{check.NeverGuesses}, Story: sim.DisksFromBackups, Config: sim.RestoreConfig(),
	},
	{
		Name: "SearchEndsUnconfirmed", What: "a volume is ready while an old machine may still write it",
		Caught: []string{check.NeverGuesses}, Story: sim.ProcessOutlivesBackup, Config: sim.RestoreConfig(),
	},
	{
		Name: "LateHostNotAwaited", What: "a volume is ready before all old hosts have reported",
		Caught: []string{check.NeverGuesses}, Story: sim.MoveAfterBackup, Config: sim.RestoreConfig(),
	},
	{
		Name: "LaterMachinesIgnored", What: "a volume is ready although a machine that joined after the backup is off",
		Caught: []string{check.NeverGuesses}, Story: sim.DiskOnAbsentHost, Config: sim.RestoreConfig(),
	},
	{
		Name: "RemovedHostHadNothing", What: "a volume is ready although a host was removed before its report",
		Caught: []string{check.NeverGuesses}, Harder: sim.Disasters,
	},
	{
		Name: "FoundVolumeIgnored", What: "a restored cluster does not list a file that a host has reported",
		Caught: []string{check.ListsNewest}, Harder: sim.Disasters,
	},
	{
		Name: "FenceTrustsUncontained", What: "a fence releases a VM that may have outlived its lease",
		Caught: []string{placed, twoInstances}, Story: orphanOnEvictedHost, Config: uncontainedHost,
	},
	{
		Name: "FenceBeforeWindow", What: "a fence counts however long its proposer has waited",
		Caught: []string{twoInstances, placed}, Story: hastyFence,
	},
	{
		Name: "ShorterAtOnce", What: "a shorter lease takes effect before its host has received it",
		Caught: []string{twoInstances, placed, tooLong}, Story: shortenLease, Config: cautious(sim.Config{}),
	},
	{
		Name: "FenceOfOldTerm", What: "a fence counts in whatever term it was appended",
		Caught: []string{twoInstances, placed}, Story: oldFence,
	},
	{
		Name: "NewLeaderFencesAtOnce", What: "a new leader fences hosts that it has not heard of yet",
		Caught: []string{twoInstances, placed},
	},
	{
		Name: "ClockBeforeInbox", What: "a daemon reads its clock before it takes a batch of inputs from its inbox",
		Caught: []string{twoInstances, placed}, Story: grantAfterPause, Config: oneServerLongLease,
	},
	{
		Name: "DriftForgotten", What: "the window is too short for clocks that differ",
		Caught: []string{twoInstances, placed}, Story: clocksDiffer, Config: oneServerSlowDeaths,
	},
	{
		Name: "RaisedKillTimeIgnored", What: "the window leaves the default time for a kill, whatever the setting is",
		Caught: []string{twoInstances, placed}, Story: slowerKills, Config: oneServerSlowDeaths,
	},
	{
		Name: "KillTimeForgotten", What: "the window leaves no time for what was killed to die",
		Caught: []string{twoInstances, placed}, Story: slowKills, Config: oneServerSlowDeaths,
	},
	{
		Name: "FenceReleasesLong", What: "the short window's fence releases what lives under the long lease",
		Caught: []string{twoInstances, placed}, Story: isolateLongLease,
	},
	{
		Name: "ConsentSkipsWindow", What: "a VM that waits is gone when its owner deletes it, the long window notwithstanding",
		Caught: []string{twoInstances, placed}, Story: deleteUnreachableVM,
	},
	{
		Name: "FreedUnreported", What: "a deletion frees the name of a VM whose host has not reported it yet",
		Caught: []string{placed, atRest}, Harder: sim.RapidChanges,
	},
	{
		Name: "ExitReleases", What: "the report that a VM has ended releases its placement",
		Caught: []string{placed, twoInstances}, Harder: sim.GuestExits,
	},
	{
		Name: "CloneGranted", What: "a clone of a host is granted the epoch of the original",
		Caught: []string{twoInstances, placed}, Story: clonedInPlace, Config: spareHost,
	},
	{
		Name: "LostAtOnce", What: "a host is given up as lost while what runs there has a lease",
		Caught: []string{placed, twoInstances, volumes}, Story: lostAtOnce, Config: oneMoreHost,
	},
	{
		Name: "LostUnderLongLease", What: "a host is given up as lost while what runs there has a long lease",
		Caught: []string{placed, twoInstances, volumes}, Story: lostWhenFenced, Config: oneMoreHost,
	},
	{
		Name: "LostStartsAgain", What: "a VM that waited for a lost host starts without its volumes, its owner not asked",
		Caught: []string{volumes}, Story: lostPermanently, Config: soonLost,
	},
	{
		Name: "CloneRecognised", What: "a clone of a host on another machine is taken for the original",
		Caught: []string{twoInstances, placed}, Story: clonedWhileCutOff, Config: sim.Config{Servers: 3, Hosts: 1, Spares: 4},
	},
	{
		Name: "LostIsGranted", What: "a host that was removed as lost, and responds again, gets leases",
		Caught: []string{atRest}, Story: lostReturns, Config: oneMoreHost,
	},
	{
		Name: "OffThoughResponding", What: "the VMs of a host start elsewhere because an operator confirms that it is off, while it responds",
		Caught: []string{refusals.Refused, placed, twoInstances}, Story: offByMistake, Config: oneMoreHost,
	},
	{
		Name: "FullHostTaken", What: "a host whose disk is nearly full gets new VMs",
		Caught: []string{mayBe}, Story: emptiestIsFull, Config: sim.Config{Servers: 3},
	},
	{
		Name: "RemovedThoughItRuns", What: "a VM that did not start at first is taken from its host after it has started",
		Caught: []string{undisturbed}, Story: startsBeforeItLeaves, Config: cautious(sim.Config{Servers: 3}),
	},
	// Hosts.
	{
		Name: "OldDelta", What: "old changes of the assignments are taken after newer ones",
		Caught: []string{placed, atRest, undisturbed, once}, Harder: sim.SlowNetwork,
	},
	{
		Name: "BlindInventory", What: "a daemon that starts does not find the VMs that run",
		Caught: []string{adopted}, Story: restartDaemon,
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
		Name: "KillLies", What: "a kill is reported as done while the VM lives",
		Caught: []string{atRest, twoInstances, keeps}, Harder: sim.IgnoredShutdowns,
	},
	{
		Name: "UnknownIsDeleted", What: "a VM that the backup of a restored cluster does not know is deleted",
		Caught: []string{keepsBytes}, Harder: sim.Disasters,
	},
	{
		Name: "DeleteKeepsDisks", What: "the disks of a deleted VM remain",
		Caught: []string{"the disks of a VM are deleted with it"}, Harder: sim.Migrations,
	},
	{
		Name: "OrphanedDisksAreDeleted", What: "a host deletes the disks that a VM orphans in a drain",
		Caught: []string{keepsBytes}, Story: orphansDisk,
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
		Name: "OnlyImagesKeepData", What: "what a NixOS system or a process has written does not keep it on its host",
		Caught: []string{newestBytes, volumes}, Story: programLosesHost,
	},
	{
		Name: "RollbackHidesDisk", What: "a rollback takes the disks that were added since",
		Caught: []string{keepsBytes}, Story: rollsBack,
	},
	{
		Name: "DiskMadeAgain", What: "a disk that is missing is created again, empty",
		Caught: []string{notEmpty}, Story: diskReturns,
	},
	{
		Name: "DefaultSticks", What: "a default of on_host_loss replace stays when a VM gets a disk",
		Caught: []string{newestBytes}, Story: addDiskThenLoseHost,
	},
	{
		Name: "DeletedBeforeItRan", What: "a host deletes a VM's disks before the VM has others",
		Caught: []string{keepsBytes, newestBytes}, Story: failoverWithoutStart, Config: sim.Config{Servers: 1, Hosts: 1},
	},
	{
		Name: "RemoveLies", What: "a VM's files are reported as removed while they are there",
		Caught: []string{keeps, atRest}, Harder: sim.QuickConvergence,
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
		Name: "ProbesNeverFail", What: "each failed probe counts as a stall of the host",
		Caught: []string{"a failure of a guest is handled in time"}, Harder: drilled("health"),
	},
	{
		Name: "HistoryIsKept", What: "the earlier specs of a deleted VM stay in the state",
		Caught: []string{"deleted resources leave nothing behind", needs, rollback}, Harder: drilled("teardown"),
	},
	{
		Name: "LoadIsIgnored", What: "a VM goes to the host with the fewest VMs",
		Caught: []string{"a VM goes to the emptiest host"},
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
		Name: "DryRunStopsLocal", What: "the dry run of a drain always shows that VMs with local data are stopped",
		Caught: []string{"a drain does what its dry run shows"}, Harder: drilled("drain"),
	},
	{
		Name: "ForecastRestartsAll", What: "the rehearsal of a loss also shows the VMs that wait for their host as restarted",
		Caught: []string{"a loss does what its rehearsal shows"}, Harder: drilled("failover"),
	},
	{
		Name: "DiskShrinks", What: "an update makes a disk smaller",
		Caught: []string{keepsBytes}, Story: shrinkDisk,
	},
	{
		Name: "OldAddressIsKept", What: "an update to another fixed IP address keeps the old one",
		Caught: []string{"an interface has the addresses of its spec"}, Harder: sim.Exploring,
	},
	// Shims.
	{
		Name: "CheckBeforeArm", What: "the shim looks at the page, forks, and then arms its timer",
		Caught: []string{timer, twoInstances},
	},
	{
		Name: "OutlivesItsShim", What: "a VM outlives its shim",
		Caught: []string{twoInstances, placed, atRest},
	},
	{
		Name: "EarlierInstancesRun", What: "a host that has lost its database joins again while its old guests run",
		Caught: []string{twoInstances, placed}, Story: hostWithoutDatabase,
	},
}
