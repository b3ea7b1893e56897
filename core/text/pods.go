package text

// The sentences about pods and their containers.
var (
	PodEmpty    = define("PodEmpty", "the pod has no container", "add at least one")
	PodHasField = define("PodHasField", "each container of a pod has its own value of this field", "set it in the containers")
	PodTooLarge = define("PodTooLarge",
		"the containers have %[1]s KiB of settings together",
		"use at most %[2]s KiB, and put long values in files or secrets")
	PodDevicesDiffer = define("PodDevicesDiffer",
		"the disks, volumes, shares, interfaces and secrets of the VM are not those of its containers",
		"describe the containers in spec.pod, from which Blixard derives them")
	PodPaused         = define("PodPaused", "the VM %[1]s is paused, so it can't start or stop a container", "run 'blixard vm resume %[1]s' first")
	PodAwaitsNoClient = define("PodAwaitsNoClient", "the containers of a pod don't wait for a client", "start without await_client, and read the log")

	ContainerSource = define("ContainerSource",
		"the container has no source, or the wrong kind",
		"use image in spec.pod, and program with its read-only disks in spec.boot")
	ContainerUnknown = define("ContainerUnknown", "%[1]q is not a container of the pod", "use the name of one of its containers")
	ContainerCycle   = define("ContainerCycle",
		"the container %[1]s depends on itself",
		"remove an entry of start_after, network_of, pid_of, ipc_of or volumes_from")
	ContainerSharesNetwork = define("ContainerSharesNetwork",
		"the container uses the interfaces of %[1]s",
		"move its networks and ports to %[1]s, or remove network_of")
	ContainerVolumeUnused = define("ContainerVolumeUnused",
		"the update would leave the unnamed volume %[1]s at %[2]s of a container unused",
		"add %[1]s to the volumes of a container, or continue without its files with --detach-volume %[1]s")
	ContainerNeedsRestart = define("ContainerNeedsRestart",
		"the update adds, removes or changes the container %[2]s of the running pod %[1]s",
		"add --now (restart in the API) to restart the pod with the change, or stop it first")
	ContainerChain    = define("ContainerChain", "the container %[1]s uses the namespace of another one", "name that other container")
	ContainerNotFound = define("ContainerNotFound", "the VM %[1]s has no container named %[2]q", "'blixard vm get %[1]s' shows what it runs")
	NameIsOfContainer = define("NameIsOfContainer",
		"%[1]q names a container of a pod, and this request is only for a whole VM",
		"use the name %[2]s, which stands for all containers of that pod")

	SubpathInvalid = define("SubpathInvalid",
		"%[1]q is not a plain relative path in a mounted volume",
		"write it without '.', '..' and a leading '/', and add a mount point")
	SysctlAffectsPod = define("SysctlAffectsPod",
		"the kernel parameter %[1]s would affect all containers of the pod",
		"remove it, as Docker requires, or make the container privileged")
	GuestDeviceInvalid = define("GuestDeviceInvalid", "%[1]q is not the path of a device", "use a path such as /dev/fuse")
	TooManySlots       = define("TooManySlots",
		"the VM has %[1]s disks, volumes, interfaces and shares, more than %[2]s supports",
		"use at most %[3]s; QEMU with the machine q35 supports the most")

	IsAboutToRestart          = define("IsAboutToRestart", "the VM is about to restart", "")
	AboutContainer            = define("AboutContainer", "container %[1]s: %[2]s", "")
	ContainerStartRequested   = define("ContainerStartRequested", "a user has started the container %[1]s", "")
	ContainerStopRequested    = define("ContainerStopRequested", "a user has stopped the container %[1]s", "")
	ContainerRestartRequested = define("ContainerRestartRequested", "a user has restarted the container %[1]s", "")
	ContainerCrashLoop        = define("ContainerCrashLoop", "it has failed %[1]s times in a row; the delay before each restart grows", "")
)
