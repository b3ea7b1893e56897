package local

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

func TestOnlyALargeLogIsRotated(t *testing.T) {
	for size, isRotated := range map[int64]bool{maxLogBytes - 1: false, maxLogBytes: true} {
		node := &Node{LogFile: filepath.Join(t.TempDir(), "local.log")}
		for _, err := range []error{durable.WriteFile(node.LogFile, nil, 0o600), os.Truncate(node.LogFile, size), node.rotateLog()} {
			if err != nil {
				t.Fatal(err)
			}
		}
		if hostfs.Exists(node.LogFile+".1") != isRotated || hostfs.Exists(node.LogFile) == isRotated {
			t.Errorf("a log of %d bytes is rotated: %t", size, !isRotated)
		}
	}
}
