package text

// The kernels of VMs with container images.
var (
	ChangesKernel        = define("ChangesKernel", "the VM is changing its kernel", "")
	KernelDidNotBoot     = define("KernelDidNotBoot", "the kernel %[1]s did not boot, so the VM has returned to its previous one: %[2]s", "")
	KernelTaken          = define("KernelTaken", "the VM gets the kernel %[1]s and its agent", "")
	KernelWithdrawn      = define("KernelWithdrawn", "the VM keeps its previous kernel, because the start with the new one was interrupted", "")
	KernelVersionMisused = define("KernelVersionMisused", "only a VM with container images boots one of the cluster's kernels",
		"remove the field")
)
