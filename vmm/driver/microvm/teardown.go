package microvm

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

const teardownTimeout = 20 * time.Second

// Teardown removes the generated disks and the host interfaces of a runner that has exited. Each step is
// idempotent, and a failure is only logged.
func Teardown(ctx context.Context, log *slog.Logger, dir driver.Dir, runner string) {
	if err := removeHostKeyDisk(dir); err != nil {
		log.Warn("failed to remove the disk with the SSH host key of a VM", "err", err)
	}
	if err := hostfs.RemoveStale(dir.WorkDir(), nix.AgentImage, emulationConfig, firecrackerConfig, eventsPipe, logPipe); err != nil {
		log.Warn("failed to remove the generated files of a VM", "err", err)
	}

	for _, name := range []string{"tap-down", "macvtap-down"} {
		if ctx.Err() != nil {
			return
		}
		program := filepath.Join(runner, "bin", name)
		if _, err := os.Stat(program); err != nil {
			continue // the runner has no such interfaces
		}
		if err := runScript(ctx, dir, program); err != nil {
			log.Info("failed to remove an interface of a VM", "err", err)
		}
	}
}

// runScript runs a script of a Nix runner on the host, as the daemon's user.
func runScript(ctx context.Context, dir driver.Dir, program string) error {
	ctx, cancel := context.WithTimeout(ctx, teardownTimeout)
	defer cancel()

	cmd := exec.CommandContext(ctx, program)
	cmd.Dir = dir.WorkDir()
	if exists, _ := vfs.Exists(vfs.OS, cmd.Dir); !exists { // the scripts need no files, so an error does not matter
		cmd.Dir = "/"
	}
	return runAs(cmd, nil)
}

// runAs runs a command of a Nix runner as a user, or with nil as the daemon's. An error has the last lines of the output.
func runAs(cmd *exec.Cmd, user *shim.User) error {
	var out outputTail
	cmd.Env = []string{runnerPath}
	cmd.Stdout = &out
	cmd.Stderr = &out

	// The command gets a process group of its own, so that a timeout also ends its children.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Second
	if user != nil {
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: user.UID, Gid: user.GID}
	}
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s: %w: %s", cmd.Path, err, driver.LastLines(string(out.text), 3, 300))
	}
	return nil
}

// outputTail keeps the end of a script's output, because the flake decides how much the script prints.
type outputTail struct{ text []byte }

func (t *outputTail) Write(p []byte) (int, error) {
	const maxBytes = 4096
	t.text = append(t.text, p...)
	t.text = slices.Delete(t.text, 0, max(0, len(t.text)-maxBytes))
	return len(p), nil
}
