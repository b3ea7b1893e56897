//go:build linux && amd64

package pid1

import (
	"encoding/binary"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Press is a shutdown request from the virtual hardware.
type Press string

const (
	powerButton Press = "power button"
	// ctrlAltDel is used by Firecracker, which has no power button.
	ctrlAltDel Press = "ctrl-alt-del"
)

// ShutDown ends the guest in the way that the sender of p expects. Firecracker exits on a reset, and
// ignores a power-off.
func (p Press) ShutDown() {
	if p == ctrlAltDel {
		Reset()
	}
	PowerOff()
}

// watchPowerButton returns a channel of shutdown requests. All input devices that already exist are
// open when it returns.
func watchPowerButton() <-chan Press {
	pressed := make(chan Press, 1)
	watchCtrlAltDel(pressed)
	w := inputWatcher{pressed: pressed, known: map[string]bool{}}
	if !w.scanDevices() {
		go w.scanUntilFound()
	}
	return pressed
}

// watchCtrlAltDel makes the kernel send SIGINT for Ctrl-Alt-Del, instead of resetting the machine.
func watchCtrlAltDel(pressed chan<- Press) {
	sig := make(chan os.Signal, 1)
	signal.Notify(sig, unix.SIGINT)
	_ = unix.Reboot(unix.LINUX_REBOOT_CMD_CAD_OFF) // on failure, the reset also ends the guest
	go func() {
		for range sig {
			pressed <- ctrlAltDel
		}
	}()
}

// inputWatcher reads all input devices. Only a power button sends the power key, so the devices need
// no filtering.
type inputWatcher struct {
	pressed chan<- Press
	known   map[string]bool
}

// scanUntilFound waits for a power button that appears late. The search gives up eventually, because
// some machines have none.
func (w inputWatcher) scanUntilFound() {
	for wait := 20 * time.Millisecond; wait < time.Minute; wait *= 2 {
		time.Sleep(wait)
		if w.scanDevices() {
			return
		}
	}
}

// scanDevices starts to read new devices, and reports whether any device is a power button.
func (w inputWatcher) scanDevices() (found bool) {
	devices, _ := filepath.Glob("/dev/input/event*")
	for _, dev := range devices {
		name, _ := os.ReadFile("/sys/class/input/" + filepath.Base(dev) + "/device/name")
		if strings.HasPrefix(string(name), "Power Button") {
			found = true
		}
		if w.known[dev] {
			continue
		}

		fd, err := unix.Open(dev, unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			continue // not ready yet: tried again by the next scan
		}
		w.known[dev] = true
		go w.readEvents(fd)
	}
	return found
}

func (w inputWatcher) readEvents(fd int) {
	defer unix.Close(fd)
	buf := make([]byte, 64*inputEventSize)
	for {
		n, err := unix.Read(fd, buf)
		if err == unix.EINTR {
			continue
		}
		if err != nil || n <= 0 {
			return // unplugged
		}
		for range powerPresses(buf[:n]) {
			w.pressed <- powerButton
		}
	}
}

// The layout of struct input_event on 64-bit machines, which begins with a timeval.
const (
	eventTypeAt    = 16
	eventCodeAt    = 18
	eventValueAt   = 20
	inputEventSize = 24
)

// powerPresses counts how often the power key goes down in a run of events.
func powerPresses(events []byte) (n int) {
	const (
		evKey    = 1
		keyPower = 116
		down     = 1
	)

	for ; len(events) >= inputEventSize; events = events[inputEventSize:] {
		kind := binary.LittleEndian.Uint16(events[eventTypeAt:])
		code := binary.LittleEndian.Uint16(events[eventCodeAt:])
		value := binary.LittleEndian.Uint32(events[eventValueAt:])
		isPowerKey := kind == evKey && code == keyPower
		if isPowerKey && value == down {
			n++
		}
	}
	return n
}

// PowerOff syncs the disks and ends the machine, and never returns.
func PowerOff() {
	cmdline, _ := os.ReadFile("/proc/cmdline")
	if endsByReset(string(cmdline)) {
		Reset()
	}
	syncAndReboot(unix.LINUX_REBOOT_CMD_POWER_OFF)
}

// Reset syncs the disks and resets the machine, and never returns.
func Reset() { syncAndReboot(unix.LINUX_REBOOT_CMD_RESTART) }

// endsByReset reports whether the hypervisor exits on a reset by the keyboard controller. The host
// signals that for Firecracker with reboot=k.
func endsByReset(cmdline string) bool {
	method := ""
	for _, word := range strings.Fields(cmdline) {
		if value, ok := strings.CutPrefix(word, "reboot="); ok {
			method = value // the last one applies
		}
	}
	return method == "k"
}

func syncAndReboot(cmd int) {
	unix.Sync()
	_ = unix.Reboot(cmd)
	PanicKernel() // reboot(2) has failed
}

// PanicKernel exits process 1, which makes the kernel panic.
func PanicKernel() { os.Exit(1) }
