package driver

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestHugeKernelIsNotRead(t *testing.T) {
	dir := t.TempDir()
	kernel, err := os.Create(filepath.Join(dir, "bzImage"))
	if err != nil {
		t.Fatal(err)
	}
	defer kernel.Close()
	if err := kernel.Truncate(129 << 20); err != nil {
		t.Fatal(err)
	}

	if _, err := ensureELFKernel(kernel.Name(), dir); err == nil || !strings.Contains(err.Error(), "the limit is 128 MiB") {
		t.Errorf("got %v", err)
	}
}
