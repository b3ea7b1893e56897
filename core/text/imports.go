package text

import (
	"strings"

	"github.com/blixard/blixard/proto/advice"
)

// The texts about shares and images of a host that become disks.
var (
	ImportMalformed   = define("ImportMalformed", "the volume %[1]q is not the disk of an import", "read the flake again with 'blixard vm update NAME --flake REF'")
	ImportWithReplace = define("ImportWithReplace", "on_host_loss: replace would give the VM an empty disk in place of %[1]s", "leave out on_host_loss")
	ImportWithCopies  = define("ImportWithCopies", "the VM %[1]s can't have copies while it imports %[2]s",
		"run 'blixard vm update %[1]s --copies 1', and add the copies after the import")
	ImportOfNewVM = define("ImportOfNewVM", "the disk %[2]s of the new VM %[1]s would not get the data of %[3]s",
		"a disk from an import belongs to one VM: create the other VM from a snapshot or a backup, or with --take-over NODE --unshare %[3]s")
	ImportOfUnusedPath = define("ImportOfUnusedPath", "the VM %[1]s has neither the disk for %[2]s, nor does it use that path now",
		"share the path again with --reuse-original %[2]s (in a deploy, also with --only), and then run 'blixard vm unshare %[1]s'")
	ImportWithoutHost = define("ImportWithoutHost", "the VM %[1]s has not used %[2]s on any host yet", "start the VM first")
	ImportOutdated    = define("ImportOutdated", "the disk %[2]s is from an earlier import, and the VM %[1]s has used %[3]s since",
		"'blixard vm unshare %[1]s %[3]s' imports the path again")
	ImportSuperseded = define("ImportSuperseded", "the disk %[2]s is from an earlier import, and the VM %[1]s may have written newer data elsewhere",
		"to continue with the data of that disk anyway, use 'blixard vm rollback' with %[3]s")
	ImportMountPointTaken = define("ImportMountPointTaken", "the VM %[1]s would get %[2]s in place of its disk with the data from %[3]s",
		"to keep the disk, leave the source in the flake at %[3]s; to continue without these data, add %[4]s")
	ImportReplacedByVolume = define("ImportReplacedByVolume", "the VM %[1]s would get the volume %[2]s, and lose its disk %[3]s with the data from %[4]s",
		"to keep the disk, leave %[4]s in the flake, or give the volume the image %[3]q, the size %[5]s, and no new label or fsType; "+
			"to continue without these data, add %[6]s")
	DataReplaced = define("DataReplaced", "the VM %[1]s would get %[2]s, which is new, and no longer has its data in %[3]s",
		"to keep the data, leave %[3]s in the source under that name ('blixard vm unshare %[1]s' turns the share of a flake into a disk); "+
			"to continue without these data, add %[4]s")
	ImportHasWriter = define("ImportHasWriter", "%[1]s can't be imported, because the VM %[2]s writes to %[3]s and would continue with other data",
		"remove that path from %[2]s, or delete %[2]s")
	ImportHasReader = define("ImportHasReader", "%[1]s can't be imported, because the VM %[2]s reads %[3]s and would see no more changes",
		"remove that path from %[2]s; or accept that with 'blixard vm update %[2]s %[4]v', and stop %[2]s during the import")
	ImportUnderWay = define("ImportUnderWay", "the VM %[1]s is importing %[2]s",
		"wait for that, or end the import with 'blixard vm rollback %[1]s'")
	VMImporting = define("VMImporting", "the VM %[1]s is importing a path of its host",
		"wait for that, or end the import with 'blixard vm rollback %[1]s'")
	TiedByImport = define("TiedByImport", "the VM imports %[1]s on %[2]s, and the copy is not complete yet", "")
	PathImported = define("PathImported", "%[1]s was copied into the disk %[2]s, and is no longer used", "")

	TakeOverOnFullHost = define("TakeOverOnFullHost", "the host %[1]s can't take over a VM, because its disk is nearly full",
		"repeat the command when %[2]s MiB are free there")

	OriginalImported = define("OriginalImported", "%[1]s on %[2]s is out of date, because the VM %[3]s has imported it into a disk on %[4]s",
		"the newer data are in that disk or its backups; to use the outdated files anyway, add %[5]s")
	OriginalOfRemovedHost = define("OriginalOfRemovedHost",
		"%[1]s may be out of date: the VM %[3]s has imported it into a disk on %[4]s, and its removed host %[2]s may have joined again under any name",
		"if the path has other files here, or to use the outdated ones anyway, add %[5]s")
	OwnOriginalImported = define("OwnOriginalImported", "%[1]s is out of date, because the VM %[2]s has imported it into a disk",
		"to return to the files from before the import, add %[3]s")
	HostHasOriginal = define("HostHasOriginal",
		"has files in %[1]s that an import replaces with a disk (after the import, 'blixard vm update VM --reuse-original %[1]s' accepts them)", "")
	OriginalElsewhere = define("OriginalElsewhere", "the files of %[1]s from before the import are on %[2]s, and the VM %[3]s has left that host",
		"move the VM back with 'blixard vm migrate %[3]s --offline --to %[2]s'")
	OriginalWithoutDirectory = define("OriginalWithoutDirectory", "the VM %[2]s has no directory with the files of %[1]s from before the import",
		"keep the disk, or give the share an absolute path")

	// ReuseFlags has any number of paths as its arguments.
	ReuseFlags = computedWords("ReuseFlags", func(paths []string) string {
		var flags []string
		for _, path := range paths {
			flags = append(flags, "--reuse-original "+advice.Word(path))
		}
		return strings.Join(flags, " ")
	})
)
