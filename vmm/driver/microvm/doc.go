// Package microvm builds and runs the runners of microvm.nix, with any hypervisor. The shim's steps
// replace the systemd units of microvm.nix's host module:
//
//	tap-up, macvtap-up, pci-setup    as root, if the runner has them
//	the programs of virtiofsd-run    as root; the start waits for its sockets
//	microvm-run                      as the user microvm, in the working directory
//	microvm-shutdown                 on Stop, from the booted runner
//	tap-down, macvtap-down           after the exit: see Teardown
//
// The hypervisor's user owns the working directory, which therefore has none of the daemon's files. The caller puts
// the images with relative paths there. An image with copies is a FUSE file, which only the VM's processes see (copies.go).
//
// The host runs microvm-run with a changed last command, which works for each version of microvm.nix (script.go).
//
// A runner with QEMU gets a second QMP socket, and can then migrate and save its memory (migrate.go). Other runners are
// controlled through their own socket (monitor.go).
package microvm
