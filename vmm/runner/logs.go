package runner

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/console"
)

// All output that a guest can cause goes through its shim, which limits the size of each log. The
// console log is on disk, and the hypervisor's logs are in memory.

// hypervisorLogSize limits each log in a VM's run directory, in bytes.
const hypervisorLogSize = 1 << 20

// consoleLog returns the VM's console log, which spans all attempts.
func (p place) consoleLog() shim.Log { return shim.Log{File: p.console, Keep: console.Keep} }

// hypervisorLog returns a log in the VM's run directory.
func (p place) hypervisorLog(name string) shim.Log {
	return shim.Log{File: filepath.Join(p.run, name), Keep: hypervisorLogSize}
}

// withPipe returns l with a FIFO, for a log that the hypervisor opens by path.
func (p place) withPipe(l shim.Log) shim.Log {
	l.Pipe = filepath.Join(p.run, filepath.Base(l.File)+".pipe")
	return l
}

// makePipes creates the FIFOs of logs, which belong to the hypervisor's user.
func (p place) makePipes(logs []shim.Log) error {
	for _, l := range logs {
		if err := os.Remove(l.Pipe); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err := unix.Mkfifo(l.Pipe, 0o600); err != nil {
			return fmt.Errorf("create %s: %w", l.Pipe, err)
		}
		if p.user != nil {
			if err := os.Lchown(l.Pipe, int(p.user.UID), int(p.user.GID)); err != nil {
				return err
			}
		}
	}
	return nil
}
