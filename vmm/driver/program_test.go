package driver

import "testing"

func TestParseVersion(t *testing.T) {
	for out, want := range map[string]string{
		"QEMU emulator version 7.2.22 (Debian 1:7.2+dfsg-7)\nCopyright (c)": "7.2.22 (Debian 1:7.2+dfsg-7)",
		"cloud-hypervisor v53.0\n":                   "53.0",
		"Firecracker v1.16.1\n\nSupported snapshots": "1.16.1",
		"nothing of the kind":                        "",
		"":                                           "",
	} {
		if got := ParseVersion(out); got != want {
			t.Errorf("%q: %q, want %q", out, got, want)
		}
	}
}
