package container

import (
	"os"
	"path/filepath"
	"testing"
)

// As in Docker, a new container fills an empty volume from its image. But files that a service has deleted from its
// local directory stay deleted.
func TestEmptiedVolumeIsRefilledOnlyFromImage(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("the test needs root")
	}
	source := t.TempDir()
	if err := os.WriteFile(filepath.Join(source, "job"), nil, 0o600); err != nil {
		t.Fatal(err)
	}

	for _, isUpload := range []bool{false, true} {
		volume := t.TempDir()
		from := &seed{root: source, path: "/", isUpload: isUpload, isFirstStart: true}
		if err := fillVolume(volume, []use{{seed: from}}); err != nil {
			t.Fatal(err)
		}

		if isEmpty := isMissing(volume, "job"); isEmpty != isUpload {
			t.Errorf("from an upload: %t; the volume is empty: %t", isUpload, isEmpty)
		}
	}
}
