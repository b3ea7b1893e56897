//go:build linux && amd64

package pid1

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// Console writes each line with one call, so that lines never interleave.
type Console struct{ File *os.File }

// Drain waits until all output has left the serial port. Buffered output would be lost when
// the machine ends.
func (c *Console) Drain() {
	const waitOnly = 1 // send no break
	_ = unix.IoctlSetInt(int(c.File.Fd()), unix.TCSBRK, waitOnly)
}

// Printf writes one line, with the prefix by which hosts and tests recognize the guest.
func (c *Console) Printf(format string, args ...any) {
	fmt.Fprintf(c.File, "blixard-guest: "+format+"\n", args...)
}

// openConsole opens the console with blocking writes. The fallback is standard output, which may be
// closed.
func openConsole() *Console {
	for _, path := range []string{"/dev/console", "/dev/ttyS0"} {
		if fd, err := unix.Open(path, unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC, 0); err == nil {
			return &Console{os.NewFile(uintptr(fd), path)}
		}
	}
	return &Console{os.Stdout}
}

// MarkTime writes a step of the start to the kernel's log, where dmesg shows it with its time.
func MarkTime(step string) {
	_ = os.WriteFile("/dev/kmsg", []byte("<6>blixard-guest: "+step+"\n"), 0)
}
