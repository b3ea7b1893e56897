package e2e

import (
	"fmt"
	"os"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// A node with ten VMs is lost. All ten run elsewhere, and none moves back when it returns. Then
// drains move them all to one node, and away again.
//
// With BLIXARD_TEN=guests, the test uses real microVMs and the default lease. It
// logs the duration of each step.
func TestTenVMs(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	real := os.Getenv("BLIXARD_TEN") == "guests"
	timeout := 60 * time.Second
	c := startCluster(t, 3, func(o *options) {
		if real {
			o.settings = nil
		}
	})
	vm := func(name string) []string { return c.createWitness(name) } // checked for two instances at the end
	if real {
		guest := pushGuest(c)
		timeout = 5 * time.Minute
		vm = func(name string) []string { return guest(name, "--hypervisor", "qemu") }
	}
	lost := c.Node(c.otherIndex(c.Leader()))
	others := []string{}
	for _, n := range c.nodes {
		if n != lost {
			others = append(others, n.Name)
		}
	}
	node := func(verb string, names ...string) {
		c.Must(append([]string{"--timeout", timeout.String(), "node", verb}, names...)...)
	}
	var names []string
	node("cordon", others...)
	for i := range 10 {
		names = append(names, fmt.Sprintf("vm%d", i))
		c.Must(vm(names[i])...)
	}
	node("uncordon", others...)
	begin := time.Now()
	step := func(what string, right func(node string) bool) {
		t.Helper()
		c.Eventually(timeout, what, func() error {
			for _, name := range names {
				v, on := c.VM(name)
				if s := v.GetStatus(); !right(on) || s.GetPhase() != logv1.Phase_PHASE_RUNNING || (real && s.GetFailures() > 0) {
					return fmt.Errorf("%s is %s on %q: %s", name, recordPhase(v), on, s.GetMessage())
				}
			}
			return nil
		})
		t.Logf("%s: %s", what, time.Since(begin).Round(100*time.Millisecond))
		begin = time.Now()
	}
	lost.Lose()
	step("ten run off the lost node", func(on string) bool { return on != lost.Name })
	lost.Start().Await()
	c.AwaitReady()
	time.Sleep(2 * time.Second)
	step("none goes to it when it is back", func(on string) bool { return on != lost.Name })
	for _, name := range others {
		node("drain", "--yes", name)
	}
	step("drains took all ten to one node", func(on string) bool { return on == lost.Name })
	node("uncordon", others...)
	node("drain", "--yes", lost.Name)
	step("a drain took all ten away", func(on string) bool { return on != lost.Name })
	running := map[string]string{}
	for _, n := range c.nodes {
		// any order: each is looked up
		for uid := range n.RunningVMs() {
			if was := running[uid]; was != "" {
				t.Errorf("TWO COPIES: VM %s runs on %s and on %s", uid, was, n.Name)
			}
			running[uid] = n.Name
		}
	}
	if len(running) != len(names) {
		t.Errorf("of ten VMs, these run: %v", running)
	}
}
