package vm

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/testtier"
)

func TestFileOfVariablesIsLimited(t *testing.T) {
	const cpuSeconds = 20
	if !testtier.RunsUnderCaps(t, cpuSeconds) {
		return
	}

	endless := EnvFlags{EnvFile: []string{"/dev/zero"}}
	if _, err := endless.readEnv(); err == nil || !strings.Contains(err.Error(), "larger than the limit") {
		t.Errorf("an endless file: %v", err)
	}

	var lines []byte
	for i := range 100_000 {
		lines = fmt.Appendf(lines, "V%d=value\n", i)
	}
	large := EnvFlags{EnvFile: []string{t.TempDir() + "/env"}}
	if err := os.WriteFile(large.EnvFile[0], lines, 0o600); err != nil {
		t.Fatal(err)
	}
	if env, err := large.readEnv(); err != nil || len(env) != 100_000 {
		t.Errorf("a large file has %d variables: %v", len(env), err)
	}
}
