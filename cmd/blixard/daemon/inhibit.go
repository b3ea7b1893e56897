package daemon

import (
	"bytes"
	"io"
	"log/slog"
	"os/exec"
	"strings"
	"syscall"
	"time"
)

// inhibitSleep keeps this machine from suspending. A host that sleeps past its deadline would wake
// up with VMs that already run elsewhere. Without logind, it only logs a warning.
//
// A child process holds the inhibitor lock and reads a pipe from the daemon, so the lock ends even
// if the daemon is killed.
func inhibitSleep(log *slog.Logger) (stop func()) {
	said := func(why string) func() {
		log.Warn("can't prevent this machine from suspending: make sure that it never does", "why", why)
		return func() {}
	}
	path, err := exec.LookPath("systemd-inhibit")
	if err != nil {
		return said("systemd-inhibit is not installed")
	}
	var errs bytes.Buffer
	cmd := exec.Command(path, "--what=sleep", "--who=blixard", "--why=VMs run here", "--mode=block", "cat")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // Ctrl-C must reach only the daemon
	cmd.Stderr, cmd.Stdout = &errs, io.Discard
	pipe, err := cmd.StdinPipe()
	if err != nil {
		return said(err.Error())
	}
	if err := cmd.Start(); err != nil {
		return said(err.Error())
	}
	ended := make(chan struct{})
	go func() { cmd.Wait(); close(ended) }()
	go func() {
		select {
		case <-ended:
			said("systemd-inhibit ended: " + strings.TrimSpace(errs.String()))
		case <-time.After(time.Second):
			log.Debug("sleep is inhibited")
		}
	}()
	return func() { pipe.Close() }
}
