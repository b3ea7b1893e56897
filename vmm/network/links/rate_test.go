package links

import (
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Bounds hold for what passes between two taps of a bridge, each in its direction and
// on its tap alone.
func TestRatesHold(t *testing.T) {
	namespace(t)
	l := New(t.TempDir(), "me")
	const (
		rate  = 400_000
		burst = 64 << 10
	)
	vms := map[string]TapConfig{
		"free":     {Bridge: "lan", Address: "10.1.0.1/24"},
		"free2":    {Bridge: "lan", Address: "10.1.0.1/24"},
		"sends":    {Bridge: "lan", Address: "10.1.0.1/24", Send: Rate{BytesPerSecond: rate, BurstBytes: burst}},
		"receives": {Bridge: "lan", Address: "10.1.0.1/24", Receive: Rate{BytesPerSecond: rate, BurstBytes: burst}},
	}
	taps := map[string]int{}
	for uid, p := range vms {
		if err := l.Plug(uid, []TapConfig{p}, nil); err != nil {
			t.Fatal(err)
		}
		taps[uid] = openTap(t, l.Tap(uid, 0))
	}
	const seconds = 1.0
	for _, c := range []struct {
		from, to string
		bound    bool
	}{
		{"free", "free2", false}, {"sends", "free", true}, {"free", "sends", false}, {"free", "receives", true}, {"receives", "free", false},
	} {
		const limit = rate*seconds + burst + 1600
		got := 0.0
		holds := false
		for tries := 0; tries < 5 && !holds; tries++ { // a busy machine may stall a measurement
			drain(taps[c.to])
			got = float64(send(t, taps[c.from], taps[c.to], seconds*float64(time.Second)))
			holds = (c.bound && got <= limit*1.05 && got >= rate*seconds/2) || (!c.bound && got >= 2*limit) // it sends 8 times the bound
			time.Sleep(200 * time.Millisecond)                                                              // for what still waits in a queue
		}
		if !holds {
			t.Errorf("from %s to %s: %.0f bytes; a bound of %.0f applies: %t", c.from, c.to, got, limit, c.bound)
		}
	}
}

// openTap is what a hypervisor does with a tap.
func openTap(t *testing.T, name string) int {
	t.Helper()
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(fd) })
	ifr, err := unix.NewIfreq(name)
	if err != nil {
		t.Fatal(err)
	}
	ifr.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, ifr); err != nil {
		t.Fatal(err)
	}
	return fd
}

const vnetHeader = 10

// send sends frames at an even rate, far above the limit. send returns the bytes that arrive in that
// time.
func send(t *testing.T, from, to int, d float64) (bytes int) {
	t.Helper()
	frame := make([]byte, vnetHeader+1400)
	copy(frame[vnetHeader:], []byte{
		0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2, 0xb1, 0, 0, 0, 9, 0x88, 0xb5, // to all, of a kind for experiments
	})
	buf := make([]byte, 1<<16)
	begin := time.Now()
	sent := 0
	for {
		gone := float64(time.Since(begin))
		if gone > d {
			return bytes
		}
		for float64(sent*1400) < 8*400_000*gone/float64(time.Second) {
			if _, err := unix.Write(from, frame); err != nil {
				break
			}
			sent++
		}
		for {
			n, err := unix.Read(to, buf)
			if err != nil {
				break
			}
			if n == len(frame) {
				bytes += n - vnetHeader
			}
		}
		time.Sleep(time.Millisecond)
	}
}

func drain(tap int) {
	buf := make([]byte, 1<<16)
	for {
		if _, err := unix.Read(tap, buf); err != nil {
			return
		}
	}
}
