package e2e

import (
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

func TestLossDoesWhatItsRehearsalShows(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	skipUnlessSuspends(t)
	t.Parallel()
	c := startCluster(t, 3, restartLease)
	c.Must("node", "cordon", "n1", "n2")
	for _, name := range []string{"a", "b", "c"} {
		c.Must(createTicker(name)...)
	}
	c.Must(createTicker("keep", "--on-host-loss", "wait")...)
	c.Must("node", "uncordon", "n1", "n2")
	t.Log(c.Must("cluster", "rehearse", "--lose", "n3"), c.Must("cluster", "rehearse", "--lose", "any"))
	c.AwaitOutput("all VMs run again except those with on_host_loss wait", "cluster", "status")
	r, err := c.Client().API.Node.RehearseLoss(testContext(t), &blixardv1.RehearseLossRequest{Names: []string{"n3"}})
	if err != nil || len(r.Losses[0].Vms) != 4 {
		t.Fatal(r, err)
	}

	c.Node(3).Lose()
	left := c.withoutNode(c.Node(3))
	for _, vm := range r.Losses[0].Vms {
		left.Await(vm.Vm, time.Minute, vm.String(), func(v *logv1.VM, node string) bool {
			if vm.Outcome == blixardv1.LossOutcome_LOSS_OUTCOME_WAITS {
				return node == "n3" && v.Status.GetPhase() == logv1.Phase_PHASE_UNREACHABLE
			}
			return node == vm.Target && v.Status.GetPhase() == logv1.Phase_PHASE_RUNNING
		})
	}
	left.AwaitOutput("n3 does not respond, so the next loss of a server stops the cluster", "cluster", "status")
	left.AwaitOutput("the loss of n1 or n2 would end the quorum", "cluster", "status")
	t.Log(left.Must("cluster", "status"), left.Fails(failure.ExitPartial, []string{"not survive 2 of 2 losses"}, "cluster", "rehearse", "--lose", "any"))
	if c.Node(1).scrapeMetrics()["blixard_critical_nodes"] == nil {
		t.Error("the metrics lack blixard_critical_nodes")
	}

	// An outage of the quorum suspends the VMs that have moved. They continue afterwards, and the events show that.
	var moved []instance
	for _, name := range []string{"a", "b", "c"} {
		moved = append(moved, left.instancesOn(left.HostOf(name), name)...)
	}
	c.Node(2).Signal(syscall.SIGSTOP)
	left.withoutNode(c.Node(2)).AwaitNoQuorum("no quorum")
	for _, i := range moved {
		i.awaitSuspended(true)
	}
	c.Node(2).Signal(syscall.SIGCONT)
	for _, i := range moved {
		i.awaitSuspended(false)
		left.AwaitOutput("has continued after a suspension", "events", "--vm", i.name)
	}
}
