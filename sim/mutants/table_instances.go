package mutants

import (
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/check"
)

// instanceBugs each break one of the rules that prevent two instances of a VM.
var instanceBugs = []Mutant{
	{
		Name: "NoTimer", What: "the kernel's timer does not ring, so a stopped shim outlives its deadline",
		Caught: []string{twoInstances, placed}, Story: frozenHost, Few: true,
	},
	{
		Name: "CheckBeforeArm", What: "the shim looks at the page, forks, and then arms its timer",
		Caught: []string{timer, twoInstances},
	},
	{
		Name: "OutlivesItsShim", What: "a VM outlives its shim",
		Caught: []string{twoInstances, placed, atRest},
	},
	{
		Name: "LateGrant", What: "a Grant counts for the newest heartbeat, whatever heartbeat it answers",
		Caught: []string{twoInstances, placed, check.ContinuesInTime}, Story: lateGrant, Config: cautious(quickRenewal),
	},
	{
		Name: "LeaseFromAnswer", What: "a lease begins when the Grant arrives, not when the heartbeat was sent",
		Caught: []string{"a lease begins with its heartbeat"},
	},
	{
		Name: "GrantByBelief", What: "who believes to lead grants without asking a quorum",
		Caught: []string{twoInstances, placed}, Story: deposedLeaderGrants, Config: cautious(oneMoreHost),
	},
	{
		Name: "GrantWhileFencing", What: "an epoch is granted between the proposal of its fence and the fence",
		Caught: []string{twoInstances, placed}, Story: grantWhileFencing, Config: oneMoreHost,
	},
	{
		Name: "BareGrantKeepsWindow", What: "a Grant that has only the leases, because of a panic, does not restart the window",
		Caught: []string{check.FenceOutlastsLease, placed, twoInstances}, Harder: inProfile("deciding"),
	},
	{
		Name: "FenceBeforeWindow", What: "a fence counts however long its proposer has waited",
		Caught: []string{twoInstances, placed}, Story: hastyFence,
	},
	{
		Name: "FenceOfOldTerm", What: "a fence counts in whatever term it was appended",
		Caught: []string{twoInstances, placed}, Story: oldFence,
	},
	{
		Name: "NewLeaderFencesAtOnce", What: "a new leader fences hosts that it has not seen yet",
		Caught: []string{check.FenceOutlastsLease, twoInstances, placed},
	},
	{
		Name: "DriftForgotten", What: "the window is too short for clocks that differ",
		Caught: []string{check.FenceOutlastsLease, twoInstances, placed}, Story: clocksDiffer, Config: oneServerSlowDeaths,
	},
	{
		Name: "KillTimeForgotten", What: "the window leaves no time for what was killed to die",
		Caught: []string{check.FenceOutlastsLease, twoInstances, placed}, Story: slowKills, Config: oneServerSlowDeaths,
	},
	{
		Name: "ShorterAtOnce", What: "a shorter lease takes effect before its host has received it",
		Caught: []string{twoInstances, placed, tooLong}, Story: shortenLease, Config: cautious(sim.Config{}),
	},
	{
		Name: "NewEpochResetsLease", What: "a new epoch of the same boot records the target lease of a VM that still has a longer one",
		Caught: []string{tooLong}, Harder: inProfile("outlasting"),
	},
	{
		Name: "FenceReleasesLong", What: "the short window's fence releases what lives under the long lease",
		Caught: []string{check.NoDecisionFails}, Story: isolateLongLease, // the leader's invariant prevents the second instance
	},
	{
		Name: "CloneGranted", What: "a clone of a host is granted the epoch of the original",
		Caught: []string{twoInstances, placed}, Story: clonedInPlace, Config: spareHost,
	},
	{
		Name: "RebootAtOnce", What: "another boot of a host gets an epoch at once, while the one before may be alive",
		Caught: []string{placed, twoInstances}, Story: clonedHost, Config: spareHost,
	},
	{
		Name: "ShortFenceAdmitsClone", What: "a clone gets the next epoch after the first fence, while the original has VMs with the long lease",
		Caught: []string{twoInstances, placed}, Harder: inProfile("outlasting"),
	},
	{
		Name: "FenceTrustsUncontained", What: "a fence releases a VM that may have outlived its lease",
		Caught: []string{placed, twoInstances}, Story: orphanOnEvictedHost, Config: uncontainedHost,
	},
	{
		Name: "LostAtOnce", What: "a host is given up as lost while what runs there has a lease",
		Caught: []string{check.NoDecisionFails}, Story: lostAtOnce, Config: oneMoreHost, // as FenceReleasesLong
	},
	{
		Name: "DrainReleasesEarly", What: "a VM that leaves a drained host is placed elsewhere before the host has acknowledged",
		Caught: []string{check.NoDecisionFails}, Story: drainAndRestore, // as FenceReleasesLong
	},
	{
		Name: "ContinuesLate", What: "any extension of its page continues a suspended VM, even one that has ended since",
		Caught: []string{check.UnderTimer, check.ContinuesInTime}, Story: extensionReadLate, Config: oneMoreHost, Few: true,
	},
	{
		Name: "DisarmsBeforeFreeze", What: "the shim turns its timer off, and then freezes its VM",
		Caught: []string{check.UnderTimer}, Story: switchReboots,
	},
	{
		Name: "FailedFreezeCounts", What: "the shim counts a failed freeze as done",
		Caught: []string{check.UnderTimer}, Story: freezerStaysBroken, Config: oneMoreHost, Few: true,
	},
	{
		Name: "OldEpochExtended", What: "a Grant also extends the pages of earlier epochs",
		Caught: []string{check.ContinuesInTime, twoInstances}, Story: killFailsAfterFailover, Config: oneMoreHost,
	},
	{
		Name: "TargetRunsEarly", What: "a target is told that it may run before the switch",
		Caught: []string{twoInstances, noRight, placed, memory}, Story: migrationWithoutDisk,
	},
	{
		Name: "HandedOverContinues", What: "a source resumes a guest that it has handed over, when the move has ended",
		Caught: []string{handed, twoInstances}, Story: targetDiesLoaded,
	},
	{
		Name: "HandoverUnrecorded", What: "a source reports a hand-over that it has not stored",
		Caught: []string{handed, twoInstances, keeps}, Harder: inProfile("migrating"),
	},
	{
		Name: "RebindCountsAtOnce", What: "a host reports a new lease before its shim has accepted it",
		Caught: []string{tooLong, undisturbed, placed, twoInstances}, Harder: inProfile("leases"),
	},
	{
		Name: "StateLockIgnored", What: "an instance without a run directory counts as ended",
		Caught: []string{twoInstances, placed}, Harder: inProfile("adoptions"),
	},
	{
		Name: "SubstituteTrusted", What: "the stored substitute for a lost record lets a stopped guest resume",
		Caught: []string{handed, twoInstances}, Story: sourceLosesRecord,
	},
	{
		Name: "HypervisorPausesGuest", What: "cloud-hypervisor pauses the guest for the last pass, and so resumes it when the stream ends",
		Caught: []string{handed}, Story: cloudHypervisorMigrates,
	},
	{
		Name: "HandoverUnsynced", What: "a source under cloud-hypervisor hands a guest over without a sync of its disks",
		Caught: []string{"a guest is handed over with all its writes"}, Story: cloudHypervisorMigratesWithCopies, Config: twoHosts,
	},
	{
		Name: "SourceOutlivesHandover", What: "a source under cloud-hypervisor reports the hand-over while its process exists",
		Caught: []string{"the source of a move under cloud-hypervisor ends first"}, Story: cloudHypervisorMigrates,
	},
	{
		Name: "RestoreStartsAtOnce", What: "a restored cluster does not wait for what the backup does not know",
		Caught: []string{check.NeverGuesses}, Harder: sim.Disasters,
	},
	{
		Name: "EarlierInstancesRun", What: "a host that has lost its database joins again while its old guests run",
		Caught: []string{twoInstances, placed}, Story: hostWithoutDatabase,
	},
	{
		Name: "GrantFromHost", What: "a host accepts assignments from another host",
		Caught: []string{twoInstances, placed}, Harder: sim.Intruders,
	},
}
