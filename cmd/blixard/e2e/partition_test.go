package e2e

import (
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

func TestNetworkCutBlocksConnections(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2, withNamespaces(t))
	n := c.network
	if !n.canConnect(1, 2) || !n.canConnect(2, 1) {
		t.Fatal("the nodes cannot reach each other")
	}
	n.Cut(1, 2)
	if n.canConnect(1, 2) {
		t.Error("a cut node reaches the other")
	}
	n.Heal(1, 2)
	if !n.canConnect(1, 2) {
		t.Error("a healed node does not reach the other")
	}
}

// A host is cut off in one or both directions. The VM is suspended by its deadline and moves, and the
// majority keeps working. After the network heals, the host has a new epoch, and has killed the
// old instance without letting it run.
func TestCutOffHostLosesItsVM(t *testing.T) {
	skipUnlessSuspends(t)
	t.Parallel()
	for _, test := range []struct {
		name    string
		in, out bool
		leads   bool
	}{
		{"both ways", true, true, false},
		{"it hears but is not heard", false, true, false},
		{"it is heard but does not hear", true, false, false},
		{"the leader", true, true, true},
		{"the leader hears but is not heard", false, true, true},
		{"the leader is heard but does not hear", true, false, true},
	} {
		t.Run(test.name, func(t *testing.T) {
			if test.in != test.out {
				testtier.SkipUnlessSlow(t)
			}
			t.Parallel()
			c := startCluster(t, 3, shortLease, withNamespaces(t))
			host := c.Leader()
			if !test.leads {
				host = c.Node(c.otherIndex(host))
			}
			rest := c.withoutNode(host)
			vm := c.createOnNode(c.indexOf(host), "web")
			old := c.instancesOn(host, "web")[0]
			epoch := c.epochOf(host)

			heal := c.Isolate(c.indexOf(host), test.in, test.out)
			cut := sinceBoot()
			begin := time.Now()
			rest.Must(createTicker("meanwhile", "--no-wait")...)
			t.Logf("first write of the majority %s after the cut", time.Since(begin))
			end := c.awaitSuspension(old, cut)
			t.Logf("its last sign of life came %s after the cut", end-cut)
			rest.Await("web", 60*time.Second, "runs elsewhere", runsElsewhereThan(host))
			c.awaitBeat(vm.GetUid(), 2)
			t.Logf("it lives elsewhere %s after the cut", c.instancesOf(vm.GetUid())[1].first-cut)

			heal()
			begin = time.Now()
			c.AwaitReady()
			t.Logf("all is well %s after healing", time.Since(begin))
			if now := c.epochOf(host); now <= epoch {
				t.Errorf("its epoch was %d and is %d", epoch, now)
			}
			c.checkEndedAt(old, end)
			if len(c.instancesOf(vm.GetUid())) != 2 {
				t.Errorf("it lived %v", c.instancesOf(vm.GetUid()))
			}
		})
	}
}

func (c *Cluster) epochOf(n *Node) (epoch uint64) {
	c.t.Helper()
	c.Eventually(20*time.Second, "the epoch of "+n.Name, func() error {
		state, err := stateOf(testContext(c.t), c.Client())
		if err == nil {
			epoch = state.NodeByName(n.Name).GetHost().GetEpoch()
		}
		return err
	})
	return epoch
}

// A VM is deleted while its host is cut off. The name can be reused only after the old VM has
// certainly ended.
func TestNameReuseWaitsForCutOffHost(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, shortLease, withNamespaces(t))
	host := c.Node(c.otherIndex(c.Leader()))
	rest := c.withoutNode(host)
	old := c.createOnNode(c.indexOf(host), "web")
	cut := sinceBoot()
	heal := c.Isolate(c.indexOf(host), true, true)
	rest.Must("vm", "delete", "-y", "--no-wait", "web")
	r := rest.Fails(failure.ExitConflict, []string{"web is still being deleted", "next:"}, c.createWitness("web")...)
	t.Logf("at once: %s", r.err)
	var created time.Duration
	later := false
	for refused := 1; ; refused++ {
		r := rest.Run(c.createWitness("web", "--no-wait")...)
		if r.code == 0 {
			created = sinceBoot()
			t.Logf("made again %s after the cut, refused %d times", created-cut, refused)
			break
		}
		if !later && sinceBoot()-cut > shortLeaseTime {
			later = true
			t.Logf("later: %s", r.err)
			for _, w := range []string{host.Name, "does not respond", "lease has certainly expired"} {
				if !strings.Contains(r.err, w) {
					t.Errorf("%q is not in what it says:\n%s", w, r.err)
				}
			}
		}
		if r.code != failure.ExitConflict || sinceBoot()-cut > time.Minute {
			t.Fatalf("create: %v", r)
		}
		time.Sleep(100 * time.Millisecond)
	}
	if created-cut < shortWindow-shortLeaseTime/5-200*time.Millisecond {
		t.Error("that is before the host's window has surely passed")
	}
	rest.Await("web", 20*time.Second, "runs", isRunning)
	vm, _ := rest.VM("web")
	if vm.GetUid() == old.GetUid() {
		t.Error("it has the uid of the old one")
	}
	c.awaitBeat(vm.GetUid(), 1)
	was := c.instancesOf(old.GetUid())
	is := c.instancesOf(vm.GetUid())
	if len(was) != 1 || was[0].last >= is[0].first {
		t.Errorf("the old one lived %v, the new one %v", was, is)
	}
	heal()
	c.AwaitReady()
	c.Eventually(20*time.Second, "the host that came back has cleaned up", func() error { return checkNoVMFiles(host) })
	c.Await("web", time.Minute, "runs", isRunning)
}

// Two of three daemons, including the leader, are down for two minutes. A VM with on_host_loss wait keeps
// running. Those with replace stop by their deadline: one is suspended and continues, and the other is killed.
func TestLongLeaseSurvivesQuorumLoss(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	skipUnlessSuspends(t)
	t.Parallel()
	c := startCluster(t, 3, shortLease)
	host := c.Node(c.otherIndex(c.Leader()))
	waits := c.createOnNode(c.indexOf(host), "waits", "--on-host-loss", "wait")
	sleeps := c.createOnNode(c.indexOf(host), "sleeps")
	ends := c.createOnNode(c.indexOf(host), "ends", killedAtShortLease...)
	pid := host.PIDOf(waits)
	suspended := c.instancesOn(host, "sleeps")[0]
	killed := c.instancesOn(host, "ends")[0]

	rest := c.withoutNode(host)
	for _, n := range rest.nodes {
		n.Kill()
	}
	lost := sinceBoot()
	suspendedAt := c.awaitSuspension(suspended, lost)
	c.checkEndedAt(killed, c.awaitEnd(ends.GetUid(), shortLeaseTime+killSlack))
	r := c.Run("--timeout", "5s", "vm", "stop", "waits")
	if r.code != failure.ExitNoQuorum && r.code != failure.ExitTimeout {
		t.Errorf("stop without a quorum: %v", r)
	}

	c.checkUndisturbed(host, waits, pid, 2*time.Minute-(sinceBoot()-lost))
	if all := c.instancesOf(sleeps.GetUid()); len(all) != 1 || all[0].last != suspendedAt {
		t.Errorf("without a quorum, sleeps lived %v", all)
	}
	if all := c.instancesOf(ends.GetUid()); len(all) != 1 {
		t.Errorf("without a quorum, ends lived %v", all)
	}

	for _, n := range rest.nodes {
		n.Start()
	}
	back := time.Now()
	c.AwaitReady()
	c.checkContinues(suspended)
	c.awaitBeat(ends.GetUid(), 2)
	c.Await("ends", 60*time.Second, "runs again", isRunning)
	c.Await("waits", 60*time.Second, "runs", isRunning)
	t.Logf("all is well %s after the quorum's return", time.Since(back))

	c.checkUndisturbed(host, waits, pid, 2*shortLeaseTime)
	if len(c.instancesOf(waits.GetUid())) != 1 {
		t.Errorf("what waits lived %v", c.instancesOf(waits.GetUid()))
	}
	if v, _ := c.VM("waits"); v.GetStatus().GetAttempt() != 1 || v.GetStatus().GetPhase() != logv1.Phase_PHASE_RUNNING {
		t.Errorf("it is %v", v.GetStatus())
	}
	c.Must("vm", "stop", "waits") // commands work again
}
