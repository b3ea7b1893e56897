package cli

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
)

// simCmd executes blixard-sim. The simulator is a separate program, so that the production binary
// contains no simulation code.
type simCmd struct {
	Args []string `arg:"" optional:"" passthrough:"" help:"run, soak, shrink, show, enumerate or mutants, and their flags. Without arguments, list them."`
}

func (c *simCmd) Run() error {
	program, err := findSimulator()
	if err != nil {
		return err
	}

	// Exec returns only if it fails.
	err = syscall.Exec(program, append([]string{program}, c.Args...), os.Environ())
	return fmt.Errorf("execute %s: %w", program, err)
}

// findSimulator returns the path of blixard-sim, next to this program or in PATH.
func findSimulator() (string, error) {
	if self, err := os.Executable(); err == nil {
		beside := filepath.Join(filepath.Dir(self), "blixard-sim")
		if _, err := os.Stat(beside); err == nil {
			return beside, nil
		}
	}
	if found, err := exec.LookPath("blixard-sim"); err == nil {
		return found, nil
	}
	return "", errors.New("blixard-sim is neither next to this program nor in PATH: scripts/build builds both")
}
