package text

// The errors about the options of a guest.
var (
	CapabilityInvalid = define("CapabilityInvalid", "%[1]q is not a capability", "use ALL, or a name such as NET_RAW")
	ExtraHostInvalid  = define("ExtraHostInvalid", "%[1]q is not a name with an address", "write it like db:10.0.0.5")
	GuestNameInvalid  = define("GuestNameInvalid", "%[1]q is not a host name or a domain", "use at most 64 letters, digits, '.', '_' and '-'")
	NameServerInvalid = define("NameServerInvalid", "%[1]q is not an IP address", "write it like 10.1.0.5 or fd00::5")
	SysctlInvalid     = define("SysctlInvalid", "%[1]q is not a kernel parameter with a value", "write it like net.core.somaxconn=1024")
	TmpfsInvalid      = define("TmpfsInvalid", "%[1]q is not an absolute path with options of tmpfs", "write it like /run or /tmp:exec,size=64m,mode=1777")
	UlimitInvalid     = define("UlimitInvalid", "%[1]q is not a limit", "write it like nofile=1024 or nofile=1024:4096, with the lower limit first")
)
