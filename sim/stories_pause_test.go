package sim

import (
	"slices"
	"strings"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

// awaitPaused waits until a VM is paused and reported as paused.
func (s *story) awaitPaused(name string) (uid string, host *world.Machine) {
	s.t.Helper()
	s.Until(name+" is paused", 2*time.Minute, func() bool {
		v := s.View()
		if v == nil {
			return false
		}
		vm := v.VM(name)
		host = s.ByID(vm.GetPlacement().GetNodeId())
		if host == nil || vm.GetStatus().GetPhase() != logv1.Phase_PHASE_PAUSED {
			return false
		}
		uid = vm.Uid
		d, ok := host.Dirs.Get(uid)
		return ok && d.Guest != nil && d.Guest.Paused
	})
	return uid, host
}

// The same guest resumes, even if the daemon crashed during the pause.
func TestPauseSurvivesDaemonCrash(t *testing.T) {
	s := newStory(t, Config{})
	s.MustDo(client.Create, "a", ReplaceVM())
	uid, host := s.AwaitRunning("a")
	guest := func() *world.Guest { d, _ := host.Dirs.Get(uid); return d.Guest }
	before := guest()
	s.MustDo(client.PauseVM, "a", nil)
	s.awaitPaused("a")
	s.Inject(fault.Crash{Node: world.Number(host.Index), After: time.Second})
	s.Wait(time.Minute)
	if guest() != before || !before.Paused {
		t.Error("the guest was disturbed, or went on by itself")
	}
	s.MustDo(client.ResumeVM, "a", nil)
	if again, _ := s.AwaitRunning("a"); again != uid || guest() != before || before.Paused {
		t.Error("another guest went on")
	}
	s.Heal()
	s.CheckEnd()
}

// Seed 4008181: the host took the pause of a snapshot for the one that the user had asked for.
// The story has several VMs, because the model reports the results of odd and even actions differently.
func TestPauseDuringSnapshotOutlastsIt(t *testing.T) {
	s := newStory(t, Config{})
	s.UploadImage()
	for _, name := range []string{"a", "b", "c", "d"} {
		s.MustDo(client.Create, name, ImageVM())
		uid, host := s.AwaitRunning(name)
		dir, _ := host.Dirs.Get(uid)

		s.Submit(client.CreateSnapshot, name, nil)
		s.Until("the snapshot pauses the guest", time.Minute, func() bool { return dir.Guest.Paused })
		host.NotifyChange(dir)
		s.MustDo(client.PauseVM, name, nil)

		s.Wait(10 * time.Second)
		s.awaitPaused(name)
	}
	s.Heal()
	s.CheckEnd()
}

func TestFailedPauseIsRetried(t *testing.T) {
	s := newStory(t, Config{})
	s.MustDo(client.Create, "a", ReplaceVM())
	_, host := s.AwaitRunning("a")
	s.Inject(fault.Failpoint{Name: "PauseFails", At: host.Place()})
	s.MustDo(client.PauseVM, "a", nil)
	s.Until("it says so", 30*time.Second, func() bool {
		return s.View() != nil && s.View().VM("a").GetStatus().GetReason() == "PauseFailed"
	})
	s.awaitPaused("a")
	s.Heal()
	s.CheckEnd()
}

// A paused VM that is placed elsewhere is paused there too. A Stop ends the pause, so the guest can
// shut down at once.
func TestPauseSurvivesHostLoss(t *testing.T) {
	s := newStory(t, Config{})
	s.MustDo(client.Create, "a", ReplaceVM())
	s.AwaitRunning("a")
	s.MustDo(client.PauseVM, "a", nil)
	uid, host := s.awaitPaused("a")
	s.Inject(fault.PowerLoss{Node: world.Number(host.Index), For: 5 * time.Minute})
	s.Until("it is elsewhere", 2*time.Minute, func() bool {
		v := s.View()
		return v != nil && v.VM("a").GetPlacement() != nil && v.VM("a").Placement.NodeId != host.ID
	})
	if again, there := s.awaitPaused("a"); again != uid || there == host {
		t.Errorf("%s on %s", again, there.Name)
	}
	s.MustDo(client.Stop, "a", nil)
	s.Until("the VM is stopped", 30*time.Second, func() bool {
		n, _ := s.Live(uid)
		return n == 0 && s.View() != nil && s.View().VM("a").GetStatus().GetPhase() == logv1.Phase_PHASE_STOPPED
	})
	s.MustDo(client.Start, "a", nil)
	s.AwaitRunning("a")
	s.Heal()
	s.CheckEnd()
}

// A VM that a full disk has paused is shown as paused, with the reason, until it runs again. A
// user's pause outlasts the shortage.
func TestFullDiskPausesVM(t *testing.T) {
	s := newStory(t, Config{})
	s.MustDo(client.Create, "a", ReplaceVM())
	_, host := s.AwaitRunning("a")
	s.Inject(fault.GuestDiskFull{Node: world.Number(host.Index), For: time.Minute})
	s.awaitPaused("a")
	if st := s.View().VM("a").Status; vocab.ReasonOf(st) != vocab.DiskFull || st.Message == "" {
		t.Errorf("the status is %v", st)
	}
	if e, _ := s.View().Explain("a", 0); !strings.Contains(e.GetSummary(), "disk of its host is full") {
		t.Errorf("explain: %s", e.GetSummary())
	}
	s.AwaitRunning("a")
	var events []string
	changes, _ := s.View().Since(0, true)
	for _, e := range changes.Events {
		if e.Type == "VMPaused" || e.Type == "VMResumed" {
			events = append(events, e.Type)
		}
	}
	if !slices.Equal(events, []string{"VMPaused", "VMResumed"}) {
		t.Errorf("the events are %v", events)
	}
	s.Inject(fault.GuestDiskFull{Node: world.Number(host.Index), For: time.Minute})
	s.awaitPaused("a")
	s.MustDo(client.PauseVM, "a", nil)
	s.Wait(2 * time.Minute)
	if st := s.View().VM("a").Status; st.Phase != logv1.Phase_PHASE_PAUSED || st.Reason != "Paused" {
		t.Errorf("after its user has paused it, the status is %v", st)
	}
	s.MustDo(client.ResumeVM, "a", nil)
	s.AwaitRunning("a")
	s.Heal()
	s.CheckEnd()
}
