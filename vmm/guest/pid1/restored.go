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
	seedErr := reseedRandom(r.Seed)
	step, clockErr := setClock(r.UnixNS)
	var nameErr error
	if r.Name != "" {
		nameErr = setHostname(r.Name)
	}
	return step, errors.Join(seedErr, clockErr, nameErr)
}

// setClock sets the wall clock, and returns how far it has moved.
func setClock(unixNano int64) (time.Duration, error) {
	now := unix.NsecToTimespec(unixNano)
	before := time.Now().Round(0) // without the monotonic clock
	if err := unix.ClockSettime(unix.CLOCK_REALTIME, &now); err != nil {
		return 0, fmt.Errorf("set the clock: %w", err)
	}
	return time.Unix(0, unixNano).Sub(before), nil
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
	defer f.Close() // used only for ioctls

	info := encodePoolInfo(seed)
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), unix.RNDADDENTROPY, uintptr(unsafe.Pointer(&info[0])))
	if errno != 0 {
		return fmt.Errorf("reseed: RNDADDENTROPY: %w", errno)
	}
	_, _, errno = unix.Syscall(unix.SYS_IOCTL, f.Fd(), unix.RNDRESEEDCRNG, 0)
	if errno != 0 {
		return fmt.Errorf("reseed: RNDRESEEDCRNG: %w", errno)
	}
	return nil
}

// encodePoolInfo returns a struct rand_pool_info with a seed.
func encodePoolInfo(seed []byte) []byte {
	entropyBits := 8 * len(seed)
	info := binary.LittleEndian.AppendUint32(nil, uint32(entropyBits))
	info = binary.LittleEndian.AppendUint32(info, uint32(len(seed)))
	return padToWords(append(info, seed...))
}
