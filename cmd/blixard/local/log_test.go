package local

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/blixard/blixard/vmm/durable"
)

func TestOnlyALargeLogIsRotated(t *testing.T) {
	for size, isRotated := range map[int64]bool{maxLogBytes - 1: false, maxLogBytes: true} {
		node := &Node{LogFile: filepath.Join(t.TempDir(), "local.log")}
		for _, err := range []error{durable.WriteFile(node.LogFile, nil, 0o600), os.Truncate(node.LogFile, size), node.rotateLog()} {
			if err != nil {
				t.Fatal(err)
			}
		}
		if fileExists(node.LogFile+".1") != isRotated || fileExists(node.LogFile) == isRotated {
			t.Errorf("a log of %d bytes is rotated: %t", size, !isRotated)
		}
	}
}

func fileExists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
