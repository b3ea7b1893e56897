//go:build linux && amd64

package pid1

import (
	"bytes"
	"encoding/binary"
	"os"
	"path/filepath"
	"testing"

	"github.com/blixard/blixard/vmm/guest/agent"
)

// Code that needs a VM is covered by the boot tests in vmm/guest.

func inputEvent(kind, code uint16, value uint32) []byte {
	e := make([]byte, 16, inputEventSize)
	e = binary.LittleEndian.AppendUint16(e, kind)
	e = binary.LittleEndian.AppendUint16(e, code)
	return binary.LittleEndian.AppendUint32(e, value)
}

func TestPowerPresses(t *testing.T) {
	press := inputEvent(1, 116, 1)
	release := inputEvent(1, 116, 0)
	sync := inputEvent(0, 0, 0)
	for name, c := range map[string]struct {
		events [][]byte
		want   int
	}{
		"nothing":      {nil, 0},
		"one press":    {[][]byte{press, sync, release, sync}, 1},
		"two":          {[][]byte{press, release, press}, 2},
		"release only": {[][]byte{release}, 0},
		"another key":  {[][]byte{inputEvent(1, 30, 1)}, 0},
		"not a key":    {[][]byte{inputEvent(2, 116, 1)}, 0},
		"half a press": {[][]byte{press[:20]}, 0},
	} {
		if got := powerPresses(bytes.Join(c.events, nil)); got != c.want {
			t.Errorf("%s: %d presses, want %d", name, got, c.want)
		}
	}
}

func TestFindPort(t *testing.T) {
	class := t.TempDir()
	for port, name := range map[string]string{"vport0p1": "org.qemu.guest_agent.0\n", "vport1p1": agent.Port.Name + "\n"} {
		if err := os.Mkdir(filepath.Join(class, port), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(class, port, "name"), []byte(name), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if got := findPort(class, agent.Port.Name); got != "/dev/vport1p1" {
		t.Errorf("got %q", got)
	}
	if got := findPort(class, "org.blixard"); got != "" {
		t.Errorf("a name that no port has: %q", got)
	}
}

func TestEndsByResetUsesLastRebootArg(t *testing.T) {
	for cmdline, want := range map[string]bool{
		"console=ttyS0 reboot=k panic=-1": true, "reboot=k reboot=t": false, "reboot=t": false, "": false, "xreboot=k": false, "reboot=kx": false,
	} {
		if endsByReset(cmdline) != want {
			t.Errorf("%q", cmdline)
		}
	}
}
