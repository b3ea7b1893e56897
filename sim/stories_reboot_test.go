package sim

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// rebootStory cuts the power of a host with a WaitVM, and waits until the short lease window has
// passed. Every third simulated machine has no hardware ids.
func rebootStory(t *testing.T, index int) (s *story, host *Machine) {
	s = newStory(t, Config{Servers: 3, Hosts: 1})
	host = s.machines[index-1]
	vm := WaitVM()
	vm.Require = map[string]string{"name": host.Name}
	s.Order(Create, "db", vm)
	s.AwaitRunning("db")
	s.Strike(PowerLoss{host.N(), 10 * time.Second})
	s.Until("its fence", 2*time.Minute, func() bool {
		return s.View() != nil && s.View().Node(host.id).GetHost().GetEpochState() != logv1.EpochState_EPOCH_STATE_ACTIVE
	})
	s.RunFor(10 * time.Second)
	return s, host
}

// A machine that is recognised by its hardware runs its VM again when the short window has passed.
func TestRecognisedHostRunsItsVMsAfterAReboot(t *testing.T) {
	for _, index := range []int{1, 2} {
		t.Run(fmt.Sprint(index), func(t *testing.T) {
			s, host := rebootStory(t, index)
			if h := s.View().Node(host.id).Host; h.Epoch != 2 {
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
	n := v.Node(host.id)
	if n.Host.Epoch != 1 || n.Host.RefusedBoot != host.bootID {
		t.Fatalf("epoch %d, refused boot %q", n.Host.Epoch, n.Host.RefusedBoot)
	}
	explained, _ := v.Explain("db")
	for where, said := range map[string]string{
		"vm explain": explained.Summary, "vm get": v.Shown(v.VM("db")).Status.Message, "node get": v.Unready(n), "cluster status": host.daemon.node.Status().Refusal,
	} {
		if said = text.Sentence(said); !strings.Contains(said, "confirm-off "+host.Name) || strings.Contains(said, "not responded") || strings.Contains(said, "lost") {
			t.Errorf("%s: %s", where, said)
		}
	}
	s.Do(&Operation{Verb: ConfirmOff, Name: host.Name, epoch: 1})
	s.checkNoFailure()
	if _, at := s.AwaitRunning("db"); at != host {
		t.Errorf("it runs on %s", at.Name)
	}
	s.Rest()
}

// A host that has rebooted gets no VM before its next epoch, though its last one is not fenced yet:
// the VM would have to wait for a boot that is over.
func TestRebootedHostGetsNoVMBeforeItsNextEpoch(t *testing.T) {
	s := newStory(t, Config{Servers: 3, Hosts: 1})
	host := s.machines[2]
	s.Strike(PowerLoss{host.N(), 4 * time.Second})
	s.Until("the new boot asks", 20*time.Second, func() bool { return host.daemon != nil && host.daemon.node.Status().Refusal != "" })
	s.RunFor(time.Second)
	vm := WaitVM()
	vm.Require = map[string]string{"name": host.Name}
	s.Order(Create, "db", vm)
	if p := s.View().VM("db").Placement; p != nil {
		t.Fatalf("it is placed in epoch %d", p.Epoch)
	}
	begin := s.now
	s.AwaitRunning("db")
	if took := time.Duration(s.now - begin); took > 40*time.Second {
		t.Errorf("it runs after %v", took)
	}
}

// A shim that has not started its VM yet will do so without a daemon and without a cluster. So an
// operator who confirms before a restore that no VM is alive must count it.
func TestShimWithoutGuestCountsAsLiveVM(t *testing.T) {
	s := newStory(t, Config{Servers: 3, Hosts: 1})
	host := s.machines[1]
	s.InjectMishapFor(host, "ShimSlow", 20*time.Second)
	vm := WaitVM()
	vm.Require = map[string]string{"name": host.Name}
	s.Order(Create, "db", vm)
	s.Until("its shim is started", 10*time.Second, func() bool {
		started := false
		host.dirs.Scan(func(_ string, d *vmDir) bool {
			started = d.shim != nil
			return !started
		})
		return started
	})
	if n, _ := s.Live(s.View().VM("db").Uid); n != 0 {
		t.Fatal("the shim is not slow")
	}
	for _, m := range s.machines {
		m.stopDaemon(true)
	}
	if n := s.countLiveVMs(); n != 1 {
		t.Errorf("%d VMs are alive, or will be", n)
	}
}
