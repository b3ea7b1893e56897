package text

// These sentences are about disks that hang or are full.
var (
	HostDiskHangs = define("HostDiskHangs", "has a disk that does not respond", "")
	NodeDiskHangs = define("NodeDiskHangs",
		"the disk of the host does not respond, so its guests can't write; check the disk, and whether its file system is frozen", "")
	NodeDiskResponds = define("NodeDiskResponds", "the disk of the host responds again", "")
)
