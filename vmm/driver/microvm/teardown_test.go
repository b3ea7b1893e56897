package microvm

import (
	"os/exec"
	"runtime"
	"strings"
	"testing"
)

func TestOutputOfScriptIsNotKeptWhole(t *testing.T) {
	const size = 64 << 20
	cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", `i=0; while [ $i -lt 64 ]; do printf '%1048576s\n' x; i=$((i+1)); done; echo last; exit 1`)

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	err := runAs(cmd, nil)
	runtime.ReadMemStats(&after)
	if allocated := after.TotalAlloc - before.TotalAlloc; allocated >= size {
		t.Errorf("the command has allocated %d MiB", allocated>>20)
	}
	if err == nil || !strings.HasSuffix(err.Error(), "last") {
		t.Errorf("the error is %v", err)
	}
}
