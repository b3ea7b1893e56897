package executor

import (
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// A machine is identified by serial numbers of its hardware, and not by placeholders.
func TestMachineIDs(t *testing.T) {
	for _, c := range []struct {
		file, text string
		kind       string // empty: a placeholder
	}{
		{"sys/class/dmi/id/product_uuid", "4C4C4544-0051-3510-8052-B4C04F4A3132\n", "dmi"},
		{"sys/class/dmi/id/product_uuid", "00000000-0000-0000-0000-000000000000\n", ""},
		{"sys/class/dmi/id/product_uuid", "FFFFFFFF-FFFF-FFFF-FFFF-FFFFFFFFFFFF\n", ""},
		{"sys/class/dmi/id/product_uuid", "03000200-0400-0500-0006-000700080009\n", ""},
		{"sys/class/dmi/id/product_uuid", "Default string\n", ""},
		{"sys/class/dmi/id/product_uuid", "Not Settable\n", ""},
		{"proc/device-tree/serial-number", "10000000abcdef01\x00", "tree"},
		{"proc/device-tree/serial-number", "0000000000000000\x00", ""},
		{"proc/device-tree/serial-number", "\x00", ""},
		{"etc/machine-id", "0123456789abcdef0123456789abcdef\n", ""},
	} {
		root := t.TempDir()
		path := filepath.Join(root, c.file)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(c.text), 0o600); err != nil {
			t.Fatal(err)
		}
		got := machineIDs(root)
		if again := machineIDs(root); !slices.Equal(got, again) {
			t.Errorf("%q: %v, then %v", c.text, got, again)
		}
		if (c.kind == "" && len(got) != 0) || (c.kind != "" && (len(got) != 1 || !strings.HasPrefix(got[0], c.kind+":"))) {
			t.Errorf("%s %q: %v, want one of kind %q", c.file, c.text, got, c.kind)
		}
	}
}

// Only addresses that a vendor has given to a built-in card identify a machine: all QEMU guests
// have 52:54:00:12:34:56 by default, and a clone would pass for the original.
func TestIsBuiltInMAC(t *testing.T) {
	for _, c := range []struct {
		mac, bus string
		want     bool
	}{
		{"b8:27:eb:12:9a:4c", "platform", true},
		{"3c:ec:ef:01:a2:b4", "pci", true},
		{"3c:ec:ef:01:a2:b4", "usb", false},
		{"3c:ec:ef:01:a2:b4", "virtio", false},
		{"3c:ec:ef:01:a2:b4", ".", false},
		{"52:54:00:12:34:56", "pci", false},
		{"00:0c:29:5e:a2:b4", "pci", false},
		{"08:00:27:5e:a2:b4", "pci", false},
		{"00:00:00:00:00:00", "pci", false},
	} {
		mac, err := net.ParseMAC(c.mac)
		if err != nil {
			t.Fatal(err)
		}
		if got := isBuiltInMAC(mac, c.bus); got != c.want {
			t.Errorf("%s on %s: %t", c.mac, c.bus, got)
		}
	}
	if isBuiltInMAC(nil, "pci") {
		t.Error("a card without an address identifies a machine")
	}
}
