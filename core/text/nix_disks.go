package text

// These sentences concern the disks and the snapshots of VMs that Nix builds.
var (
	HostImageResized = define("HostImageResized", "Blixard does not resize %[1]s (%[2]s MiB), which is a file of the host",
		"keep the size in the spec, and resize the file while the VM is stopped")
	ImageWouldBeHidden = define("ImageWouldBeHidden",
		"the image %[1]s is a disk of the VM, and the new runner would not find it in the VM's directory",
		"use the flake's NixOS configuration, not a package, and keep the volume's name, type, readOnly and autoCreate")
	CloneOfMovedTap = define("CloneOfMovedTap",
		"a clone of %[1]s can't exist beside the VM %[2]s, because its guest has the addresses of the moved tap %[3]s in its configuration",
		"revert the VM with 'blixard snapshot restore %[1]s', or delete the VM before you clone the snapshot")
	NixCloneWithMemory = define("NixCloneWithMemory",
		"a clone can't continue from the memory of %[1]s, because it would keep the SSH host key and the addresses of the original",
		"clone the snapshot without its memory")
	SnapshotHasOnlyDisks   = define("SnapshotHasOnlyDisks", "the snapshot has only the disks, so a revert boots the VM: %[1]s", "")
	SnapshotOfDirectory    = define("SnapshotOfDirectory", "its flake keeps data in the VM's directory, which a snapshot can't contain", "")
	SnapshotOfOtherStorage = define("SnapshotOfOtherStorage", "it uses %[1]q, which a snapshot can't contain", "")
)
