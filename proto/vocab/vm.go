package vocab

// VMReason says why a VM is in its phase, or how one of its instances has ended.
type VMReason string

// ReasonOf returns the reason of a VM's status, of its last failure, or of a host's observation of it.
// The result is empty for a nil message.
func ReasonOf(status interface {
	GetReason() string
	GetExitCode() int32
}) VMReason {
	return VMReason(status.GetReason())
}

// The cluster sets these reasons when it accepts a request, or looks for a host.
const (
	Created            VMReason = "Created"            // the VM was never started
	StartAsked         VMReason = "StartAsked"         // a user has requested a start
	RestoreAsked       VMReason = "RestoreAsked"       // a user has requested the restore of a snapshot
	Uncordoned         VMReason = "Uncordoned"         // the drain that had stopped the VM has ended
	Placed             VMReason = "Placed"             // the VM has a host, which has not reported on it yet
	Released           VMReason = "Released"           // the VM has left its host, and the cluster has not looked for the next one yet
	NotStarted         VMReason = "NotStarted"         // the start failed on one host, and another host tries it
	KernelFailed       VMReason = "KernelFailed"       // a new kernel did not boot, and the VM starts again with its previous one
	NoHostFits         VMReason = "NoHostFits"         // no host has enough free resources now
	NoHostCan          VMReason = "NoHostCan"          // no host could run the VM, even if it were empty
	SetAside           VMReason = "SetAside"           // a bug in Blixard prevents the placement of the VM
	DiskMissing        VMReason = "DiskMissing"        // the VM does not start without one of its disks
	ShareMissing       VMReason = "ShareMissing"       // the only host with a shared directory of the VM was removed
	RestoreUnconfirmed VMReason = "RestoreUnconfirmed" // the cluster was restored, and machines of the old one may still run the VM
	DisksSearched      VMReason = "DisksSearched"      // the cluster was restored, and the VM's disks are being located
	DisksRestoring     VMReason = "DisksRestoring"     // the cluster was restored, and the VM's disks wait for the data of their backup
)

// These reasons describe a problem of the VM's host.
const (
	HostSilent   VMReason = "HostSilent"   // the host does not respond
	Suspended    VMReason = "Suspended"    // the host gets no lease, so it has frozen the VM, unless its machine is off
	HostRefused  VMReason = "HostRefused"  // the host has restarted, and its boot gets no lease
	HostLost     VMReason = "HostLost"     // the cluster has declared the host lost, and the VM stays there
	HostReturned VMReason = "HostReturned" // the host is back, and has not reported on the VM yet
	HostDrained  VMReason = "HostDrained"  // the VM is stopped, and stays on a host that is being drained
	HostShutdown VMReason = "HostShutdown" // the VM is stopped for a shutdown of its host
	NoLease      VMReason = "NoLease"      // the host can't start the VM without a lease
	DiskFull     VMReason = "DiskFull"     // the guest is paused until its host has space
	DiskHung     VMReason = "DiskHung"     // the disk of the host does not respond
)

// A host reports these reasons while it starts and runs a VM.
const (
	Building     VMReason = "Building"     // the host builds or downloads what the VM needs
	BuildFailed  VMReason = "BuildFailed"  // the build or download failed
	Cancelled    VMReason = "Cancelled"    // the build or download was cancelled
	Waiting      VMReason = "Waiting"      // a dependency in start_after is not ready
	Starting     VMReason = "Starting"     // the hypervisor has not reported yet that the VM runs
	Restoring    VMReason = "Restoring"    // the VM resumes from a snapshot
	Booting      VMReason = "Booting"      // the guest has not reached its default target yet, or still watches its units
	Switching    VMReason = "Switching"    // the running guest activates another system
	SwitchFailed VMReason = "SwitchFailed" // the guest has not activated a system, so the VM restarts with it
	BootOverdue  VMReason = "BootOverdue"  // the guest has been booting for minutes
	Degraded     VMReason = "Degraded"     // the guest has booted, and has failed units or lacks its address
	Running      VMReason = "Running"      // the VM runs, and has no known problem
	Paused       VMReason = "Paused"       // a user has paused the VM
	PauseFailed  VMReason = "PauseFailed"  // the hypervisor could not pause the guest
	Resuming     VMReason = "Resuming"     // the guest is still paused, and should run
	ResumeFailed VMReason = "ResumeFailed" // the hypervisor could not resume the guest
)

// A host reports these reasons while it stops or removes a VM.
const (
	Stopping     VMReason = "Stopping"     // the guest is shutting down
	Stopped      VMReason = "Stopped"      // the VM was stopped by a request
	NotAssigned  VMReason = "NotAssigned"  // the VM is killed, because it is not assigned to this host any more
	Deleting     VMReason = "Deleting"     // a user has deleted the VM
	Abandoned    VMReason = "Abandoned"    // the VM is killed for its deletion, because the disk of its host hangs or is full
	RemoveFailed VMReason = "RemoveFailed" // the host could not delete the VM's files, and tries again
	Removed      VMReason = "Removed"      // nothing of the VM is left on the host
)

// These reasons are the steps of a move to another host.
const (
	Moving      VMReason = "Moving"      // the VM is stopped for the move, or its disks are being copied
	Incoming    VMReason = "Incoming"    // the target receives the guest
	HandedOver  VMReason = "HandedOver"  // the guest has stopped permanently on the source
	Switched    VMReason = "Switched"    // the cluster has assigned the VM to the target
	TakingOver  VMReason = "TakingOver"  // the target resumes or starts the VM
	NotMigrated VMReason = "NotMigrated" // the move has failed
)

// These reasons say how an instance has ended. The status keeps such a reason until the next start.
const (
	Exited        VMReason = "Exited"        // the guest or program exited
	OutOfMemory   VMReason = "OutOfMemory"   // the program failed after its guest had killed a process for lack of memory
	Rebooted      VMReason = "Rebooted"      // the guest requested a reboot
	Crashed       VMReason = "Crashed"       // the hypervisor failed, or got an unexpected signal
	Panicked      VMReason = "Panicked"      // the guest's kernel panicked
	Killed        VMReason = "Killed"        // the host killed the instance, or its shim was killed
	Unhealthy     VMReason = "Unhealthy"     // the instance was stopped, because its health check failed
	Lapsed        VMReason = "Lapsed"        // the host's lease ended, and the VM was not suspended or could not continue
	BootFailed    VMReason = "BootFailed"    // the hypervisor could not start the guest, or a running guest can't reach its default target
	BootTimedOut  VMReason = "BootTimedOut"  // the instance was killed, because it did not become ready in time
	StartFailed   VMReason = "StartFailed"   // the host could not start the hypervisor
	OriginalOn    VMReason = "OriginalOn"    // the same VM runs on the host under microvm.nix, or is not kept from starting there
	PortTaken     VMReason = "PortTaken"     // another program uses a forwarded host port
	CopyLost      VMReason = "CopyLost"      // the start found a copy shrunk or outdated, so the VM moves to another copy, if there is one
	Starved       VMReason = "Starved"       // the instance exceeded its memory limit on the host
	Displaced     VMReason = "Displaced"     // the host ran short of memory, and the instance was furthest above its reservation
	NotArrived    VMReason = "NotArrived"    // an incoming migration failed
	ShareLost     VMReason = "ShareLost"     // virtiofsd exited
	Interrupted   VMReason = "Interrupted"   // a one-off was ended before it had finished, or the daemon exited while loading a template
	HostRestarted VMReason = "HostRestarted" // the host lost power, or was restarted
)
