package text

// These sentences are about disks that hang or are full.
var (
	HostDiskHangs = define("HostDiskHangs", "has a disk that does not respond", "")
	NodeDiskHangs = define("NodeDiskHangs",
		"the disk of the host does not respond, so its guests can't write; check the disk, and whether its file system is frozen", "")
	NodeDiskResponds = define("NodeDiskResponds", "the disk of the host responds again", "")

	WaitsForHungDisk = define("WaitsForHungDisk",
		"%[1]s waits for the disk of %[2]s, because no host with an in-sync copy can take over now", "")
	WaitsForSpace = define("WaitsForSpace",
		"%[1]s waits for free space on %[2]s, because the VM moves only to a host with an in-sync copy and free space", "")
)
