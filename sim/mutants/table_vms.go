package mutants

import (
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/check/refusals"
)

// vmBugs are the bugs of migrations, volumes, builds, snapshots and images.
var vmBugs = []Mutant{
	// Boot reports.
	{
		Name: "BootOfEarlierStart", What: "a VM that has booted once counts as booted after each restart",
		Caught: []string{"a boot report is that of the running guest"}, Story: sim.BootReports,
	},

	// Live migrations.
	{
		Name: "TargetRunsEarly", What: "a target is told that it may run before the switch",
		Caught: []string{twoInstances, noRight, placed, memory}, Story: migrationWithoutDisk,
	},
	{
		Name: "SwitchUnchecked", What: "a switch is applied whatever has become of its migration",
		Caught: []string{twoInstances, placed, memory}, Story: lastPieceLost,
	},
	{
		Name: "HandedOverStarts", What: "a source starts a VM again that it has handed over, while the switch may be on its way",
		Caught: []string{twoInstances, placed}, Story: sourceDiesHandedOver, Config: cautious(sim.Config{}),
	},
	{
		Name: "HandedOverContinues", What: "a source resumes a guest that it has handed over, when the move has ended",
		Caught: []string{handed, twoInstances}, Story: targetDiesLoaded,
	},
	{
		Name: "CancelledTooLate", What: "a move is called off after its hand-over, and its VM is restarted needlessly",
		Caught: []string{refusals.Refused, stays}, Story: cancelAfterHandover,
	},
	{
		Name: "TargetFreedEarly", What: "what a target holds is free before it has removed the VM",
		Caught: []string{held, atRest}, Story: cancelMigration,
	},
	{
		Name: "MirrorUnsettled", What: "a guest is handed over when its disks' mirrors are in step, and not once they have come to their end",
		Caught: []string{newestBytes}, Story: liveMigration,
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
		Name: "OldCopyRemovedEarly", What: "what a source had of a volume goes with the switch, before the target has said that it has all of it",
		Caught: []string{keepsBytes}, Story: volumeTargetLags,
	},
	{
		Name: "PulledVolumeUnsynced", What: "the target of an offline move reports a volume before it is on the disk",
		Caught: []string{newestBytes}, Story: offlineTargetLosesPower,
	},
	{
		Name: "ArrivalUnlabelled", What: "a guest resumes on a copy whose label is older than that of the source",
		Caught: []string{newestLabel}, Story: liveMigration,
	},
	{
		Name: "HandoverUnlabelled", What: "the label of the source does not name the target of a move",
		Caught: []string{newestLabel}, Story: liveMigration,
	},
	{
		Name: "MirrorUnsynced", What: "a target says that it has a guest before what has come of its volume is on the disk",
		Caught: []string{newestBytes}, Story: volumeLosesPower,
	},
	// Shares.
	{
		Name: "AllowedPathsIgnored", What: "placement does not look at which folders a host allows",
		Caught: []string{hasShares}, Harder: sim.Shares,
	},
	{
		Name: "ShareLossUnseen", What: "a guest lives on whose folders nothing serves any more",
		Caught: []string{served}, Story: losesShares,
	},
	// Templates.
	{
		Name: "TemplateOfAnotherMachine", What: "the name of a template lacks the command line of its machine",
		Caught: []string{ownTemplate}, Harder: sim.Templates,
	},
	{
		Name: "InterruptedIsFault", What: "a VM whose start from a template its daemon's end has interrupted counts as failed",
		Caught: []string{resumed}, Story: crashInTemplateStart,
	},
	{
		Name: "TemplatesUnbounded", What: "a host keeps every template",
		Caught: []string{fewTemplates}, Harder: sim.Templates,
	},
	// Volumes.
	{
		Name: "VolumeDeletedWithVM", What: "a VM's volumes are deleted with it, without a request",
		Caught: []string{keepsBytes, holds},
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
	// Specs, and what Nix builds of them.
	{
		Name: "RootDropped", What: "what a VM runs with may be collected as soon as something newer is built",
		Caught: []string{roots}, Harder: sim.Updates,
	},
	{
		Name: "RunnerKept", What: "an update keeps what was built of the spec before",
		Caught: []string{builds}, Harder: sim.Updates,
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
		Caught: []string{restoreOnce}, Story: crashAfterRevert, Config: cautious(sim.Config{}),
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
	// Balloons.
	{
		Name: "BalloonCredited", What: "what a guest's balloon has taken is given to other VMs",
		Caught: []string{accounted, asked}, Harder: sim.Ballooning,
	},
	// Reservations.
	{
		Name: "LargestIsDisplaced", What: "a host that runs short ends its largest VM, whatever that has reserved",
		Caught: []string{"a reservation holds"}, Harder: sim.Overcommitted,
	},
	{
		Name: "HypervisorsDisplaceOthers", What: "a VM that reserves all is ended last, however large its hypervisor is",
		Caught: []string{"a reservation holds"}, Harder: sim.Overcommitted,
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
		Name: "UpdateFollowsTag", What: "each update looks up the tag of the image again",
		Caught: []string{keepsImage}, Harder: sim.Containers,
	},
	{
		Name: "FailedUpdateDropsWritableLayer", What: "an update that has not worked counts as a success, so a needed writable layer is deleted",
		Caught: []string{keepsLayer}, Harder: sim.Containers,
	},
	{
		Name: "RollbackGetsNewWritableLayer", What: "a rollback returns to the old image with an empty writable layer",
		Caught: []string{keepsLayer}, Harder: sim.Containers,
	},
	{
		Name: "UsedImageDeleted", What: "an image is deleted while a VM uses it",
		Caught: []string{refusals.Refused, needs}, Harder: sim.Containers,
	},
	{
		Name: "WritableLayerCountedInFull", What: "a writable layer reserves its whole size",
		Caught: []string{layerCounts, atRest}, Harder: sim.Containers,
	},
	{
		Name: "WritableLayerDoesNotWait", What: "a VM with a writable layer is replaced when its host is lost",
		Caught: []string{volumes, newestBytes}, Harder: sim.Containers,
	},
	{
		Name: "UpdateDropsImageVolumes", What: "an update detaches the volumes of the image",
		Caught: []string{pathVolume}, Harder: sim.Containers,
	},
}
