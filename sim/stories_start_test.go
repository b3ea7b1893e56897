package sim

import (
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
)

// A VM that cannot be started on a host is tried on each other one, and stays on the last.
func TestVMIsTriedWhereItHasNotFailed(t *testing.T) {
	s := newStory(t, Config{Servers: 3})
	for _, m := range s.Machines {
		s.ArmFailpoint(m, "ForkFails")
		s.ArmFailpoint(m, "ForkFails")
	}
	s.MustDo(client.Create, "web", ReplaceVM())
	_, at := s.AwaitRunning("web")
	vm := s.View().VM("web")
	if len(vm.StartFailures) != 2 {
		t.Fatalf("it failed on %v, and runs on %s", vm.StartFailures, at.Name)
	}
	for _, f := range vm.StartFailures {
		if f.Node == at.Name {
			t.Errorf("it runs on %s, where it failed: %v", at.Name, vm.StartFailures)
		}
	}
	s.CheckEnd()
}

// The request to try a VM elsewhere reaches its host too late: the VM has started, and stays.
func TestVMThatHasStartedIsNotRemoved(t *testing.T) {
	s := newStory(t, withCautiousLease(Config{Servers: 3}))
	host := s.Another(s.Leader())
	vm := ReplaceVM()
	for _, m := range s.Machines {
		if m != host {
			s.MustDo(client.Cordon, m.Name, nil)
		}
	}
	s.ArmFailpoint(host, "ForkFails")
	s.ArmFailpoint(host, "ForkFails")
	s.Submit(client.Create, "web", vm)
	s.Until("it is placed", 10*time.Second, func() bool { return s.View() != nil && s.View().VM("web").GetPlacement() != nil })
	s.AwaitDisks("web")
	for _, m := range s.Machines {
		if m != host {
			s.MustDo(client.Uncordon, m.Name, nil)
			s.Inject(fault.OneWay{From: m.Number(), To: host.Number(), For: 8 * time.Second})
		}
	}
	s.Until("it is to leave", 10*time.Second, func() bool { return s.View() != nil && s.View().VM("web").Placement.GetLeaving() })
	s.Until("it runs", 8*time.Second, func() bool { n, _ := s.Live(s.View().VM("web").Uid); return n == 1 })
	memory := s.Memory("web")
	s.RunFor(30 * time.Second)
	if _, at := s.Running("web"); at != host || s.Memory("web") != memory || s.View().VM("web").Placement.Leaving {
		t.Errorf("it was taken from its host: %v", s.View().VM("web"))
	}
}

// Seed 4001888: a daemon restarts during a start from a template, before the shim has forked the hypervisor.
func TestTemplateStartIsRepeatedAfterCrashBeforeFork(t *testing.T) {
	s := newStory(t, Config{Servers: 1})
	s.UploadImage()
	s.MustDo(client.Create, "first", TemplateVM())
	_, host := s.AwaitRunning("first")
	s.Until("the template is saved", time.Minute, func() bool { return s.HasTemplate(host) })

	s.ArmFailpointFor(host, "ShimSlow", 10*time.Second)
	uid := s.MustDo(client.Create, "second", TemplateVM()).VM.Uid
	s.Until("its shim is spawned", time.Minute, func() bool {
		dir, exists := host.Dirs.Get(uid)
		return exists && dir.Shim != nil
	})
	s.Inject(fault.Crash{Node: host.Number(), After: time.Second})

	s.Wait(time.Minute)
	if running, _ := s.Running("second"); running == "" {
		t.Errorf("the VM does not run: %v", s.View().VM("second").Status)
	}
}

// The limit for a boot includes the time that a slow shim takes to fork the hypervisor.
func TestHangingBootAfterSlowShimIsRepeated(t *testing.T) {
	s := newStory(t, Config{Servers: 1})
	host := s.Machines[0]
	s.ArmFailpointFor(host, "ShimSlow", 10*time.Second)
	s.ArmFailpoint(host, "BootHangs")
	s.MustDo(client.Create, "web", ReplaceVM())

	s.Until("it starts again", 3*time.Minute, func() bool { return s.Newest.VMs["web"].Status.GetAttempt() > 1 })
	s.AwaitRunning("web")
}

// A host whose disk is nearly full is the emptiest, and gets no VM until the disk has free space again.
func TestFullHostAttractsNoVMs(t *testing.T) {
	s := newStory(t, Config{Servers: 3})
	full := s.Machines[1]
	s.Inject(fault.HostFull{Node: full.Number(), For: time.Minute})
	s.Until("it reports that", 10*time.Second, func() bool {
		return s.View() != nil && strings.Contains(text.Sentence(s.View().Unready(s.View().Node(full.ID))), "nearly full")
	})
	for _, name := range []string{"a", "b", "c"} {
		s.MustDo(client.Create, name, ReplaceVM())
		if _, at := s.AwaitRunning(name); at == full {
			t.Errorf("%s runs on the full host", name)
		}
	}
	s.RunFor(time.Minute)
	s.MustDo(client.Create, "d", ReplaceVM())
	if _, at := s.AwaitRunning("d"); at != full {
		t.Errorf("d runs on %s, and the emptiest host has free space again", at.Name)
	}
}
