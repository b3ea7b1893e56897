//go:build linux && amd64

package pid1

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/agent"
)

// RefreshAfterRestore sets the random seed, the clock and, if given, the host name of a restored
// guest. RefreshAfterRestore returns how far the clock has moved, and continues after a failure.
func RefreshAfterRestore(r agent.Restored) (step time.Duration, err error) {
	err = reseedRandom(r.Seed)

	now := unix.NsecToTimespec(r.UnixNS)
	before := time.Now()
	if clockErr := unix.ClockSettime(unix.CLOCK_REALTIME, &now); clockErr != nil {
		err = errors.Join(err, fmt.Errorf("set the clock: %w", clockErr))
	} else {
		step = time.Unix(0, r.UnixNS).Sub(before.Round(0))
	}

	if r.Name != "" {
		err = errors.Join(err, setHostname(r.Name))
	}
	return step, err
}

func setHostname(name string) error {
	if err := unix.Sethostname([]byte(name)); err != nil {
		return fmt.Errorf("set the host's name: %w", err)
	}
	return nil
}

// reseedRandom adds a unique seed to the kernel's pool and forces a reseed, which could otherwise
// take a minute.
func reseedRandom(seed []byte) error {
	f, err := os.OpenFile("/dev/urandom", os.O_WRONLY, 0)
	if err != nil {
		return fmt.Errorf("reseed: %w", err)
	}
	defer f.Close()

	// struct rand_pool_info: entropy in bits, size in bytes, data.
	paddedSize := (len(seed) + 3) &^ 3
	info := make([]byte, 8+paddedSize)
	binary.LittleEndian.PutUint32(info, uint32(len(seed)*8))
	binary.LittleEndian.PutUint32(info[4:], uint32(len(seed)))
	copy(info[8:], seed)
	if _, _, no := unix.Syscall(unix.SYS_IOCTL, f.Fd(), unix.RNDADDENTROPY, uintptr(unsafe.Pointer(&info[0]))); no != 0 {
		return fmt.Errorf("reseed: RNDADDENTROPY: %w", no)
	}
	if _, _, no := unix.Syscall(unix.SYS_IOCTL, f.Fd(), unix.RNDRESEEDCRNG, 0); no != 0 {
		return fmt.Errorf("reseed: RNDRESEEDCRNG: %w", no)
	}
	return nil
}
