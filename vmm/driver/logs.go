package driver

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/guest/container"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/console"
	"github.com/blixard/blixard/vmm/storage/hostfs"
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

// VsockLogs returns the logs that a guest with a program sends through vsock.
func (b Boot) VsockLogs() []shim.Log {
	if !b.Program {
		return nil
	}
	from := func(c agent.Channel, l shim.Log) shim.Log {
		l.Socket = fmt.Sprintf("%s_%d", b.Dir.SocketPath(VsockSocket), c.Vsock)
		l.Token = b.Token
		return l
	}
	return []shim.Log{from(container.LogPort, b.Dir.ConsoleLog()), from(container.ExitPort, b.Dir.HypervisorLog(ExitLog))}
}

// ConsoleInput returns the standard input of a hypervisor that passes it on to the console.
func (d Dir) ConsoleInput(terminal bool) shim.Stdin {
	return shim.Stdin{Pipe: filepath.Join(d.Run, InputPipe), Terminal: terminal}
}

// CreatePipes creates the FIFOs of a command. Those of logs belong to the hypervisor's user.
func (d Dir) CreatePipes(c Command) error {
	if err := hostfs.RemoveStale(d.Run, InputPipe); err != nil {
		return err
	}
	if c.Stdin.Pipe != "" {
		if err := createPipe(c.Stdin.Pipe, nil); err != nil {
			return err
		}
	}
	for _, l := range c.Logs {
		if l.Pipe == "" {
			continue
		}
		if err := createPipe(l.Pipe, d.User); err != nil {
			return err
		}
	}
	return nil
}

func createPipe(path string, owner *shim.User) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := unix.Mkfifo(path, 0o600); err != nil {
		return fmt.Errorf("create %s: %w", path, err)
	}
	if owner == nil {
		return nil
	}
	return os.Lchown(path, int(owner.UID), int(owner.GID))
}

// ConsoleTail returns the end of what the newest attempt has written to the console.
func (d Dir) ConsoleTail() string { return d.consoleTail(8 << 10) }

// ReportedPanic returns the exit of a guest whose hypervisor has reported a panic. The cause may be far
// from the end of the console, after the stacks of all CPUs or the output of the next boot.
func (d Dir) ReportedPanic() *vmm.Exit { return PanicExit(d.consoleTail(1 << 20)) }

func (d Dir) consoleTail(bytes int64) string {
	b, _ := console.Tail(d.Console, bytes) // a missing log has no output
	text := string(abi.ReplaceMarks(b, ""))
	if i := strings.LastIndex(text, "--- attempt "); i >= 0 {
		_, text, _ = strings.Cut(text[i:], "\n")
	}
	return text
}
