// Command blixard-shim starts one VM process and reports its exit. When the host's lease expires,
// the kernel kills the shim and the VM, unless the shim has frozen the VM in time: see package vmm/shim.
//
//	blixard-shim -dir VMDIR
//
// VMDIR/start.json describes the process. The exit codes are:
//
//	0  the VM ran and ended
//	1  other error
//	2  wrong usage
//	3  the directory is locked
//	4  no valid lease page
//	5  the deadline has passed
//	6  no valid start.json
//	7  the VM could not be executed
//
// Except for 1, 2 and 3, VMDIR/exit.json has the details.
package main

import (
	"os"
	"runtime"

	"github.com/blixard/blixard/vmm/shim/shimproc"
)

// PDEATHSIG fires when the forking thread ends, so main stays on the first thread.
func init() { runtime.LockOSThread() }

func main() { os.Exit(shimproc.Main(os.Args[1:])) }
