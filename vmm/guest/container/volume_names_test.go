package container

import (
	"os"
	"testing"
)

func TestUnreadableVolumeIsNotEmpty(t *testing.T) {
	if names := listNames(t.TempDir()); len(names) != 0 {
		t.Errorf("an empty volume has %q", names)
	}

	// This path can be opened, but not listed.
	if names := listNames(os.DevNull); len(names) == 0 || isNew(names) {
		t.Errorf("an unreadable volume has %q, and would be cleared", names)
	}
}
