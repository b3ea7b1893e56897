package netnstest

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// delayRules takes each frame that leaves a port (2) through a tap (1), once.
const delayRules = `nft -f - <<END
table netdev %[1]s {
	chain to_tap {
		type filter hook egress device %[2]s priority 0
		meta mark != 1 fwd to %[1]s
	}
	chain from_tap {
		type filter hook ingress device %[1]s priority 0
		meta mark set 1 fwd to %[2]s
	}
}
END`

// Delay holds back each frame to a machine for a time, and keeps their order. It needs nft, and works without netem,
// which many kernels lack. It fails if the machine has no link, or has a delay already. undo loses the frames that wait.
func (l LAN) Delay(number int, delay time.Duration) (undo func(), err error) {
	return l.DelayBetween(number, delay, delay)
}

// DelayBetween is like Delay, with jitter: each frame gets a random delay, and may also wait for the frame before it.
func (l LAN) DelayBetween(number int, least, most time.Duration) (undo func(), err error) {
	name := fmt.Sprint("delay", number)
	tap, err := l.openTap(name)
	if err != nil {
		return nil, fmt.Errorf("create the tap %s: %w", name, err)
	}
	if _, err := l.Try("ip link set %[1]s addrgenmode none; ip link set %[1]s up\n"+delayRules, name, fmt.Sprint("port", number)); err != nil {
		_ = tap.Close()
		return nil, err
	}

	go echoLater(tap, least, most)
	return func() {
		l.Run("nft delete table netdev %s", name)
		_ = tap.Close()
	}, nil
}

// openTap creates a tap that exists until it is closed.
func (n *Namespace) openTap(name string) (tap *os.File, err error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI)

	err = n.Do(func() error {
		fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
		if err != nil {
			return err
		}
		if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
			_ = unix.Close(fd)
			return err
		}
		tap = os.NewFile(uintptr(fd), name)
		return nil
	})
	return tap, err
}

// echoLater writes each frame of a tap back to it, until the tap is closed.
func echoLater(tap *os.File, least, most time.Duration) {
	const mostWaitingFrames = 10_000
	type frame struct {
		due  time.Time
		data []byte
	}

	waiting := make(chan frame, mostWaitingFrames)
	defer close(waiting)
	go func() {
		for f := range waiting {
			time.Sleep(time.Until(f.due))
			_, _ = tap.Write(f.data) // a link may lose frames
		}
	}()

	buffer := make([]byte, 1<<16)
	for {
		size, err := tap.Read(buffer)
		if err != nil {
			return
		}
		delay := least + rand.N(most-least+1)
		waiting <- frame{time.Now().Add(delay), slices.Clone(buffer[:size])}
	}
}
