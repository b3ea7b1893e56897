package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/driver/fakevmm"
	"github.com/blixard/blixard/vmm/testtier"
)

// A backup that pauses its VM and ends early, however that happens, leaves the VM running and no file.
func TestInterruptedBackupResumesVM(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	programs := t.TempDir()
	if err := os.Symlink(orPanic(os.Executable()), filepath.Join(programs, fakevmm.CloudHypervisor)); err != nil {
		t.Fatal(err)
	}
	c := startCluster(t, 1, func(o *options) {
		o.change = func(_ int, n *Node) { n.Env = append(n.Env, "BLIXARD_KVM=yes", "PATH="+programs+":"+os.Getenv("PATH")) }
	})
	kernel := filepath.Join(programs, "kernel")
	putFile(t, kernel, "\x7fELF"+strings.Repeat("long enough to stop its download", 1<<20))
	c.Must("vm", "create", "web", "--hypervisor", "cloud-hypervisor", "--memory", "192", "--kernel", kernel, "--disk", "name=own,size=8",
		"--cmdline", "blixard.tick=1s")
	c.Fails(failure.ExitConflict, []string{"while it runs", "or use --pause"}, "vm", "backup", "web", "-")
	dir := t.TempDir()
	for _, how := range []struct {
		name string
		end  func(cmd *exec.Cmd)
		code int
		args []string
	}{
		{"interrupted", func(cmd *exec.Cmd) { cmd.Process.Signal(syscall.SIGINT); cmd.Process.Signal(syscall.SIGCONT) }, failure.ExitInterrupted, nil},
		{"killed", func(cmd *exec.Cmd) { cmd.Process.Kill() }, -1, nil},
		{"out of time", func(cmd *exec.Cmd) { time.Sleep(15 * time.Second); cmd.Process.Signal(syscall.SIGCONT) }, failure.ExitTimeout, []string{"--timeout", "15s"}},
		{"suspended", func(cmd *exec.Cmd) {
			c.Await("web", bootTimeout, "continues without its backup", func(v *logv1.VM, _ string) bool { return !v.GetPaused() })
			cmd.Process.Signal(syscall.SIGCONT)
		}, failure.ExitConflict, nil},
	} {
		cmd := c.stopInBackup(append(how.args, "vm", "backup", "--pause", "web", filepath.Join(dir, "web.backup"))...)
		how.end(cmd)
		cmd.Wait()
		if code := cmd.ProcessState.ExitCode(); code != how.code {
			t.Errorf("%s: exit %d, want %d", how.name, code, how.code)
		}
		c.Await("web", bootTimeout, how.name+": continues", func(v *logv1.VM, _ string) bool {
			return !v.GetPaused() && v.GetStatus().GetPhase() == logv1.Phase_PHASE_RUNNING
		})
		tick := c.lastTick("web")
		c.Await("web", bootTimeout, how.name+": ticks", func(*logv1.VM, string) bool { return c.lastTick("web") > tick })
		if left, _ := os.ReadDir(dir); len(left) > 0 {
			t.Errorf("%s: it has left %v", how.name, left)
		}
	}
}

// stopInBackup runs a backup, and stops its process (SIGSTOP) while its VM is paused.
func (c *Cluster) stopInBackup(args ...string) (cmd *exec.Cmd) {
	c.t.Helper()
	c.Eventually(2*time.Minute, "a backup is under way", func() error {
		cmd = c.Command(testContext(c.t), args...)
		cmd.Stderr = os.Stderr
		if err := cmd.Start(); err != nil {
			return err
		}
		for {
			if vm, _ := c.VM("web"); vm.GetStatus().GetPhase() == logv1.Phase_PHASE_PAUSED {
				break
			}
		}
		cmd.Process.Signal(syscall.SIGSTOP)
		time.Sleep(100 * time.Millisecond)
		if vm, _ := c.VM("web"); !vm.GetPaused() {
			cmd.Process.Kill()
			cmd.Wait()
			return fmt.Errorf("it was done already")
		}
		return nil
	})
	return cmd
}
