package e2e

import (
	"syscall"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/blixard/blixard/vmm/testtier"
)

// A stopped hypervisor plays a host that has almost no CPU time for its guest.
func TestRunWaitsForSlowBoot(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Add("idle", idleImage(v1.Config{}))
	c := upForImages(t, 1)
	c.commandLimit = 2 * bootTimeout
	c.env = append(c.env, "BLIXARD_TIMEOUT="+c.commandLimit.String())

	ended := make(chan result, 1)
	go func() { ended <- c.Run("run", "-d", "--name", "slow", "--template", "off", image, "sleep", "1000") }()
	c.Await("slow", bootTimeout, "boots", isRunning)

	const longerThanForBootedGuest = 100 * time.Second
	vm, _ := c.VM("slow")
	hypervisor := c.Node(1).PIDOf(vm)
	testtier.StopProcess(t, hypervisor)
	select {
	case r := <-ended:
		if r.code != 0 {
			t.Fatalf("run has given up: %v", r)
		}
		t.Skip("the guest has booted before it was stopped")
	case <-time.After(longerThanForBootedGuest):
	}

	orPanic(0, syscall.Kill(hypervisor, syscall.SIGCONT))
	if r := <-ended; r.code != 0 {
		t.Fatal(r)
	}
	c.expectOutput(`^slow\n$`, "exec", "slow", "cat", "/proc/sys/kernel/hostname")
}
