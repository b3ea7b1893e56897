package abi

// MinFormattedBytes is the size of the smallest volume that a host formats, and that a container can mount.
const MinFormattedBytes = 16 << 20

// AgentPath is the agent's program in a guest with a container image.
const AgentPath = "/dev/.blixard/agent"

// The agent is the program of a VM that imports or exports the volume at VolumeDir. Its only argument is one of
// these actions. Each ends with its input, so the VM does not outlive its client.
const (
	// FillVolume unpacks the archive on standard input in an empty volume. The top entry is ContentName.
	FillVolume = "fill-volume"
	// ReplaceVolume is FillVolume for any volume, whose files it deletes.
	ReplaceVolume = "replace-volume"
	// HoldVolume only waits, while the client copies the files.
	HoldVolume = "hold-volume"

	VolumeDir = "/volume"
)

// The agent is also the program of a VM that checks a volume. That VM has the volume as the device CheckedDisk, and
// its image has e2fsck. Standard output gets the messages of e2fsck.
const (
	// CheckVolume changes nothing.
	CheckVolume = "check-volume"
	// RepairVolume corrects all that it can, and then checks the result.
	RepairVolume = "repair-volume"

	CheckedDisk      = "checked"
	CheckerPath      = "/e2fsck"
	CheckerLibraries = "/libraries"
)

// The exit codes of these actions that have their own remedies.
const (
	ExitVolumeNotEmpty = 3
	ExitVolumeFull     = 4
	ExitVolumeDamaged  = 5
	ExitNoFileSystem   = 6
)
