package container

import (
	"os"
	"path/filepath"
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

func TestVolumeThatCannotBeClearedStaysUnfinished(t *testing.T) {
	// With both directories, the first step of clearVolume fails, also for root.
	volume := t.TempDir()
	for _, name := range []string{lostAndFound, unfinished} {
		if err := os.Mkdir(filepath.Join(volume, name), 0o700); err != nil {
			t.Fatal(err)
		}
	}

	if err := leaveEmpty(volume); err == nil {
		t.Fatal("the volume was cleared")
	}
	if _, err := os.Lstat(filepath.Join(volume, unfinished)); err != nil {
		t.Errorf("the mark of the unfinished copy is gone: %v", err)
	}
}

func TestNameOfMarkDoesNotMakeVolumeNew(t *testing.T) {
	volume := t.TempDir()
	for _, name := range []string{unfinished, "data"} {
		if err := os.Mkdir(filepath.Join(volume, name), 0o700); err != nil {
			t.Fatal(err)
		}
		if isNew(listNames(volume)) {
			t.Errorf("the volume would be cleared after a user has created %s", name)
		}
	}
}

// After the loss of the root directory, e2fsck leaves all files in lost+found.
func TestRecoveredFilesDoNotMakeVolumeNew(t *testing.T) {
	volume := t.TempDir()
	if err := os.Mkdir(filepath.Join(volume, lostAndFound), 0o700); err != nil {
		t.Fatal(err)
	}
	if !isNew(listNames(volume)) {
		t.Error("a volume with an empty lost+found gets no first files")
	}

	if err := os.Mkdir(filepath.Join(volume, lostAndFound, "#12"), 0o700); err != nil {
		t.Fatal(err)
	}
	if isNew(listNames(volume)) {
		t.Error("a volume with recovered files counts as new")
	}
}
