package blockserver

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	landlocksys "github.com/landlock-lsm/go-landlock/landlock/syscall"
)

// The process keeps the user that owns the key, as with a daemon that is not root.
func TestWriterCanReadNoKey(t *testing.T) {
	const keyVariable = "BLIXARD_TEST_KEY"
	if key := os.Getenv(keyVariable); key != "" {
		check(t, dropRights(options{User: sameUser()}))
		if _, err := os.ReadFile(key); !os.IsPermission(err) {
			fmt.Println("the read of the key returns", err)
		}
		os.Exit(0)
	}
	if _, err := landlocksys.LandlockGetABIVersion(); err != nil {
		t.Skip("the kernel lacks Landlock")
	}

	key := filepath.Join(t.TempDir(), "key")
	check(t, os.WriteFile(key, []byte("secret"), 0o600))
	writer := exec.Command("/proc/self/exe", "-test.run", t.Name())
	writer.Env = []string{keyVariable + "=" + key}
	if out, err := writer.CombinedOutput(); err != nil || len(out) > 0 {
		t.Errorf("%v: %s", err, out)
	}
}
