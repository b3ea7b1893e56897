package shimproc

import (
	"os"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/lease"
)

// pollInputs blocks until there are inputs, and puts them into the inbox. Sleeping too long is safe,
// because the kernel enforces the deadline.
func (p *process) pollInputs() {
	// Signals and daemons wait during a Fork or a Sweep, because the machine would have to refuse them.
	if p.m.Phase == shim.Forking || p.m.Phase == shim.Sweeping {
		p.pollWorker()
		return
	}

	// The positions in fds.
	const (
		wakeAt = iota
		controlAt
		vmAt
		firstConnAt
	)
	fds := []unix.PollFd{
		{Fd: int32(p.wake[0]), Events: unix.POLLIN},
		{Fd: int32(p.control.fd), Events: unix.POLLIN},
		{Fd: int32(p.vm.pidfd), Events: unix.POLLIN},
	}
	conns := p.control.conns
	for _, c := range conns {
		fds = append(fds, unix.PollFd{Fd: int32(c.fd), Events: unix.POLLIN})
	}

	if _, err := unix.Poll(fds, p.pollTimeout()); err != nil {
		return // EINTR
	}

	// Read the page first, because an extension is urgent.
	p.readPageIfDue()
	if fds[wakeAt].Revents != 0 {
		var b [16]byte
		_, _ = readRetrying(p.wake[0], b[:]) // only empties the pipe
		p.queueInput(shim.Input{Kind: shim.Stopped, Signal: int(unix.SIGTERM)})
	}
	for i, c := range conns {
		if fds[firstConnAt+i].Revents != 0 {
			c.readRequests(p.queueInput)
		}
	}
	if fds[vmAt].Revents != 0 {
		p.queueInput(shim.Input{Kind: shim.Exited})
	}
	if fds[controlAt].Revents != 0 {
		p.control.accept(p.state())
	}
	p.control.closeEnded()
}

// pollWorker is pollInputs for only the page and the result of the worker.
func (p *process) pollWorker() {
	fds := []unix.PollFd{{Fd: int32(p.worker.hasResult), Events: unix.POLLIN}}
	if _, err := unix.Poll(fds, p.pollTimeout()); err != nil {
		return // EINTR
	}

	p.readPageIfDue()
	if fds[0].Revents != 0 {
		p.queueInput(p.worker.takeResult())
	}
}

func (p *process) readPageIfDue() {
	if p.pendingRead.Path == "" || lease.Now() < p.pendingRead.At {
		return
	}
	path := p.pendingRead.Path
	p.pendingRead = shim.Output{}
	p.queueInput(p.readPage(path))
}

// pollTimeout returns the time until the pending read of the page, in ms and rounded up, or -1 for no limit.
func (p *process) pollTimeout() int {
	if p.pendingRead.Path == "" {
		return -1
	}
	now := lease.Now()
	if now >= p.pendingRead.At {
		return 0
	}
	remaining := time.Duration(p.pendingRead.At - now)
	return int(remaining.Milliseconds()) + 1
}

// forwardSignals forwards SIGTERM and SIGINT to the VM as SIGTERM, so that an init system need
// not wait for it. SIGHUP is dropped. signal.Ignore is not used, because the program would inherit
// it.
func (p *process) forwardSignals() error {
	if err := unix.Pipe2(p.wake[:], unix.O_CLOEXEC|unix.O_NONBLOCK); err != nil {
		return err
	}

	signals := make(chan os.Signal, 4)
	signal.Notify(signals, unix.SIGTERM, unix.SIGINT, unix.SIGHUP, unix.SIGPIPE)
	go func() {
		for sig := range signals {
			if sig == syscall.SIGTERM || sig == syscall.SIGINT {
				_, _ = unix.Write(p.wake[1], []byte{0}) // a full pipe wakes the shim too
			}
		}
	}()
	return nil
}
