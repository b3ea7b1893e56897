// Package shimclient is the daemon's side of its shims: it starts them, finds them after a restart, and
// sends them requests. [shim] explains shims, and [vmdir] the directory that a daemon and a shim
// share.
//
// # Finding the program
//
// The shim is $BLIXARD_SHIM, or blixard-shim beside the daemon, or ../libexec/blixard/blixard-shim
// from there. If none exists, the daemon runs its own executable as "blixard-shim". For that, its
// main must begin with
//
//	if shimclient.IsReexec() {
//		os.Exit(shimclient.Main())
//	}
//
// This fallback uses more memory for each VM, so install both commands.
//
// # The state of a VM
//
// A held lock means that a process of the VM exists. A free lock, an empty cgroup and an ended
// program together mean that none does ([Dead]). Then exit.json has the reason, unless the shim was
// killed. A shim that does not respond is stopped or starved, and still ends at its deadline.
package shimclient
