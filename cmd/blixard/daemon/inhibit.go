package daemon

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"os/exec"
	"syscall"
	"time"

	"github.com/blixard/blixard/vmm/ctxtime"
)

// inhibitSleep keeps this machine from suspending. A host that sleeps past its deadline would wake
// up with VMs that already run elsewhere. Without logind, it only logs a warning.
//
// A child process holds the inhibitor lock and reads a pipe from the daemon, so the lock ends even
// if the daemon is killed.
func inhibitSleep(log *slog.Logger) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	go keepInhibitor(ctx, log)
	return cancel
}

// keepInhibitor takes the lock again whenever it has failed, until ctx ends. During the boot of a machine, logind may not
// respond yet.
func keepInhibitor(ctx context.Context, log *slog.Logger) {
	var logged string
	for delay := time.Second; ; delay = min(2*delay, time.Hour) {
		why := holdInhibitor(ctx)
		if ctx.Err() == nil && why != logged {
			log.Warn("can't prevent this machine from suspending: make sure that it never does", "why", why)
			logged = why
		}
		if !ctxtime.Sleep(ctx, delay) {
			return
		}
	}
}

// holdInhibitor holds the lock until ctx ends, or returns why it can't.
func holdInhibitor(ctx context.Context) (why string) {
	cmd := exec.CommandContext(ctx, "systemd-inhibit", "--what=sleep", "--who=blixard", "--why=VMs run here", "--mode=block", "cat")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // Ctrl-C must reach only the daemon
	pipe, err := cmd.StdinPipe()
	if err != nil {
		return err.Error()
	}
	cmd.Cancel = pipe.Close // cat exits at the end of its input

	output, err := cmd.CombinedOutput()
	return fmt.Sprintf("systemd-inhibit ended (%v): %s", err, bytes.TrimSpace(output))
}
