package text

// The texts about VMs that use directories of their host.
var (
	PathNamed         = define("PathNamed", "path %[1]s", "")
	HostPathNotShared = define("HostPathNotShared",
		"may have other data in %[1]s ('blixard serve --shared-path %[1]s' declares it as the same file system)", "")
	TiedByShare       = define("TiedByShare", "the VM uses %[1]s on %[2]s, and the same path on another host has other data", "")
	TiedByTakeOver    = define("TiedByTakeOver", "the VM takes over %[1]s on %[2]s, and has not run there yet", "")
	DeclareSharedPath = define("DeclareSharedPath",
		"if %[1]s is one file system on several hosts, start each with 'blixard serve --shared-path %[1]s'", "")
	ShareHostRemoved = define("ShareHostRemoved",
		"the VM has used %[2]s on a host that was removed; 'blixard vm restart %[1]s' continues on another host, where that path is empty or has other data", "")
	RollbackWithoutShare = define("RollbackWithoutShare", "that spec has used %[2]s on a host that the VM %[1]s has left",
		"move the VM back with 'blixard vm migrate %[1]s --offline --to HOST', or give the spec to 'blixard vm update %[1]s'")
	ShareGivenUp     = define("ShareGivenUp", "the host that had %[1]s was removed, so the VM uses that path on another host", "")
	TargetLacksShare = define("TargetLacksShare", "%[1]s may have other data in the paths that the VM uses", "")
)
