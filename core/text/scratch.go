package text

// These sentences concern the scratch volumes of NixOS VMs.
var (
	ScratchNeedsNixOS = define("ScratchNeedsNixOS", "only a NixOS VM can have scratch volumes",
		"remove the field; a container can use --tmpfs")
	ScratchUnknown = define("ScratchUnknown", "the VM has no volume with the image %[1]q that can be a scratch volume",
		"name the image of a raw, writable volume that the runner creates in the VM's directory, such as scratch.img")
	ScratchOfImport = define("ScratchOfImport", "%[1]s has the imported data of %[2]s, so it can't be a scratch volume",
		"add a new volume to the flake, and declare that one scratch")
	ScratchBesideDirectory = define("ScratchBesideDirectory", "a scratch volume would become a part of the VM's directory, which is a disk because of %[1]s",
		"use only raw volumes that the runner creates in the VM's directory ('blixard vm unshare' turns a share into a disk), or declare no scratch volume")
	DiskIsNotScratch = define("DiskIsNotScratch", "%[2]s is an existing disk of the VM %[1]s, so it can't become a scratch volume",
		"to keep its data, use a spec that does not declare it scratch; otherwise "+adviceOnNewScratch)
	RestoreMakesScratch = define("RestoreMakesScratch", "the backup has %[2]s as a scratch volume, which is now a disk of the VM %[1]s",
		"choose a later backup with --at, restore beside the VM with --name, or delete the VM first")

	CopiesOfReplacedImage = define("CopiesOfReplacedImage", "the VM can't start with copies, because its microvm.preStart deletes or replaces %[1]s",
		adviceOnPreStart)
	DeclareScratchFirst = define("DeclareScratchFirst",
		"its microvm.preStart deletes or replaces %[1]s, which prevents copies; "+adviceOnPreStart, "")
)

const (
	adviceOnNewScratch = "rename the image in the VM's configuration, declare the new name scratch, and add --reuse-original with that name"

	adviceOnPreStart = "if %[1]s may be empty at each boot, declare it scratch with blixard.vms.NAME.scratchVolumes = [ %[1]q ] " +
		"or scratch_volumes in its spec (an existing disk needs a new name for that); otherwise remove the command from preStart"
)
