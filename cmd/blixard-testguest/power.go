//go:build linux && amd64

package main

import (
	"runtime"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/pid1"
)

// exitMachine makes QEMU exit with code, through an isa-debug-exit device at port 0xf4: writing v
// gives the code (v<<1)|1. Without that device, or for code 0, it powers off.
func exitMachine(code int) {
	const (
		port      = 0xf4
		portBytes = 4
		allow     = 1
	)
	if code != 0 {
		unix.Sync()
		runtime.LockOSThread() // the permission belongs to the thread
		if err := unix.Ioperm(port, portBytes, allow); err == nil {
			outb(port, byte(code>>1))
		}
	}
	pid1.PowerOff()
}

// outb writes v to an I/O port. See outb_amd64.s.
func outb(port uint16, v byte)
