package nixflake_test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/blixard/blixard/nixflake"
)

func packagesOf(names string) []string {
	var paths []string
	for name := range strings.FieldsSeq(names) {
		paths = append(paths, "/nix/store/"+strings.Repeat("a", 32)+"-"+name)
	}
	return nixflake.Packages(paths)
}

func TestPackageChangesArePredictedFromBuildInputs(t *testing.T) {
	installed := packagesOf("openssl-3.5.1 openssl-3.5.1-bin glibc-2.40-66 util-linux-2.41-lib bash-5.2p37 curl-8.1 etc unit-40-eth0.network")
	got := strings.Join(installed, ", ")
	want := "bash 5.2p37, curl 8.1, glibc 2.40-66, openssl 3.5.1, util-linux 2.41"
	if got != want {
		t.Errorf("packages: %s, want %s", got, want)
	}
	inputs := packagesOf("openssl-3.5.2.drv openssl-3.5.2.tar.gz.drv glibc-2.40-66.drv util-linux-2.41.drv bash-2.05b.drv bash-5.3p3.drv cmake-4.1.drv")
	changes := nixflake.DiffPackages(installed, nixflake.PredictPackages(installed, inputs))
	const wantText = "[{bash [5.2p37] [5.3p3]} {curl [8.1] []} {openssl [3.5.1] [3.5.2]}]"
	if got := fmt.Sprint(changes); got != wantText {
		t.Errorf("changes: %s, want %s", got, wantText)
	}
}

func TestOutputsOfAnyNameAreNotVersions(t *testing.T) {
	got := packagesOf("lvm2-2.03.39 lvm2-2.03.39-scripts nss-cacert-3.123-p11kit linux-6.18-modules-shrunk go-1.26-rc1 tool-0-unstable-2026-01-02")
	const want = "go 1.26-rc1, linux 6.18, lvm2 2.03.39, nss-cacert 3.123, tool 0-unstable-2026-01-02"
	if got := strings.Join(got, ", "); got != want {
		t.Errorf("packages: %s, want %s", got, want)
	}
}

func TestInstalledPackagesIncludeThoseOfAStoreDisk(t *testing.T) {
	store := t.TempDir()
	hash := strings.Repeat("e", 32)
	list := store + "/" + hash + "-blixard-guest-packages"
	if err := os.WriteFile(list, []byte(hash+"-nginx-1.28.0\n"+hash+"-etc\n"), 0o444); err != nil {
		t.Fatal(err)
	}

	got, err := nixflake.InstalledPackages([]string{store + "/" + hash + "-qemu-10.1", list})
	if want := "nginx 1.28.0, qemu 10.1"; err != nil || strings.Join(got, ", ") != want {
		t.Errorf("packages: %q, %v; want %s", got, err, want)
	}

	link := t.TempDir() + "/" + hash + "-blixard-guest-packages"
	if err := os.Symlink(list, link); err != nil {
		t.Fatal(err)
	}
	if got, err := nixflake.InstalledPackages([]string{link}); err == nil {
		t.Errorf("a link out of the store gives %q, want an error", got)
	}
}
