package sim

import (
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/core/text"
)

// A VM that cannot be started on a host is tried on each other one, and stays on the last.
func TestVMIsTriedWhereItHasNotFailed(t *testing.T) {
	s := newStory(t, Config{Servers: 3})
	for _, m := range s.machines {
		s.InjectMishap(m, "ForkFails")
		s.InjectMishap(m, "ForkFails")
	}
	s.mustDo(Create, "web", ReplaceVM())
	_, at := s.awaitRunning("web")
	vm := s.leaderView().VM("web")
	if len(vm.StartFailures) != 2 {
		t.Fatalf("it failed on %v, and runs on %s", vm.StartFailures, at.Name)
	}
	for _, f := range vm.StartFailures {
		if f.Node == at.Name {
			t.Errorf("it runs on %s, where it failed: %v", at.Name, vm.StartFailures)
		}
	}
	s.Rest()
}

// The order to try a VM elsewhere reaches its host too late: the VM has started, and stays.
func TestVMThatHasStartedIsNotRemoved(t *testing.T) {
	s := newStory(t, Config{Servers: 3})
	host := s.Another(s.Leader())
	vm := ReplaceVM()
	for _, m := range s.machines {
		if m != host {
			s.mustDo(Cordon, m.Name, nil)
		}
	}
	s.InjectMishap(host, "ForkFails")
	s.InjectMishap(host, "ForkFails")
	s.Ask(Create, "web", vm)
	s.waitUntil("it is placed", 10*time.Second, func() bool { return s.leaderView() != nil && s.leaderView().VM("web").GetPlacement() != nil })
	s.waitUntil("its host has heard of it", 10*time.Second, func() bool { return host.dirs.Len() == 1 })
	for _, m := range s.machines {
		if m != host {
			s.mustDo(Uncordon, m.Name, nil)
			s.Strike(OneWay{m.N(), host.N(), 8 * time.Second})
		}
	}
	s.waitUntil("it is to leave", 10*time.Second, func() bool { return s.leaderView() != nil && s.leaderView().VM("web").Placement.GetLeaving() })
	s.waitUntil("it runs", 8*time.Second, func() bool { n, _ := s.Live(s.leaderView().VM("web").Uid); return n == 1 })
	memory := s.Memory("web")
	s.RunFor(30 * time.Second)
	if _, at := s.Running("web"); at != host || s.Memory("web") != memory || s.leaderView().VM("web").Placement.Leaving {
		t.Errorf("it was taken from its host: %v", s.leaderView().VM("web"))
	}
}

// A host whose disk is nearly full is the emptiest, and gets no VM until the disk has free space again.
func TestFullHostAttractsNoVMs(t *testing.T) {
	s := newStory(t, Config{Servers: 3})
	full := s.machines[1]
	s.Strike(HostFull{full.N(), time.Minute})
	s.waitUntil("it reports that", 10*time.Second, func() bool {
		return s.leaderView() != nil && strings.Contains(text.Sentence(s.leaderView().Unready(s.leaderView().Node(full.id))), "nearly full")
	})
	for _, name := range []string{"a", "b", "c"} {
		s.mustDo(Create, name, ReplaceVM())
		if _, at := s.awaitRunning(name); at == full {
			t.Errorf("%s runs on the full host", name)
		}
	}
	s.RunFor(time.Minute)
	s.mustDo(Create, "d", ReplaceVM())
	if _, at := s.awaitRunning("d"); at != full {
		t.Errorf("d runs on %s, and the emptiest host has free space again", at.Name)
	}
}
