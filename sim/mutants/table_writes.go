package mutants

import (
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/files"
	"github.com/blixard/blixard/sim/files/backups"
	"github.com/blixard/blixard/sim/files/stores"
)

// writeBugs each break one of the rules that keep an acknowledged write.
var writeBugs = []Mutant{
	{
		Name: "EarlyAck", What: "the disk says durable before it is",
		Caught: []string{durable},
	},
	{
		Name: "VoteNotStored", What: "the vote of a server is not stored",
		Caught: []string{durable},
	},
	{
		Name: "AppliedApart", What: "the applied index is in another transaction than what was applied",
		Caught: []string{states, panics, opens}, Harder: sim.SlowDisksAndCrashes,
	},
	{
		Name: "FrameNotSynced", What: "a frame of the write-ahead log is reported without a sync",
		Caught: []string{files.Kept, files.Recovers}, Harder: onWAL,
	},
	{
		Name: "WALNameNotSynced", What: "the directory of a new write-ahead log is not synced",
		Caught: []string{files.Recovers}, Harder: onWAL,
	},
	{
		Name: "CachedFrameTrusted", What: "a node recovers a frame whose sync has failed",
		Caught: []string{files.Kept}, Harder: onWAL,
	},
	{
		Name: "LabelNotSynced", What: "a label is stored without a sync",
		Caught: []string{files.Kept, files.Recovers}, Harder: onBlockFiles,
	},
	{
		Name: "WriteBeforeLog", What: "a mirror changes a region before its activity log has it",
		Caught: []string{files.Marked}, Harder: onBlockFiles,
	},
	{
		Name: "MergeDropsRegions", What: "a crowded activity log loses regions when it doubles their size",
		Caught: []string{files.Marked}, Harder: onBlockFiles,
	},
	{
		Name: "FoundNamesTrusted", What: "a daemon does not sync the names that its killed predecessor has left",
		Caught: []string{stores.Kept, stores.Newest, stores.Labelled, stores.Intact, stores.Recovers}, Harder: onStorage,
	},
	{
		Name: "InterruptedOrphanDiscarded", What: "a daemon deletes a disk whose move to the trash was interrupted",
		Caught: []string{stores.Kept}, Harder: onStorage,
	},
	{
		Name: "RevertComparesSizes", What: "a revert keeps a file that has the size of the snapshot's",
		Caught: []string{stores.Newest}, Harder: onStorage,
	},
	{
		Name: "EpochNotLabelled", What: "the label of a volume keeps its first epoch",
		Caught: []string{stores.Labelled}, Harder: onStorage,
	},
	{
		Name: "SnapshotNotSynced", What: "a snapshot is reported without a sync of its files",
		Caught: []string{stores.Intact}, Harder: onStorage,
	},
	{
		Name: "ImageReplacedAnyTime", What: "a file that a user renames to a running VM's image replaces the volume",
		Caught: []string{stores.Newest, stores.Kept}, Harder: onStorage,
	},
	{
		Name: "RemovalWithoutLock", What: "a server that has lost the lock of the backups continues to remove snapshots",
		Caught: []string{backups.Kept}, Harder: onRepository,
	},
	{
		Name: "PruneDespiteMissing", What: "a pruning frees the data of a backup that has vanished",
		Caught: []string{backups.Kept}, Harder: onRepository,
	},
	{
		Name: "PieceNotVerified", What: "a restore does not compare a piece with its hash",
		Caught: []string{backups.Exact}, Harder: onRepository,
	},
	{
		Name: "OlderBackupUnasked", What: "a restore takes an older backup in place of one that has vanished",
		Caught: []string{backups.Chosen}, Harder: onRepository,
	},
	{Name: "AnswerBeforeDrop", What: "a flush is answered before the Drop of a silent copy commits", Caught: losesWrites, Harder: brokenStreams},
	{Name: "SyncCoversLaterWrites", What: "a sync answers the flushes that have arrived while it ran", Caught: losesWrites, Harder: sim.Copies},
	{Name: "AddBeforeFlush", What: "a copy is proposed as in sync before it is flushed", Caught: losesWrites, Harder: brokenStreams},
	{
		Name: "InSyncVersionIgnored", What: "the cluster accepts an outdated Add", Caught: losesWrites,
		Story: delayAdd, Config: twoHosts,
	},
	{
		Name: "CachedWriteTrusted", What: "a write that a copy has only cached is not sent again", Caught: losesWrites,
		Story: failSyncs, Config: twoHosts,
	},
	{Name: "OpenAtOnce", What: "a guest reads before the other copies are equal or dropped", Caught: losesWrites, Harder: brokenStreams},
	{Name: "OutdatedCopyPromoted", What: "an out-of-sync copy becomes the writer", Caught: []string{startsInSync}, Harder: sim.Copies},
	{Name: "OldCopyGoesFirst", What: "a copy is retired before its replacement is in sync", Caught: []string{keepsCopies}, Harder: sim.Copies},
	{
		Name: "MirrorUnsynced", What: "a target says that it has a guest before what has come of its volume is on the disk",
		Caught: []string{newestBytes}, Story: volumeLosesPower,
	},
	{
		Name: "LostVolumeCreated", What: "the desired state omits that a volume has existed",
		Caught: []string{notEmpty}, Story: volumeVanishes,
		Config: sim.Config{Script: []fault.Step{}}, // otherwise a truncated file may remain
	},
}
