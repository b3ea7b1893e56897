// Package microvm builds and runs the runners of microvm.nix, with any hypervisor. The shim's steps
// replace the systemd units of microvm.nix's host module:
//
//	tap-up, macvtap-up, pci-setup    as root, if the runner has them
//	the programs of virtiofsd-run    as root; the start waits for its sockets
//	microvm-run                      as the user microvm, in the working directory
//	microvm-shutdown                 on Stop, from the booted runner
//	tap-down, macvtap-down           after the exit: see Teardown
//
// The working directory is in the VM's state directory, and contains volumes with
// relative paths. A subdirectory is needed because the hypervisor's user owns it, and must not
// control the daemon's files.
//
// A volume with copies is a FUSE file in the working directory, which only the VM's processes see (copies.go).
//
// A runner with QEMU gets a second QMP socket, and can then migrate (migrate.go). Other runners are
// controlled through their own socket (session.go).
package microvm
