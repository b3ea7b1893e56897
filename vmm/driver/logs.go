package driver

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/console"
)

// All output that a guest can cause goes through its shim, which limits the size of each log. The
// console log is on disk, and the hypervisor's logs are in memory.

// hypervisorLogSize limits each log in a VM's run directory, in bytes.
const hypervisorLogSize = 1 << 20

// ConsoleLog returns the VM's console log, which spans all attempts.
func (d Dir) ConsoleLog() shim.Log { return shim.Log{File: d.Console, Keep: console.Keep} }

// HypervisorLog returns a log in the VM's run directory.
func (d Dir) HypervisorLog(name string) shim.Log {
	return shim.Log{File: filepath.Join(d.Run, name), Keep: hypervisorLogSize}
}

// WithPipe returns l with a FIFO, for a log that the hypervisor opens by path.
func (d Dir) WithPipe(l shim.Log) shim.Log {
	l.Pipe = filepath.Join(d.Run, filepath.Base(l.File)+".pipe")
	return l
}

// CreatePipes creates the FIFOs of logs, which belong to the hypervisor's user.
func (d Dir) CreatePipes(logs []shim.Log) error {
	for _, l := range logs {
		if err := os.Remove(l.Pipe); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err := unix.Mkfifo(l.Pipe, 0o600); err != nil {
			return fmt.Errorf("create %s: %w", l.Pipe, err)
		}
		if d.User != nil {
			if err := os.Lchown(l.Pipe, int(d.User.UID), int(d.User.GID)); err != nil {
				return err
			}
		}
	}
	return nil
}

// ConsoleTail returns the end of what the newest attempt has written to the console.
func (d Dir) ConsoleTail() string {
	b, _ := console.Tail(d.Console, 8<<10) // a missing log has no output
	text := string(b)
	if i := strings.LastIndex(text, "--- attempt "); i >= 0 {
		_, text, _ = strings.Cut(text[i:], "\n")
	}
	return text
}
