package blockserver

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"testing"

	"github.com/blixard/blixard/vmm/shim"
)

func TestInstalledProgramServesUntilAnUpgradeReplacesIt(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, Name)
	check(t, os.WriteFile(path, []byte("old"), 0o700))
	s, err := NewSupervisor(Config{Dir: filepath.Join(dir, "b"), Program: path})
	check(t, err)
	nextSteps := func() (steps shim.Steps) {
		check(t, s.AddStep(&steps, GuestDisk{Name: NewGuestName(rand.Reader), Path: filepath.Join(dir, "disk")}))
		return steps
	}

	if steps := nextSteps(); steps.Sidecars[0][0] != path || len(steps.Programs) > 0 {
		t.Errorf("the steps don't run the installed program: %+v", steps)
	}

	check(t, os.WriteFile(path+".new", []byte("new"), 0o700))
	check(t, os.Rename(path+".new", path))
	if steps := nextSteps(); steps.Programs[steps.Sidecars[0][0]].PID == 0 {
		t.Errorf("the steps don't run the daemon's executable: %+v", steps)
	}
}
