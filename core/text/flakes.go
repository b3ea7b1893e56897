package text

// VMs of flakes: their values, their keys, and the transfers of their directories.
var (
	FlakeNotRefreshed = define("FlakeNotRefreshed",
		"the VM %[1]s is from a flake, whose lock file determines its inputs",
		"run 'nix flake update', and then 'blixard deploy' or 'blixard vm update %[1]s --flake REF'")
	FlakeSourceInvalid    = define("FlakeSourceInvalid", "%[1]s is not the name of a host", "leave the field out")
	CopyingDisks          = define("CopyingDisks", "the VM has stopped on %[1]s, and its disks are being copied to %[2]s", "")
	DiskNotReady          = define("DiskNotReady", "the disk %[1]s is missing or was not created yet", "")
	FlakeDecides          = define("FlakeDecides", "the flake sets %[1]s to %[2]s, and the spec has %[3]s", "leave the value out, or change it in the flake")
	HostHasNoBridgeHelper = define("HostHasNoBridgeHelper", "has no qemu-bridge-helper of NixOS, which an interface of the type bridge requires", "")
	HostHasNoLink         = define("HostHasNoLink", "has no interface %[1]s, which microvm.interfaces attaches to", "")
	HostInterfaceTaken    = define("HostInterfaceTaken", "already has the interface %[1]s of the VM %[2]s", "")
	HostKeyInvalid        = define("HostKeyInvalid", "a part of the key is missing or too long", "use 'blixard vm key NAME'")
	TakeOverNeedsFlake    = define("TakeOverNeedsFlake",
		"only a VM of a flake that stays on a lost host can take over a directory",
		"use a flake, without on_host_loss: replace")
	UsesHostPath     = define("UsesHostPath", "the VM uses %[1]s on its host, which is not copied", "")
	VMMigratingDisks = define("VMMigratingDisks", "the VM is stopped, and starts on %[1]s with its disks", "")
)
