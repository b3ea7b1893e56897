package text

// Errors in specs. The error's field names the place, so that most messages begin
// with the value.
var (
	AddressInvalid   = define("AddressInvalid", "%[1]q is not an IPv4 address", "write it like 10.1.0.5")
	AgentNeedsImage  = define("AgentNeedsImage", "a process does not have the guest agent", "use tcp or http")
	ArtifactEmpty    = define("ArtifactEmpty", "the size is 0", "use the size in bytes of a file that is not empty")
	ArtifactTooLarge = define("ArtifactTooLarge", "%[1]s bytes are more than 64 TiB", "use the size of the content in bytes")
	AttributeInvalid = define("AttributeInvalid",
		"%[1]q is not an attribute path",
		"use a name or a path, such as linuxPackages_latest or packages.x86_64-linux.web")
	BridgeNameInvalid     = define("BridgeNameInvalid", "%[1]q is not a valid name of a bridge", "use 1 to 15 characters A-Z a-z 0-9 . _ -, or remove it")
	BurstOutOfRange       = define("BurstOutOfRange", "%[1]s is out of range", "use 65536 to 1073741824, and at most what passes in a minute")
	BindInvalid           = define("BindInvalid", "%[1]q is not a valid bind mount", "write /SOURCE:/TARGET or /SOURCE:/TARGET:ro")
	CmdlineInvalid        = define("CmdlineInvalid", "the command line has characters that a kernel can't read", "use printable ASCII in one line")
	CmdlineWithInterfaces = define("CmdlineWithInterfaces",
		"%[1]s bytes are too long for a VM with %[2]s interfaces, whose addresses are on the command line, too",
		"use at most %[3]s")
	ContainerEmpty   = define("ContainerEmpty", "the configuration of the image is missing", "add it")
	DevicesNeedImage = define("DevicesNeedImage",
		"only VMs with image or boot can have devices",
		"remove them; a NixOS VM names its devices in its own modules (microvm.devices)")
	DigestInvalid   = define("DigestInvalid", "%[1]q is not a SHA-256 digest", "use the 64 lower-case hexadecimal digits that sha256sum prints")
	DiskNameInvalid = define("DiskNameInvalid",
		"%[1]q is not a valid name of a disk",
		"use 1 to 20 lower-case letters, digits and '-': the guest sees the name as the disk's serial number")
	DiskSizeMissing       = define("DiskSizeMissing", "a disk without a source needs a size", "add a size or a source")
	DiskSmallerThanSource = define("DiskSmallerThanSource",
		"%[1]s MiB are less than the %[2]s MiB of the source",
		"use a larger size, or 0 for the size of the source")
	DisksTooLarge      = define("DisksTooLarge", "the disks have %[1]s MiB in total, more than 64 TiB", "use smaller disks")
	DurationInvalid    = define("DurationInvalid", "%[1]s is out of range or has a fraction of a millisecond", "use a duration such as 10s")
	DurationOutOfRange = define("DurationOutOfRange", "%[1]s is out of range", "use %[2]s to %[3]s")
	Duplicate          = define("Duplicate", "%[1]q occurs more than once", "use each value once")
	DurationZero       = define("DurationZero", "the duration is 0", "use at least 1ms, or remove the field to get its default")
	FlakeMissing       = define("FlakeMissing", "the flake has not been evaluated",
		"in a spec file, add ref, such as github:me/infra or ./infra; other programs call FlakeService.EvaluateFlake")
	FlakeRefHasSecret = define("FlakeRefHasSecret", "the reference of the flake has a password or a token, which the cluster would store and show",
		"remove it, and give it to the Nix of your machine in a netrc file or in access-tokens; then use --build-here, or a local checkout")
	FlakeRefInvalid = define("FlakeRefInvalid",
		"%[1]q is not a flake reference that every host can use",
		"use one such as github:me/infra or git+https://example.org/infra, without '#'; Blixard's commands evaluate a local flake themselves")
	GatewayOutside     = define("GatewayOutside", "%[1]s is not a usable address of %[2]s", "use another, or remove it to get the first one")
	HealthProbeMissing = define("HealthProbeMissing", "the health check has no probe", "add one of command, process, agent, tcp and http")
	HealthNeedsCommand = define("HealthNeedsCommand", "this requires a health check with a command", "add a command, or remove this field")
	HypervisorUnable   = define("HypervisorUnable", "no support for %[2]s in %[1]s", "use %[3]s, or remove this from the spec")
	HypervisorWrong    = define("HypervisorWrong", "%[1]s can't run this kind of VM", "use %[2]s")
	HypervisorsUnable  = define("HypervisorsUnable", "no support for %[2]s in %[1]s", "no hypervisor supports all parts of this spec: remove some")
	ImageNameInvalid   = define("ImageNameInvalid",
		"%[1]q is not a valid name of an image",
		"use 1 to 63 characters A-Z a-z 0-9 . _ -, beginning with a letter or digit")
	InlineModulesTooLarge = define("InlineModulesTooLarge", "the inline modules have more than 256 KiB in total", "move them to files")
	InterfaceNameInvalid  = define("InterfaceNameInvalid",
		"%[1]q is not a valid name of an interface",
		"use 1 to 15 characters A-Z a-z 0-9 _ -, not beginning with '-'")
	InterfaceValueTaken   = define("InterfaceValueTaken", "another interface has the same value", "use another, or remove it")
	KernelArgumentInvalid = define("KernelArgumentInvalid",
		"%[1]q is not a single kernel argument",
		"use printable ASCII without spaces and quotes, one argument per entry")
	KernelMissing   = define("KernelMissing", "the kernel is missing", "add a kernel")
	LabelInvalid    = define("LabelInvalid", "%[1]q is not a valid key or value of a label", "use at most 63 characters A-Z a-z 0-9 . _ / -")
	LabelKeyMissing = define("LabelKeyMissing", "a label has no key", "add a key to each label")
	MACInvalid      = define("MACInvalid",
		"%[1]q is not the MAC address of one interface",
		"write it like 02:00:00:00:00:01, with an even first byte, or remove it")
	MachineNeedsQEMU       = define("MachineNeedsQEMU", "only VMs with image or boot under QEMU have machine types", "remove it")
	ModuleEmpty            = define("ModuleEmpty", "the module is empty", "write a module, such as { services.nginx.enable = true; }")
	OneOffNeedsPolicy      = define("OneOffNeedsPolicy", "a one-off requires the restart policy never", "change the policy, or remove one_off")
	MaxRestartsNeedsPolicy = define("MaxRestartsNeedsPolicy", "a number of restarts requires the restart policy on-failure", "change the policy, or remove it")
	ModuleNameInvalid      = define("ModuleNameInvalid",
		"%[1]q is not a valid name of a module",
		"use 1 to 64 characters A-Z a-z 0-9 _ -, beginning with a letter or '_'")
	ModuleSourceMissing = define("ModuleSourceMissing", "the module has no source", "add one of inline, file and flake_part")
	MountPointIsRoot    = define("MountPointIsRoot", "/ is the mount point of the root disk", "use another mount point")
	MountPointReserved  = define("MountPointReserved", "%[1]s belongs to the guest's kernel", "use another mount point")
	MountPointTaken     = define("MountPointTaken", "%[1]s is a mount point already", "use another one for each volume and share")
	NameInvalid         = define("NameInvalid",
		"%[1]q is not a valid name",
		"use 1 to 63 letters, digits, '_', '.' and '-', and begin with a letter or digit")
	NameReserved    = define("NameReserved", "%[1]q has the form of the volumes that hold the disks of VMs", "replace its last '.'")
	DNSLabelInvalid = define("DNSLabelInvalid",
		"%[1]q is not a valid name",
		"use 1 to 63 lower-case letters, digits and '-', with a letter or digit at both ends")
	NixosNameInvalid = define("NixosNameInvalid",
		"%[1]q is not a valid host name for NixOS",
		"use 1 to 63 letters, digits, '_' and '-', with a letter or digit at both ends")
	NetworksNeedImage = define("NetworksNeedImage", "only VMs with image, boot or nixos can have interfaces", "remove them")
	NetworksOfProcess = define("NetworksOfProcess",
		"a program uses the network of its host",
		"remove the interfaces; the program can open ports on its host itself")
	NixosInterfaceHasOnlyMAC = define("NixosInterfaceHasOnlyMAC",
		"a tap or user interface of a NixOS VM has only a mac", "remove the other fields, or use a network")
	NotUTF8     = define("NotUTF8", "the text is not valid UTF-8", "use UTF-8")
	NULByte     = define("NULByte", "the text contains a NUL byte", "remove it")
	NotWholeMiB = define("NotWholeMiB", "%[1]s bytes are not a multiple of 1 MiB", "use %[2]s MiB")
	OutOfRange  = define("OutOfRange", "%[1]s is out of range", "use %[2]s to %[3]s")
	PathInvalid = define("PathInvalid",
		"%[1]q is not a plain absolute path",
		"begin it with '/', without '.', '..' or '//', and use A-Z a-z 0-9 . _ / + @ -")
	PortForwardedTwice   = define("PortForwardedTwice", "port %[1]s of the host is published twice", "use another port of the host")
	BackupSystemNeedsNix = define("BackupSystemNeedsNix", "only VMs that Nix builds have a system that backups can leave out", "remove it")
	PrebuildNeedsNix     = define("PrebuildNeedsNix", "only VMs that Nix builds can be prepared on other hosts", "remove it")
	PrefixOutOfRange     = define("PrefixOutOfRange", "/%[1]s is out of range", "use /8 to /30")
	ProbeNeedsNetwork    = define("ProbeNeedsNetwork",
		"the host can't reach port %[1]s of a guest that is on no network", "give the VM an interface on the network default, or set the host of the probe (health.http.host or health.tcp.host) to the guest's address")
	ProbeAddressInvalid = define("ProbeAddressInvalid",
		"%[1]q is not an IP address",
		"remove it: the probe then uses the VM's own address")
	ProbePathInvalid = define("ProbePathInvalid", "%[1]q is not a valid path", "begin it with '/', and use printable ASCII without spaces")
	ProbeReachesHost = define("ProbeReachesHost",
		"port %[2]s of the host at %[1]s is not the VM's",
		"remove the address: the probe then uses the VM's own")
	ProgramMissing    = define("ProgramMissing", "the program is missing", "use the absolute path of a program on the host, with its arguments")
	ProgramNeedsAgent = define("ProgramNeedsAgent", "a program needs an initrd with Blixard's agent", "add the initrd, or use a container image")
	ProgramNeedsDisk  = define("ProgramNeedsDisk",
		"a program needs a disk named %[1]s",
		"use a read-only disk root and a writable disk writable-layer, or a container image")
	ProgramPathInvalid = define("ProgramPathInvalid", "%[1]q is not the absolute path of a program", "begin it with '/': PATH is not searched")
	ProgramTooLong     = define("ProgramTooLong",
		"arguments and environment have %[1]s bytes in total",
		"use at most %[2]s, and put larger data into a file on the host")
	QEMUHangsAt2048    = define("QEMUHangsAt2048", "QEMU hangs with exactly 2048 MiB (microvm.nix issue 171)", "use 2047 or 2049 MiB, or another hypervisor")
	QEMUTooManyDevices = define("QEMUTooManyDevices",
		"QEMU's microvm machine supports at most 20 volumes and networks together",
		"use fewer, or cloud-hypervisor")
	RangeInvalid        = define("RangeInvalid", "%[1]q is not a range of IPv4 addresses", "write it like 10.1.0.0/24")
	RangeReserved       = define("RangeReserved", "%[1]s is a reserved range", "use a private range, such as 10.1.0.0/24")
	RangeStart          = define("RangeStart", "%[1]s is not the first address of its range", "write %[2]s")
	ReadOnlyBlankDisk   = define("ReadOnlyBlankDisk", "a disk without a source can't be read-only, because it is empty", "add a source, or remove read_only")
	ReadOnlyBlankVolume = define("ReadOnlyBlankVolume",
		"a new volume can't be read-only, because it is empty",
		"use an existing file without a size, or remove read_only")
	ReferenceInvalid = define("ReferenceInvalid",
		"%[1]q is not a valid name of a container image",
		"use a name such as nginx:1.29 or ghcr.io/me/app:latest")
	RootDiskInvalid   = define("RootDiskInvalid", "the disk that is mounted at / has a path or is read-only", "remove path and read_only")
	RootImageReserved = define("RootImageReserved", "root.img is the image of the root volume", "use another name")
	SecondRootVolume  = define("SecondRootVolume", "a VM can have only one root disk", "use other mount points for the others")
	SecondUserNetwork = define("SecondUserNetwork", "a VM can have only one user network", "remove one")
	ShareMountPoint   = define("ShareMountPoint",
		"only NixOS VMs get their shares mounted",
		"remove the mount point, and run in the guest: mount -t virtiofs %[1]s %[2]s")
	SharesNeedImage = define("SharesNeedImage", "only VMs with image, boot or nixos can have shares", "remove them; a flake has microvm.shares")
	SizeOutOfRange  = define("SizeOutOfRange", "%[1]s MiB is out of range", "use %[2]s to %[3]s MiB")
	SourceMissing   = define("SourceMissing", "the VM has nothing to boot", "add a container image, a kernel, a NixOS system, a flake or a process")
	SpecMissing     = define("SpecMissing", "the VM has no spec", "add a container image, a kernel, a NixOS system, a flake or a process")
	TagInvalid      = define("TagInvalid", "%[1]q is not a valid tag", "use 1 to 36 characters A-Z a-z 0-9 _ -, not beginning with '-'")
	TapNeedsNixos   = define("TapNeedsNixos", "only NixOS VMs have interfaces of the host", "use a network")
	TextTooLong     = define("TextTooLong", "%[1]s bytes are too long", "use at most %[2]s")
	TooMany         = define("TooMany", "%[1]s are too many", "use at most %[2]s")
	TooManyDevices  = define("TooManyDevices",
		"the VM has %[1]s disks, volumes, networks and shares, more than QEMU's microvm machine supports",
		"use at most %[2]s, or machine: q35")
	TooManyVCPUs          = define("TooManyVCPUs", "%[1]s supports at most %[2]s vCPUs, not %[3]s", "use fewer, or another hypervisor")
	Unknown               = define("Unknown", "%[1]s is not a known value", "use %[2]s")
	UserNetworkNeedsNixos = define("UserNetworkNeedsNixos",
		"only NixOS VMs have a user network", "remove user: the interface is then on the network default")
	VariableNameInvalid = define("VariableNameInvalid", "%[1]q is not a name of a variable", "use a name without '='")
	VolumeImageInvalid  = define("VolumeImageInvalid",
		"%[1]q is not a valid name of a volume's image",
		"use a name like db.img in the VM's directory, or an absolute path")
	VolumeMountPoint = define("VolumeMountPoint",
		"only VMs with a container image mount their volumes by themselves",
		"remove the mount point, and mount the disk in the guest")
	VolumeSync        = define("VolumeSync", "sync is an option of a mount, and the volume has no mount point", "remove sync, or add a mount point")
	VolumeNoCopy      = define("VolumeNoCopy", "only a volume with a mount point gets the files of an image", "remove no_copy, or add a mount point")
	VolumeSizeMissing = define("VolumeSizeMissing", "a new disk needs a size", "add a size, or use the absolute path of an existing file")
	VolumesNeedImage  = define("VolumesNeedImage", "only VMs with image or boot can have volumes", "remove them")
	VolumesNeedWait   = define("VolumesNeedWait", "a VM with volumes runs only on the host that has them", "use ON_HOST_LOSS_WAIT, or remove on_host_loss")
	VolumesOfNix      = define("VolumesOfNix", "VMs that Nix builds define their volumes themselves", "use nixos.disks, or microvm.volumes in the flake")
	ShareUserInvalid  = define("ShareUserInvalid",
		"the share can't have the user %[1]q", "use the number of your user id, with a container image and a mount point")
	WordInvalid = define("WordInvalid", "%[1]q is too long, or has characters that are not allowed", "use another value")
)

// Errors in other messages of the public API.
var (
	CatchUpRateInvalid = define("CatchUpRateInvalid", "%[1]s is out of range or not a multiple of 1 MiB", "use a rate such as 100 MiB")
	ConditionUnknown   = define("ConditionUnknown", "%[1]s is not a condition", "use a value of VMCondition")
	DiskDataMissing    = define("DiskDataMissing", "the message has no data", "send a header, chunks and an end")
	FactorOutOfRange   = define("FactorOutOfRange", "%[1]s is out of range", "leave the field empty for its present value")
)
