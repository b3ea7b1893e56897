// Package microvm builds and runs the runners of microvm.nix, with QEMU, cloud-hypervisor or Firecracker.
// The shim's steps replace the systemd units of microvm.nix's host module:
//
//	tap-up, macvtap-up               as root, if the runner has them
//	the programs of virtiofsd-run    as root; the start waits for its sockets
//	microvm-run                      as the user microvm, in the working directory
//	tap-down, macvtap-down           after the exit: see Teardown
//
// The hypervisor's user owns the working directory, which therefore has none of the daemon's files. The caller puts
// the images with relative paths there. An image with copies is a FUSE file, which only the VM's processes see (copies.go).
//
// The host runs microvm-run with a changed last command, which works for each version of microvm.nix (script.go).
//
// The package only starts the process. It links the hypervisor's sockets into the run directory under their usual names
// (sockets.go), and from there on the monitor of that hypervisor treats the instance like any other. So
// microvm-shutdown is never run: it presses the button only once, which a booting guest misses.
package microvm
