package sim

import (
	"slices"
	"strings"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
)

// awaitPaused waits until a VM is paused and reported as paused.
func (s *story) awaitPaused(name string) (uid string, host *Machine) {
	s.t.Helper()
	s.waitUntil(name+" is paused", 2*time.Minute, func() bool {
		v := s.leaderView()
		if v == nil {
			return false
		}
		vm := v.VM(name)
		host = s.byID(vm.GetPlacement().GetNodeId())
		if host == nil || vm.GetStatus().GetPhase() != logv1.Phase_PHASE_PAUSED {
			return false
		}
		uid = vm.Uid
		d, ok := host.dirs.Get(uid)
		return ok && d.guest != nil && d.guest.paused
	})
	return uid, host
}

// The same guest resumes, even if the daemon crashed during the pause.
func TestPauseSurvivesDaemonCrash(t *testing.T) {
	s := newStory(t, Config{})
	s.mustDo(Create, "a", replaceVM())
	uid, host := s.awaitRunning("a")
	guest := func() *guest { d, _ := host.dirs.Get(uid); return d.guest }
	before := guest()
	s.mustDo(PauseVM, "a", nil)
	s.awaitPaused("a")
	s.Strike(Crash{N(host.Index), time.Second})
	s.Pass(time.Minute)
	if guest() != before || !before.paused {
		t.Error("the guest was disturbed, or went on by itself")
	}
	s.mustDo(ResumeVM, "a", nil)
	if again, _ := s.awaitRunning("a"); again != uid || guest() != before || before.paused {
		t.Error("another guest went on")
	}
	s.Heal()
	s.Rest()
}

func TestFailedPauseIsRetried(t *testing.T) {
	s := newStory(t, Config{})
	s.mustDo(Create, "a", replaceVM())
	_, host := s.awaitRunning("a")
	s.Strike(Mishap{Name: "PauseFails", At: host.asPlace()})
	s.mustDo(PauseVM, "a", nil)
	s.waitUntil("it says so", 30*time.Second, func() bool {
		return s.leaderView() != nil && s.leaderView().VM("a").GetStatus().GetReason() == "PauseFailed"
	})
	s.awaitPaused("a")
	s.Heal()
	s.Rest()
}

// A paused VM that is placed elsewhere is paused there too. A Stop ends the pause, so the guest can
// shut down at once.
func TestPauseSurvivesHostLoss(t *testing.T) {
	s := newStory(t, Config{})
	s.mustDo(Create, "a", replaceVM())
	s.awaitRunning("a")
	s.mustDo(PauseVM, "a", nil)
	uid, host := s.awaitPaused("a")
	s.Strike(PowerLoss{N(host.Index), 5 * time.Minute})
	s.waitUntil("it is elsewhere", 2*time.Minute, func() bool {
		v := s.leaderView()
		return v != nil && v.VM("a").GetPlacement() != nil && v.VM("a").Placement.NodeId != host.id
	})
	if again, there := s.awaitPaused("a"); again != uid || there == host {
		t.Errorf("%s on %s", again, there.Name)
	}
	s.mustDo(Stop, "a", nil)
	s.waitUntil("it is stopped", 30*time.Second, func() bool {
		n, _ := s.Live(uid)
		return n == 0 && s.leaderView() != nil && s.leaderView().VM("a").GetStatus().GetPhase() == logv1.Phase_PHASE_STOPPED
	})
	s.mustDo(Start, "a", nil)
	s.awaitRunning("a")
	s.Heal()
	s.Rest()
}

// A VM that a full disk has paused is shown as paused, with the reason, until it runs again. A
// user's pause outlasts the shortage.
func TestFullDiskPausesVM(t *testing.T) {
	s := newStory(t, Config{})
	s.mustDo(Create, "a", replaceVM())
	_, host := s.awaitRunning("a")
	s.Strike(GuestDiskFull{Node: N(host.Index), For: time.Minute})
	s.awaitPaused("a")
	if st := s.leaderView().VM("a").Status; st.Reason != vmm.DiskFull || st.Message == "" {
		t.Errorf("the status is %v", st)
	}
	if e, _ := s.leaderView().Explain("a"); !strings.Contains(e.GetSummary(), "disk of its host is full") {
		t.Errorf("explain: %s", e.GetSummary())
	}
	s.awaitRunning("a")
	var events []string
	changes, _ := s.leaderView().Since(0, true)
	for _, e := range changes.Events {
		if e.Type == "VMPaused" || e.Type == "VMResumed" {
			events = append(events, e.Type)
		}
	}
	if !slices.Equal(events, []string{"VMPaused", "VMResumed"}) {
		t.Errorf("the events are %v", events)
	}
	s.Strike(GuestDiskFull{Node: N(host.Index), For: time.Minute})
	s.awaitPaused("a")
	s.mustDo(PauseVM, "a", nil)
	s.Pass(2 * time.Minute)
	if st := s.leaderView().VM("a").Status; st.Phase != logv1.Phase_PHASE_PAUSED || st.Reason != "Paused" {
		t.Errorf("after its user has paused it, the status is %v", st)
	}
	s.mustDo(ResumeVM, "a", nil)
	s.awaitRunning("a")
	s.Heal()
	s.Rest()
}
