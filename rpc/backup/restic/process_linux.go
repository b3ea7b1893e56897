package restic

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/ctxtime"
)

// command is one run of restic.
type command struct {
	args   []string
	dir    string
	stdin  io.Reader
	stdout io.Writer
	// warning is a part of a message that fails the command even if restic exits with 0.
	warning string
	// onlyPlainFiles is for a command that creates the files of a snapshot: see allowOnlyPlainFiles.
	onlyPlainFiles bool
}

// Command returns a process of restic with the credentials of the client. Tests use it to examine a repository.
func (c *Client) Command(ctx context.Context, args ...string) *exec.Cmd {
	return c.newProcess(ctx, "/dev/stderr", args)
}

func (c *Client) newProcess(ctx context.Context, sshLog string, args []string) *exec.Cmd {
	if c.target.Kind == SFTP {
		args = append([]string{sshOption(c.target, sshLog)}, args...)
	}
	process := exec.CommandContext(ctx, "restic", slices.Concat(c.options, args)...)
	process.Env = c.env
	return process
}

// run runs a command to its end.
func (c *Client) run(ctx context.Context, cmd command) error {
	err := c.runProcess(ctx, cmd)
	if failure, ok := errors.AsType[*Error](err); ok && failure.Cause == errShortRead {
		return c.explainShortRead(ctx, cmd, failure.Detail)
	}
	return err
}

// explainShortRead returns the error of a command that has given up after reads that ended early. Behind a network,
// only a pack with a wrong size proves damage. A truncated file of another kind fails its hash instead.
func (c *Client) explainShortRead(ctx context.Context, cmd command, detail string) error {
	if c.target.Kind == Directory {
		return Damagedf("%s", detail)
	}

	hasComparedSizes := cmd.args[0] == "check"
	if !hasComparedSizes {
		// A backup that runs meanwhile can cause the other findings of a check.
		err := c.runProcess(ctx, command{args: []string{"check", "--no-lock"}})
		if failure, ok := errors.AsType[*Error](err); ok && strings.Contains(failure.Detail, wrongSize) {
			return failure
		}
	}
	return cmp.Or[error](context.Cause(ctx), &Error{Cause: ErrUnreachable, Detail: "a transfer was cut at each attempt: " + detail})
}

// runProcess is run, but its error may have the cause errShortRead.
func (c *Client) runProcess(ctx context.Context, cmd command) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)

	// restic often exits before it has passed on the reason of ssh, so ssh writes to a file.
	sshLog := filepath.Join(c.privateDir, "ssh-"+rand.Text())
	stderr := &messages{redact: c.redact, stop: stop, isLocal: c.target.Kind == Directory, hopelessRetries: map[string]int{}}
	process := c.newProcess(ctx, sshLog, cmd.args)
	process.Dir = cmd.dir
	process.Stdout = cmd.stdout
	process.Stderr = stderr
	process.Stdin = cmd.stdin

	// Without a session of its own, restic would hand the daemon's terminal to ssh.
	process.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}

	// restic removes its lock after SIGINT.
	process.Cancel = func() error { return process.Process.Signal(os.Interrupt) }
	process.WaitDelay = 5 * time.Second

	exit := runOnThread(process, cmd.onlyPlainFiles, func(pid int) {
		if c.Priority != nil {
			c.Priority.apply(pid)
		}

		// The process has inherited the daemon's protection against the OOM killer.
		_ = os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", pid), []byte("1000"), 0)
		go c.watch(ctx, pid, stop)
	})
	stderr.endLine()
	stderr.takeFile(sshLog)

	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case errors.Is(exit, exec.ErrNotFound):
		return &Error{Cause: ErrNotInstalled, Detail: "restic is not in the PATH of the daemon"}
	case exit != nil:
		return stderr.failure(exit)
	case cmd.warning != "" && stderr.contains(cmd.warning):
		return stderr.failure(errors.New(cmd.warning))
	}
	return nil
}

// runOnThread runs a process from a thread that lives as long, because Pdeathsig fires when that thread ends.
func runOnThread(process *exec.Cmd, onlyPlainFiles bool, started func(pid int)) error {
	run := func() error {
		if onlyPlainFiles {
			if err := allowOnlyPlainFiles(); err != nil {
				return err
			}
		}
		if err := process.Start(); err != nil {
			return err
		}
		started(process.Process.Pid)
		return process.Wait()
	}

	exit := make(chan error)
	go func() {
		// A thread can't drop its filter. It stays locked, so that it ends with this goroutine.
		runtime.LockOSThread()
		if !onlyPlainFiles {
			defer runtime.UnlockOSThread()
		}
		exit <- run()
	}()
	return <-exit
}

// Priority is restic's share of the CPU. The kernel divides the CPU among cgroups first, or else among sessions, so
// the nice value of the process is not enough.
type Priority struct {
	// Cgroup is the directory of a cgroup, or "" for that of this process.
	Cgroup string
	// SessionNice is the nice value of restic's session (autogroup), from 0 to 19.
	SessionNice int
}

// apply makes the leader of a process group yield to the VMs and the daemon, with all its threads. A backup at
// the normal priority is better than none, so errors are ignored.
func (p Priority) apply(pid int) {
	const (
		nice           = 10
		ioProcessGroup = 2       // IOPRIO_WHO_PGRP
		ioIdleClass    = 3 << 13 // IOPRIO_CLASS_IDLE
	)
	_ = unix.Setpriority(unix.PRIO_PGRP, pid, nice)
	_, _, _ = unix.Syscall(unix.SYS_IOPRIO_SET, ioProcessGroup, uintptr(pid), ioIdleClass)

	if p.Cgroup != "" {
		_ = os.WriteFile(filepath.Join(p.Cgroup, "cgroup.procs"), fmt.Append(nil, pid), 0)
	}
	_ = os.WriteFile(fmt.Sprintf("/proc/%d/autogroup", pid), fmt.Append(nil, p.SessionNice), 0)
}

// watch calls stop if a process transfers next to nothing for too long. restic 0.14 waits without a limit for a target
// that has accepted its connection, and that would hold up all later backups.
func (c *Client) watch(ctx context.Context, pid int, stop func(error)) {
	// An idle process still sends keep-alives and renews its lock.
	const idleBytes = 64 << 10

	var before uint64
	for {
		if !ctxtime.Sleep(ctx, c.stallTimeout) {
			return
		}

		transferred, err := transferredBytes(pid)
		if err != nil {
			return // the process has ended, or the kernel does not count
		}
		if transferred-before < idleBytes {
			stop(&Error{Cause: ErrUnreachable, Detail: fmt.Sprintf("restic has transferred nothing for %v", c.stallTimeout)})
			return
		}
		before = transferred
	}
}

// transferredBytes returns how much a process has read and written, with files, pipes and sockets.
func transferredBytes(pid int) (uint64, error) {
	counters, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid))
	if err != nil {
		return 0, err
	}

	var read, written uint64
	_, err = fmt.Sscanf(string(counters), "rchar: %d\nwchar: %d", &read, &written)
	return read + written, err
}

// stream is the output of a running command. If the command fails, Read returns its error instead of io.EOF.
type stream struct {
	*io.PipeReader
	cancel context.CancelFunc
	ended  chan struct{}
}

func (c *Client) start(ctx context.Context, cmd command) io.ReadCloser {
	ctx, cancel := context.WithCancel(ctx)
	reader, writer := io.Pipe()
	cmd.stdout = writer

	s := &stream{PipeReader: reader, cancel: cancel, ended: make(chan struct{})}
	go func() {
		defer close(s.ended)
		writer.CloseWithError(c.run(ctx, cmd))
	}()
	return s
}

// Close ends the command, and waits for that.
func (s *stream) Close() error {
	s.cancel()
	err := s.PipeReader.Close()
	<-s.ended
	return err
}

// maxOutputBytes limits what a repository can make the daemon keep in memory.
const maxOutputBytes = 1 << 30

// output runs a command, and returns what it prints.
func (c *Client) output(ctx context.Context, cmd command) ([]byte, error) {
	stdout := c.start(ctx, cmd)
	defer stdout.Close()

	data, err := io.ReadAll(io.LimitReader(stdout, maxOutputBytes))
	if len(data) == maxOutputBytes {
		return nil, Damagedf("'restic %s' prints more than %d MiB", cmd.args[0], maxOutputBytes>>20)
	}
	return data, err
}
