package e2e

import (
	"syscall"

	"strings"
	"sync"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

// Without a quorum, each command reports the cause and a valid next step.
func TestCommandsReportMissingQuorum(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 3, shortLease)
	c.Node(2).Kill()
	c.Node(3).Kill()
	var all sync.WaitGroup
	defer all.Wait()
	for _, command := range []string{
		"vm list", "vm get a", "vm explain a", "vm history a", "vm stop a", "logs a", "logs -f a",
		"events", "events -f", "vm list -w", "node list", "node get n1", "node cordon n1", "node drain n1",
		"snapshot list", "snapshot get a", "volume list", "network list", "image list",
		"cluster pins", "cluster save-state -", "cluster settings update --lease 20s",
	} {
		all.Go(func() {
			r := c.Run(append(strings.Fields(command), "--server", c.Node(1).Address, "--timeout", "10s")...)
			if r.code != failure.ExitNoQuorum || !strings.Contains(r.err, "next:") {
				t.Errorf("%s: %s", command, r)
			}
		})
	}
}

// A minority serves stale reads and the status, and fails changes.
func TestNoQuorumAllowsOnlyStaleReads(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.Must(createTicker("web")...)
	c.Node(2).Signal(syscall.SIGSTOP)
	c.Node(3).Signal(syscall.SIGSTOP)
	defer c.Node(2).Signal(syscall.SIGCONT)
	defer c.Node(3).Signal(syscall.SIGCONT)
	one := []string{"--server", c.Node(1).Address, "--timeout", "6s"}
	r := c.Run(append(one, createTicker("late")...)...)
	if r.code != failure.ExitNoQuorum && r.code != failure.ExitTimeout {
		t.Errorf("create without a quorum: %v", r)
	}
	c.AwaitNoQuorum("There is no quorum", one...)
	if r := c.Run(append(one, "vm", "get", "web", "--stale")...); r.code != 0 {
		t.Errorf("stale get without a quorum: %v", r)
	}
}
