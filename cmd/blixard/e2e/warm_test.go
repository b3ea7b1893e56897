package e2e

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// A real microVM boots once, and then starts from its saved boot, which 'vm get' shows. The saved
// boot is deleted with the VM.
func TestWarmVMRestartsFromSavedBoot(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	guestFiles(t)
	t.Parallel()
	c := startCluster(t, 1)
	create := pushGuest(c)
	c.Fails(failure.ExitUsage, []string{"warm: ", "data"}, create("web", "--warm", "--disk", "name=data,size=8")...)
	if out := c.Must(create("web", "--warm", "--cmdline", "blixard.tick=100ms")...); strings.Contains(out, "Started") {
		t.Errorf("create says what only get is asked for:\n%s", out)
	}
	if out := c.Must("vm", "get", "web"); !strings.Contains(out, "Started cold: with a normal boot") {
		t.Errorf("get says:\n%s", out)
	}
	saved := func() []string {
		all, _ := filepath.Glob(filepath.Join(c.HostOf("web").DataDir, "host", "boots", "*", "*", "manifest.json"))
		return all
	}
	c.Eventually(90*time.Second, "its boot is saved", func() error {
		if len(saved()) != 1 {
			return fmt.Errorf("%v", saved())
		}
		return nil
	})
	c.Must("vm", "restart", "web")
	if out := c.Must("vm", "get", "web"); !strings.Contains(out, "Started warm: from its saved boot") {
		t.Errorf("get says:\n%s", out)
	}
	c.Await("web", 30*time.Second, "is told who it is", func(vm *logv1.VM, _ string) bool {
		return strings.Contains(c.Run("vm", "logs", "web").out, "restored name=web uid="+vm.GetUid()+" attempt=2")
	})
	if out := c.Must("vm", "exec", "web", "--", "cat", "/proc/sys/kernel/hostname"); strings.TrimSpace(out) != "web" {
		t.Errorf("its host name is %q", out)
	}
	if n := strings.Count(c.Must("vm", "logs", "web"), "up name="); n != 1 {
		t.Errorf("it booted %d times", n)
	}
	host := c.HostOf("web").DataDir
	c.Must("vm", "delete", "-y", "web")
	if left, _ := filepath.Glob(filepath.Join(host, "host", "boots", "*", "*")); len(left) != 0 {
		t.Errorf("left %v", left)
	}
}
