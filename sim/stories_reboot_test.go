package sim

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

// rebootStory cuts the power of a host with a WaitVM, and waits until the short lease window has
// passed. Every third simulated machine has no hardware ids.
func rebootStory(t *testing.T, index int) (s *story, host *world.Machine) {
	s = newStory(t, Config{Servers: 3, Hosts: 1})
	host = s.Machines[index-1]
	vm := WaitVM()
	vm.Require = map[string]string{"name": host.Name}
	s.MustDo(client.Create, "db", vm)
	s.AwaitRunning("db")
	s.Inject(fault.PowerLoss{Node: host.Number(), For: 10 * time.Second})
	s.Until("its fence", 2*time.Minute, func() bool {
		return s.View() != nil && s.View().Node(host.ID).GetHost().GetEpochState() != logv1.EpochState_EPOCH_STATE_ACTIVE
	})
	s.RunFor(10 * time.Second)
	return s, host
}

// A machine that is recognised by its hardware runs its VM again when the short window has passed.
func TestRecognisedHostRunsItsVMsAfterAReboot(t *testing.T) {
	for _, index := range []int{1, 2} {
		t.Run(fmt.Sprint(index), func(t *testing.T) {
			s, host := rebootStory(t, index)
			if h := s.View().Node(host.ID).Host; h.Epoch != 2 {
				t.Errorf("epoch %d, refused %q", h.Epoch, h.RefusedBoot)
			}
		})
	}
}

// An unrecognised machine may be a clone. All messages recommend confirm-off, which gives it leases
// again.
func TestUnrecognisedHostNeedsConfirmation(t *testing.T) {
	s, host := rebootStory(t, 3)
	v := s.View()
	n := v.Node(host.ID)
	if n.Host.Epoch != 1 || n.Host.RefusedBoot != host.BootID {
		t.Fatalf("epoch %d, refused boot %q", n.Host.Epoch, n.Host.RefusedBoot)
	}
	explained, _ := v.Explain("db", 0)
	for where, said := range map[string]string{
		"vm explain": explained.Summary, "vm get": v.WithDerivedStatus(v.VM("db")).Status.Message,
		"node get": v.Unready(n), "cluster status": host.Daemon.Node.Status().Refusal,
	} {
		if said = text.Sentence(said); !strings.Contains(said, "confirm-off "+host.Name) ||
			strings.Contains(said, "not responded") || strings.Contains(said, "lost") {
			t.Errorf("%s: %s", where, said)
		}
	}
	s.Do(&client.Operation{Verb: client.ConfirmOff, Name: host.Name, Epoch: 1})
	s.checkNoFailure()
	if _, at := s.AwaitRunning("db"); at != host {
		t.Errorf("it runs on %s", at.Name)
	}
	s.CheckEnd()
}

// A host that has rebooted gets no VM before its next epoch, though its last one is not fenced yet:
// the VM would have to wait for a boot that is over.
func TestRebootedHostGetsNoVMBeforeItsNextEpoch(t *testing.T) {
	s := newStory(t, withCautiousLease(Config{Servers: 3, Hosts: 1}))
	host := s.Machines[2]
	s.Inject(fault.PowerLoss{Node: host.Number(), For: 4 * time.Second})
	s.Until("the new boot asks", 20*time.Second, func() bool { return host.Daemon != nil && host.Daemon.Node.Status().Refusal != "" })
	s.RunFor(time.Second)
	vm := WaitVM()
	vm.Require = map[string]string{"name": host.Name}
	s.MustDo(client.Create, "db", vm)
	if p := s.View().VM("db").Placement; p != nil {
		t.Fatalf("it is placed in epoch %d", p.Epoch)
	}
	begin := s.Now
	s.AwaitRunning("db")
	if took := time.Duration(s.Now - begin); took > 40*time.Second {
		t.Errorf("it runs after %v", took)
	}
}
