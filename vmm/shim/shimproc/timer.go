package shimproc

import (
	"fmt"
	"math"
	"unsafe"

	"golang.org/x/sys/unix"
)

// timer is a kernel timer that sends SIGKILL to this process, even if the process is stopped.
// Children do not inherit it.
type timer struct{ id int32 }

// sigevent is the kernel's struct sigevent on 64-bit machines.
type sigevent struct {
	value  uintptr
	signo  int32
	notify int32
	_      [48]byte
}

const timerAbsolute = 1 // TIMER_ABSTIME

func newTimer() (*timer, error) {
	ev := sigevent{signo: int32(unix.SIGKILL)} // notify 0: SIGEV_SIGNAL, to the process
	t := &timer{}
	_, _, errno := unix.Syscall(unix.SYS_TIMER_CREATE, unix.CLOCK_BOOTTIME,
		uintptr(unsafe.Pointer(&ev)), uintptr(unsafe.Pointer(&t.id)))
	if errno != 0 {
		return nil, fmt.Errorf("timer_create: %w", errno)
	}
	return t, nil
}

// set sets the timer to a CLOCK_BOOTTIME in ns. A past deadline kills at once, and 0 turns the
// timer off.
func (t *timer) set(deadline uint64) error {
	spec := struct{ interval, value unix.Timespec }{}
	if deadline > 0 {
		spec.value = unix.NsecToTimespec(int64(min(deadline, math.MaxInt64)))
	}
	_, _, errno := unix.Syscall6(unix.SYS_TIMER_SETTIME, uintptr(t.id), timerAbsolute,
		uintptr(unsafe.Pointer(&spec)), 0, 0, 0)
	if errno != 0 {
		return fmt.Errorf("timer_settime: %w", errno)
	}
	return nil
}
