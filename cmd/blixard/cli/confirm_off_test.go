package cli

import (
	"math"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// afterConfirmation plays the leader: it calls decide once the state records that a host is off.
func (c *copyCluster) afterConfirmation(id uint64, decide func(id uint64)) {
	isConfirmed := func() bool {
		c.Lock()
		defer c.Unlock()
		return c.State.Node(id).GetHost().GetOff()
	}

	go func() {
		for ; c.t.Context().Err() == nil; time.Sleep(5 * time.Millisecond) {
			if isConfirmed() {
				decide(id)
				return
			}
		}
	}()
}

// markHostReachable records that a silent host responds again.
func (c *copyCluster) markHostReachable(id uint64) {
	c.Lock()
	defer c.Unlock()
	op := &logv1.SuspectOp{NodeId: id, Epoch: c.State.Node(id).Host.Epoch, Suspect: false}
	c.Apply(&logv1.Command{Op: &logv1.Command_Suspect{Suspect: op}})
}

// resumeBoot gives the boot of a fenced host its next epoch, as a heartbeat of that boot does.
func (c *copyCluster) resumeBoot(id uint64) {
	c.Lock()
	defer c.Unlock()
	host := c.State.Node(id).Host
	op := &logv1.HostBootOp{NodeId: id, BootId: host.BootId, Epoch: host.Epoch, Facts: host.Facts}
	c.Apply(&logv1.Command{Op: &logv1.Command_HostBoot{HostBoot: op}})
}

// refuseNewBoot records that a machine without an identity asks for the leases of a fenced host.
func (c *copyCluster) refuseNewBoot(id uint64) {
	c.Lock()
	defer c.Unlock()
	host := c.State.Node(id).Host
	op := &logv1.HostBootOp{NodeId: id, BootId: "another", Epoch: host.Epoch, Facts: host.Facts}
	c.Apply(&logv1.Command{Op: &logv1.Command_HostBoot{HostBoot: op}})
}

// endShortWindow fences a host, but leaves its VMs with the long lease in place.
func (c *copyCluster) endShortWindow(id uint64) {
	c.Lock()
	defer c.Unlock()
	op := &logv1.FenceOp{NodeId: id, Epoch: c.State.Node(id).Host.Epoch, Term: c.State.Meta().AppliedTerm, WaitedNs: math.MaxInt64}
	c.Apply(&logv1.Command{Op: &logv1.Command_Fence{Fence: op}})
}

func TestConfirmOffReportsWhatTheLeaderDecides(t *testing.T) {
	// newSilentHost returns a cluster whose host n2 has a VM, and does not respond.
	newSilentHost := func(t *testing.T) (*copyCluster, uint64) {
		const hosts = 2
		const servers = 1
		c := newMixedCopyCluster(t, hosts, servers)
		c.want("node cordon n1")
		c.want(c.createVM("--copies 1"))
		c.silence(1)
		return c, c.nodes[1].ID
	}

	t.Run("the host is fenced", func(t *testing.T) {
		c, id := newSilentHost(t)
		c.afterConfirmation(id, c.FenceOffHost)
		c.want("node confirm-off -y n2", "^n2 +Lost,MachineOff ")
	})
	t.Run("the host responds", func(t *testing.T) {
		c, id := newSilentHost(t)
		c.afterConfirmation(id, c.markHostReachable)
		printed := c.run(failure.ExitConflict, &trigger{}, "node confirm-off -y n2")
		c.match(printed, "n2 is off was cancelled", "if it is off: blixard node confirm-off n2$")
	})
	t.Run("a fenced host responds", func(t *testing.T) {
		c, id := newSilentHost(t)
		c.endShortWindow(id)
		c.afterConfirmation(id, c.resumeBoot)
		c.match(c.run(failure.ExitConflict, &trigger{}, "node confirm-off -y n2"), "n2 is off was cancelled")
	})
	t.Run("a host is confirmed after its removal", func(t *testing.T) {
		c, id := newSilentHost(t)
		c.want("node remove --lost -y n2")
		c.afterConfirmation(id, c.FenceOffHost)
		c.want("node confirm-off -y n2-lost", "^Node n2-lost is removed", "!Lost,Removed")
	})
	t.Run("another boot responds before the removal", func(t *testing.T) {
		c, id := newSilentHost(t)
		c.endShortWindow(id)
		c.refuseNewBoot(id)
		c.match(c.run(failure.ExitConflict, &trigger{}, "node remove --lost --off -y n2"), "a machine responds as n2")
		c.want("node list", "^n2 ")
	})
	t.Run("a removed host is fenced", func(t *testing.T) {
		c, id := newSilentHost(t)
		c.afterConfirmation(id, c.FenceOffHost)
		c.want("node remove --lost --off -y n2", "^Node n2 is removed")
		c.want("node list", "!n2")
	})
	t.Run("a removed host responds", func(t *testing.T) {
		c, id := newSilentHost(t)
		c.afterConfirmation(id, c.markHostReachable)
		printed := c.run(failure.ExitConflict, &trigger{}, "node remove --lost --off -y n2")
		c.match(printed, "^Node n2 is removed", "n2-lost is off was cancelled", "if it is off: blixard node confirm-off n2-lost$")
	})
	t.Run("without waiting", func(t *testing.T) {
		c, _ := newSilentHost(t)
		c.want("node confirm-off -y n2 --no-wait", "^n2 +Unreachable")
	})
}
