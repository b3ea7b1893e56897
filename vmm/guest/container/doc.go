// Package container runs the containers of a guest: the only one of a VM, or those of a pod.
//
// The guest boots from an initramfs, to which its host has appended an archive with a [Config]. A guest from a
// template gets that later, in an [Identity]. The agent stays in the initramfs.
// [Prepare] does what is the same for all VMs, and [NewGuest] mounts each disk once, and fills the volumes:
//
//	/blixard/disks/DISK    an image or an upload (EROFS), or a volume (ext4)
//	/blixard/shares/TAG    a directory of the host
//	/blixard/layer         the disk "writable-layer": ext4, with all that the containers write to their roots
//	/blixard/roots/N       the root directory of a container: an overlay of its image
//	/tools                 the agent and the kernel's modules; /dev/.blixard in a container
//
// Each start of a container gets a [Sandbox]: namespaces with copies of only its own mounts.
//
// # Isolation
//
// The only container of a VM has nothing to be kept from, so it shares the guest's network, IPC objects, names and
// cgroups, and can change its kernel. A container of a pod has namespaces for all these. Unless it is privileged, it is
// also confined as by Docker: see docs/spec/pods.md.
//
// The seccomp profile can't filter socketcall of i386, by which a confined program can open a vsock. That is harmless, because
// the agent accepts only connections from the host, and the host only those with [Config.Token], which no container can read.
//
// A container controls each path in its root directory and its volumes, so the agent never follows such a path from its own
// root. It uses a thread whose root is that of the container or the volume: see inThread.
package container
