package text

// The CPU models of guests.
var (
	CPUDiffers         = define("CPUDiffers", "has another CPU than %[1]s", "")
	CPUDiffersUseModel = define("CPUDiffersUseModel",
		"has another CPU than %[1]s ('blixard vm update %[2]s --now --cpu-model %[3]s' restarts the VM with a CPU that both support)", "")
	CPUFlagNoMitigation = define("CPUFlagNoMitigation", "%[1]s is not a mitigation, or is repeated", "add each of these at most once: %[2]s")
	CPUModelMalformed   = define("CPUModelMalformed", "%[1]s is not a CPU model with its version",
		"write it as Skylake-Server-v4 or Skylake-Server-v4,+ssbd,+md-clear; 'blixard node get' lists the models of a host")
	CPUVendorDiffers   = define("CPUVendorDiffers", "has a CPU of another vendor than %[1]s", "")
	HostHasNoCPUModels = define("HostHasNoCPUModels", "has no QEMU that lists its CPU models", "")
	HostLacksCPUFlag   = define("HostLacksCPUFlag", "does not support the CPU flag %[1]s", "")
	HostLacksCPUModel  = define("HostLacksCPUModel", "does not support the CPU model %[1]s", "")
)
