package distro

import (
	"strings"
	"testing"
	"testing/fstest"
)

func TestAdviceFitsDistribution(t *testing.T) {
	for release, want := range map[string]string{
		"ID=debian\n":                                "apt install linux-image-cloud-amd64",
		"ID_LIKE=debian\nID=ubuntu\n":                "apt install linux-image-generic",
		"ID=rocky\nID_LIKE=\"rhel centos fedora\"\n": "dnf install kernel-core",
		"ID=nixos\nID_LIKE=\"\"\n":                   "boot.kernelPackages",
		"":                                           "your distribution",
	} {
		if got := Detect(fstest.MapFS{"etc/os-release": {Data: []byte(release)}}).Kernel; !strings.Contains(got, want) {
			t.Errorf("%q: %q, want %q", release, got, want)
		}
	}
}
