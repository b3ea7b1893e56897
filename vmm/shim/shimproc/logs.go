package shimproc

import (
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/console"
)

// Programs don't write into their logs. They write into pipes, and the shim copies those
// to the logs, which it keeps within their limits. A full disk or a log that can't be
// written loses output, and never stops a VM.
//
// Each pipe has a goroutine, and so a thread while it writes: a slow disk must not keep
// the shim's loop from extending the lease.

// copier copies one pipe to its log.
type copier struct {
	pipe *os.File
	fd   int
	log  io.WriteCloser
	done chan struct{}
}

const (
	copySize = 32 << 10
	// copyPause follows each full buffer. This limits the output to 32 MiB per second, and with it
	// the shim's CPU use.
	copyPause = time.Millisecond
	// copyTimeout is for the rest of the output of a program that has ended.
	copyTimeout   = 2 * time.Second
	maxFlushBytes = 1 << 20 // bytes; the size of the largest pipe
)

// openLogs begins to copy the logs that the program opens itself.
func (p *process) openLogs() error {
	for _, log := range p.start.Logs {
		if log.Socket != "" {
			if err := listenForLog(log); err != nil {
				return fmt.Errorf("listen for a log at %s: %w", log.Socket, err)
			}
			continue
		}

		fd, err := openFIFO(log.Pipe, unix.O_NONBLOCK)
		if err != nil {
			return fmt.Errorf("open the pipe of a log: %w", err)
		}
		if err := p.vm.startCopier(fd, log); err != nil {
			return err
		}
	}
	return nil
}

// openConsole returns what becomes the program's stdout and stderr. The caller closes it.
func (p *process) openConsole() (int, error) {
	if p.start.Console.File == "" {
		return openNull()
	}

	var pair [2]int
	if err := unix.Pipe2(pair[:], unix.O_CLOEXEC); err != nil {
		return -1, fmt.Errorf("create the pipe of the console: %w", err)
	}
	if err := p.vm.startConsoleCopier(pair[0], p.start.Console); err != nil {
		_ = unix.Close(pair[1])
		return -1, fmt.Errorf("start to copy the console: %w", err)
	}
	return pair[1], nil
}

// startConsoleCopier is startCopier for a pipe that still blocks. flushLogs could not interrupt a read of such a pipe.
func (v *vm) startConsoleCopier(fd int, l shim.Log) error {
	if err := unix.SetNonblock(fd, true); err != nil {
		return err
	}
	return v.startCopier(fd, l)
}

func appendTo(l shim.Log) (io.WriteCloser, error) {
	if len(l.Containers) > 0 {
		return console.AppendPod(l.File, l.Keep, l.Containers)
	}
	return console.Append(l.File, l.Keep)
}

// startCopier copies a pipe to its log until the program has ended.
func (v *vm) startCopier(fd int, l shim.Log) error {
	log, err := appendTo(l)
	if err != nil {
		_ = unix.Close(fd)
		return err
	}

	c := &copier{
		pipe: os.NewFile(uintptr(fd), l.File),
		fd:   fd,
		log:  log,
		done: make(chan struct{}),
	}
	v.logs = append(v.logs, c)
	go c.run()
	return nil
}

func (c *copier) run() {
	defer close(c.done)

	buf := make([]byte, copySize)
	c.copyUntilFlush(buf)
	c.copyRest(buf)

	_ = c.log.Close() // like a failed write, this loses only output
	_ = c.pipe.Close()
}

// copyUntilFlush copies until the pipe ends, or flushLogs interrupts the read.
func (c *copier) copyUntilFlush(buf []byte) {
	for {
		n, err := c.pipe.Read(buf)
		_, _ = c.log.Write(buf[:n])
		if err != nil {
			return
		}
		if n == len(buf) {
			time.Sleep(copyPause)
		}
	}
}

// copyRest copies the data that are in the pipe now. It reads the descriptor directly, because the deadline of
// flushLogs fails c.pipe.Read even if data remain.
func (c *copier) copyRest(buf []byte) {
	copied := 0
	for copied < maxFlushBytes {
		n, err := unix.Read(c.fd, buf)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if n <= 0 {
			return
		}
		_, _ = c.log.Write(buf[:n])
		copied += n
	}
}

// flushLogs copies the data that an ended program has left in its pipes.
func (v *vm) flushLogs() {
	longAgo := time.Unix(1, 0)
	for _, c := range v.logs {
		_ = c.pipe.SetReadDeadline(longAgo) // fails if the copier has already finished
	}

	timeout := time.After(copyTimeout)
	for _, c := range v.logs {
		select {
		case <-c.done:
		case <-timeout:
			return
		}
	}
	v.logs = nil
}
