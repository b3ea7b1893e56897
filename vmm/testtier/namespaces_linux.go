package testtier

import (
	"os"
	"os/exec"
	"sync"
	"testing"
)

// SkipWithoutNamespaces skips a test of a user who can't use user namespaces, as on Ubuntu, where AppArmor restricts them.
// The hosts of such a user can't end the children of a program, so their process VMs don't fail over.
func SkipWithoutNamespaces(t testing.TB) {
	t.Helper()
	if os.Geteuid() != 0 && !hasUserNamespaces() {
		t.Skip("needs root or user namespaces")
	}
}

var hasUserNamespaces = sync.OnceValue(func() bool {
	return exec.Command("unshare", "--map-root-user", "--pid", "--fork", "true").Run() == nil
})
