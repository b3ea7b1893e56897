// Package firecracker boots images with Firecracker. The whole VM is in a configuration file, so
// a daemon crash cannot leave it half configured. The API socket is only for later requests.
//
// Firecracker exits only when the guest resets (reboot=k), and would hang after a power-off. So a
// reset counts as a normal exit, and Ctrl-Alt-Del replaces the power button.
//
// # The jail
//
// Firecracker's jailer gives it a private root directory:
//
//	shim ── init ── jailer ⇒ Firecracker      ⇒ becomes, by exec
//	        of a PID namespace
//
// The jailer starts as root, closes all descriptors, creates device nodes, changes its root and
// switches to the VM's user. Closing descriptors drops the VM's lock, and switching users clears the
// parent-death signal. So the jailer runs in a PID namespace, whose init keeps both.
//
// `blixard-shim -jail` builds the root directory in the VM's mount namespace. On the host, the jail
// is an empty directory that marks the VM as jailed. The mounts are:
//
//	on the host                      in the jail
//	RUN/v/<uid>/jail/                /  in memory, with a copy of Firecracker
//	RUN/v/<uid>/h/                   /run/      with the sockets of the API and of vsock
//	RUN/v/<uid>/config.json          /config.json
//	RUN/v/<uid>/vmm.log.pipe         /vmm.log   a FIFO to the shim
//	the kernel and the initrd        /kernel, /initrd
//	each disk and volume             /drives/NAME
//	STATE/vms/<uid>/saved/           /saved/     for a new snapshot
//	STATE/snapshots/<uid>/vm/*       /snapshot/* the snapshot to restore
//
// Firecracker opens a disk as drives/NAME with and without a jail, so snapshots work in both modes.
package firecracker
