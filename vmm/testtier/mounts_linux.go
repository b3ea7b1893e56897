package testtier

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// HasOwnMounts reports whether this is a process with a mount namespace of its own, whose /etc/fstab is an empty file that
// the test may write. Otherwise it runs the test in one. The test is skipped without root.
func HasOwnMounts(t *testing.T) bool {
	t.Helper()
	const variable = "BLIXARD_TEST_OWN_MOUNTS"
	if os.Getenv(variable) != "" {
		fstab := filepath.Join(t.TempDir(), "fstab")
		if err := os.WriteFile(fstab, nil, 0o644); err != nil {
			t.Fatal(err)
		}
		if err := unix.Mount(fstab, "/etc/fstab", "", unix.MS_BIND, ""); err != nil {
			t.Skipf("the test needs /etc/fstab: %v", err)
		}
		return true
	}

	SkipIfQuick(t, "root")
	if os.Geteuid() != 0 || exec.Command("unshare", "--mount", "true").Run() != nil {
		t.Skip("needs root, and mount namespaces")
	}
	pattern := strings.ReplaceAll(regexp.QuoteMeta(t.Name()), "/", "$/^")
	child := exec.Command("unshare", "--mount", os.Args[0], "-test.v", "-test.run=^"+pattern+"$")
	child.Env = append(os.Environ(), variable+"=1")
	out, err := child.CombinedOutput()
	switch {
	case err != nil:
		t.Errorf("%v\n%s", err, out)
	case strings.Contains(string(out), "--- SKIP"):
		t.Skipf("%s", out)
	}
	return false
}

// Bind mounts a directory at another one, which it creates, until the end of the test or a call of unmount.
func Bind(t testing.TB, source, dir string) (unmount func()) {
	t.Helper()
	if _, err := runTool("mount", "-o", "bind,X-mount.mkdir", source, dir); err != nil {
		t.Fatal(err)
	}
	unmount = func() { _ = unix.Unmount(dir, unix.MNT_DETACH) } // it may be unmounted already
	t.Cleanup(unmount)
	return unmount
}
