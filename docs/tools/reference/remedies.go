package main

import (
	"slices"
	"strings"
)

// remedies tells users what to do about each reason. The reasons are names of constants in package vocab, whose
// comments give the meaning. The advice is Markdown.
var remedies = []struct{ reasons, advice string }{
	{"Running Removed Rebooted NodeRemoved", "Nothing."},
	{"StartAsked RestoreAsked Uncordoned Placed Released HostReturned Starting Restoring Booting Resuming", "Wait."},
	{"Stopping NotAssigned Deleting Moving Incoming HandedOver Switched TakingOver NodeShuttingDown DomainOrdering FirewallPending", "Wait."},
	{"Created Stopped", "Start it with `blixard start NAME`."},
	{"Paused", "Resume it with `blixard unpause NAME`."},
	{"NoHostFits", "`blixard vm explain NAME` shows what each host is short of. Free that, or [add a machine](../guides/add-a-machine.md)."},
	{"NoHostCan", "`blixard vm explain NAME` shows what rules out each host. Change the VM or a host."},
	{"DiskMissing", "`blixard vm explain NAME` names what is missing. Bring it back, for example [from the trash](../guides/volumes.md#get-a-deleted-volume-back), or [restore a backup](../guides/backups.md). For [a share without its file system](../spec/volumes.md#a-share-without-its-file-system), mount that, or run `blixard vm accept-share NAME PATH` if you have moved the data."},
	{"ShareMissing", "`blixard vm explain NAME` names what is missing. Bring it back, for example [from the trash](../guides/volumes.md#get-a-deleted-volume-back), or [restore a backup](../guides/backups.md)."},
	{"RestoreUnconfirmed DisksSearched DisksRestoring", "Continue [the recovery](../guides/disaster-recovery.md) with `blixard cluster restore`."},

	{"HostSilent Suspended NoLease Lapsed NodeNoLease", "Check the host and its network. `blixard cluster status` shows whether the servers have a quorum."},
	{"HostRefused", "Read `blixard events`, and check that no second machine uses a clone of the host's data directory."},
	{"HostLost", "Bring the host back, or [replace the machine](../guides/replace-a-machine.md)."},
	{"HostDrained", "After the maintenance, run `blixard node uncordon NODE`."},
	{"HostShutdown NodeShutDown NodeMachineOff", "Turn the machine on when you need it again."},
	{"DiskFull NodeDiskFull", "Free space on the host. `blixard system df` shows what uses it."},
	{"DiskHung NodeDiskHung Abandoned RemoveFailed", "Check the disk of the host, and its kernel log."},

	{"Building", "Wait, or follow it with `blixard logs --build -f NAME`."},
	{"BuildFailed Cancelled", "Read the message in `blixard vm get NAME`, and for Nix `blixard logs --build NAME`."},
	{"Waiting", "Check the VM that it depends on. The wait ends after 5 minutes."},
	{"Switching", "Wait, or follow it with `blixard logs -f NAME`. `blixard restart NAME` boots the new system."},
	{"SwitchFailed", "Read the last failure in `blixard vm get NAME`. The VM runs its new system after the restart."},
	{"Degraded", "Read the journal of a failed unit with `blixard logs NAME --unit UNIT`. For its address, a guest needs DHCP."},
	{"BootOverdue BootFailed BootTimedOut Panicked", "Read the guest's messages with `blixard logs NAME`."},
	{"KernelFailed", "Wait for the start with the previous kernel. `blixard logs NAME` shows why the new one did not boot."},
	{"PauseFailed ResumeFailed", "If it lasts, run `blixard restart NAME`."},
	{"NotStarted NotMigrated NotArrived", "`blixard events` shows the cause."},

	{"Exited", "If you didn't expect that, read `blixard logs NAME`."},
	{"OutOfMemory Starved", "Give the VM more memory."},
	{"Displaced", "Raise the VM's memory reservation, or move VMs to other hosts."},
	{"OriginalOn", "Stop the service that `blixard vm get NAME` names, and follow its advice to disable or block it."},
	{"Crashed StartFailed", "Read the message in `blixard vm get NAME`, and run `blixard doctor` on the host."},
	{"Killed ShareLost Interrupted HostRestarted", "If you didn't expect that, read `blixard events --vm NAME`, and the host's log with `journalctl -u blixard`."},
	{"Unhealthy", "Read `blixard logs NAME`. A program that starts slowly may need a longer start period."},
	{"PortTaken", "Stop that program, or publish another port."},
	{"CopyLost", "Check the disk of the host. `blixard volume get VOLUME` shows each copy."},

	{"DomainNameElsewhere", "Point the domain's DNS records at the cluster."},
	{"DomainPortClosed", "Open ports 80 and 443 to the internet."},
	{"DomainCAUnreachable", "Check that VMs can resolve names and reach the internet."},
	{"DomainRefused DomainExpiring DomainExpired", "`blixard ingress status` shows the details and the next step."},
	{"DomainWildcard", "Give the ingress your own certificate, or list each name."},
	{"DomainNoAnswer", "Check that the service runs, and listens on the domain's port."},

	{"FirewallBlocked", "Open the port. `blixard doctor` on the host shows how."},
	{"FirewallLimited FirewallUnknown", "Try the port from a machine that should reach it."},

	{"ErrorInvalid", "Correct the field that the error names."},
	{"ErrorNotFound", "Check the name."},
	{"ErrorAlreadyExists", "Choose another name, or update that resource."},
	{"ErrorConflict", "Read the resource again, and repeat the change."},
	{"ErrorFailedPrecondition ErrorExhausted", "Follow the advice in the error."},
	{"ErrorRequestIDReused", "Use a new id for each request."},
	{"ErrorRequestIDExpired", "Check whether the change was made. If not, send it with a new id."},
	{"ErrorUnauthenticated", "Get a new token or invitation."},
	{"ErrorPermissionDenied", "Ask an admin for [another role](../guides/users.md)."},
	{"ErrorCompacted", "Start the watch again without a revision."},
	{"ErrorInternal SetAside", "Report the bug, and upgrade: see [Bugs in decisions](../spec/upgrade.md#bugs-in-decisions)."},
	{"ErrorTimedOut", "Wait again."},
	{"ErrorNoQuorum ErrorShuttingDown", "Repeat the request with the same id, at any server."},
}

func (g *generator) remedy(reason constant) string {
	advice := ""
	for _, remedy := range remedies {
		if slices.Contains(strings.Fields(remedy.reasons), reason.name) {
			advice = remedy.advice
		}
	}
	return g.require("the remedy for "+reason.name+" in remedies.go", advice)
}
