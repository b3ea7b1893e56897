package mutants

import (
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/files"
)

// fileBugs are the bugs of the code that runs on the strict file system.
var fileBugs = []Mutant{
	{
		Name: "FrameNotSynced", What: "a frame of the write-ahead log is reported without a sync",
		Caught: []string{files.Kept, files.Recovers}, Harder: onWAL,
	},
	{
		Name: "WALNameNotSynced", What: "the directory of a new write-ahead log is not synced",
		Caught: []string{files.Recovers}, Harder: onWAL,
	},
	{
		Name: "WALRemovedFirst", What: "the write-ahead log is removed before its last checkpoint",
		Caught: []string{files.Recovers}, Harder: onWAL,
	},
	{
		Name: "SectorNotChecked", What: "the checksums of the write-ahead log are ignored",
		Caught: []string{files.Reported}, Harder: onWAL,
	},
	{
		Name: "CachedFrameTrusted", What: "a node recovers a frame whose sync has failed",
		Caught: []string{files.Kept}, Harder: onWAL,
	},
	{
		Name: "CachedMetaTrusted", What: "a node recovers a checkpoint whose sync has failed",
		Caught: []string{files.Kept, files.Recovers}, Harder: onWAL,
	},
	{
		Name: "DatabaseNameNotSynced", What: "the directory of a database is not synced",
		Caught: []string{files.Kept}, Harder: onWAL,
	},
	{
		Name: "DraftNotSynced", What: "a new file gets its name without a sync",
		Caught: []string{files.Recovers, files.Kept}, Harder: onBlockFiles,
	},
	{
		Name: "LabelNotSynced", What: "a label is stored without a sync",
		Caught: []string{files.Kept, files.Recovers}, Harder: onBlockFiles,
	},
	{
		Name: "CachedLabelTrusted", What: "a block server relies on a label that a killed one has not synced",
		Caught: []string{files.Kept, files.Recovers}, Harder: onBlockFiles,
	},
	{
		Name: "TornSlotKept", What: "a torn slot stays in the label file",
		Caught: []string{files.Kept, files.Reported}, Harder: onBlockFiles,
	},
	{
		Name: "CachedRegionTrusted", What: "a copy compares data whose sync has failed in a killed process",
		Caught: []string{files.Kept, files.Marked}, Harder: onBlockFiles,
	},
	{
		Name: "KeyNameNotSynced", What: "a block server relies on names that a killed daemon has not synced",
		Caught: []string{files.Kept}, Harder: onBlockFiles,
	},
	{
		Name: "WriteBeforeLog", What: "a mirror changes a region before its activity log has it",
		Caught: []string{files.Marked}, Harder: onBlockFiles,
	},
	{
		Name: "DamagedArchiveCut", What: "damage in the archive of a copy passes for a torn entry",
		Caught: []string{files.Reported}, Harder: onBlockFiles,
	},
	{
		Name: "UnreadableArchiveCut", What: "the archive of a copy is cut at a read error",
		Caught: []string{files.Kept}, Harder: onBlockFiles,
	},
}

func onWAL(c *sim.Config)        { *c = sim.WALProfile(c.Seed) }
func onBlockFiles(c *sim.Config) { *c = sim.BlockFilesProfile(c.Seed) }
