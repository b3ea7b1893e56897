package driver

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/bootspec"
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
	name := filepath.Base(l.File)
	if len(l.Containers) > 0 {
		name = "containers" // the kernel's messages must not get between their frames
	}
	l.Pipe = filepath.Join(d.Run, name+".pipe")
	return l
}

// ProgramLog returns the log for container.LogPort. In a pod, the shim also stores each container's output by itself.
func (b Boot) ProgramLog() shim.Log {
	log := b.Dir.ConsoleLog()
	for _, c := range bootspec.PodContainers(b.Assignment.GetSpec()) {
		log.Containers = append(log.Containers, c.Name)
	}
	return log
}

// VsockLogs returns the logs that a guest with a program sends through vsock.
func (b Boot) VsockLogs() []shim.Log {
	if !b.Program {
		return nil
	}
	return []shim.Log{
		b.withVsock(b.ProgramLog(), container.LogPort),
		b.withVsock(b.Dir.HypervisorLog(ExitLog), container.ExitPort),
	}
}

// withVsock returns log with the socket at which the guest's connections to a channel arrive.
func (b Boot) withVsock(log shim.Log, channel agent.Channel) shim.Log {
	log.Socket = fmt.Sprintf("%s_%d", b.Dir.SocketPath(VsockSocket), channel.Vsock)
	log.Token = b.Token
	return log
}

// ConsoleInput returns the standard input of a hypervisor that passes it on to the console.
func (d Dir) ConsoleInput(terminal bool) shim.Stdin {
	return shim.Stdin{Pipe: filepath.Join(d.Run, InputPipe), Terminal: terminal}
}

// CreatePipes creates the FIFOs of a command. Those of logs belong to the hypervisor's user.
func (d Dir) CreatePipes(c Command) error {
	if err := hostfs.RemoveStale(d.Run, InputPipe); err != nil {
		return fmt.Errorf("remove the previous input of the console: %w", err)
	}
	if c.Stdin.Pipe != "" {
		if err := createPipe(c.Stdin.Pipe, nil); err != nil {
			return fmt.Errorf("prepare the input of the console: %w", err)
		}
	}

	for _, log := range c.Logs {
		if log.Pipe == "" {
			continue
		}
		if err := createPipe(log.Pipe, cmp.Or(d.User, c.User)); err != nil {
			return fmt.Errorf("prepare a log of the hypervisor: %w", err)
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

func (d Dir) consoleTail(maxBytes int64) string {
	tail, _ := console.Tail(d.Console, maxBytes) // a missing log has no output
	text := string(abi.ReplaceMarks(tail, ""))

	// A heading precedes the output of each attempt.
	if heading := strings.LastIndex(text, "--- attempt "); heading >= 0 {
		_, text, _ = strings.Cut(text[heading:], "\n")
	}
	return text
}
