package sim

import (
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// awaitMigration waits until a VM's migration has a state.
func (s *story) awaitMigration(name string, state logv1.MigrationState) {
	s.t.Helper()
	s.Until(state.String(), 3*time.Minute, func() bool {
		v := s.View()
		return v != nil && v.VM(name).GetMigration().GetState() == state
	})
}

const (
	sendingState = logv1.MigrationState_MIGRATION_STATE_SENDING
	doneState    = logv1.MigrationState_MIGRATION_STATE_DONE
	failedState  = logv1.MigrationState_MIGRATION_STATE_FAILED
)

// migrationStory returns a story in which the live migration of VM a has just begun.
func migrationStory(t *testing.T) (s *story, memory uint64, from *Machine) {
	s = newStory(t, Config{})
	s.Order(Announce, fileName(0), nil)
	s.Order(Create, "a", ImageVM())
	_, from = s.AwaitRunning("a")
	memory = s.Memory("a")
	s.Order(MoveVM, "a", nil)
	return s, memory, from
}

// A VM resumes on the target with its memory, and leaves no files on the source.
func TestLiveMigrationKeepsMemory(t *testing.T) {
	s, memory, from := migrationStory(t)
	s.awaitMigration("a", doneState)
	_, to := s.AwaitRunning("a")
	if s.Memory("a") != memory || to == from {
		t.Errorf("it runs on %s with memory %d; before on %s with %d", to.Name, s.Memory("a"), from.Name, memory)
	}
	if from.dirs.Len() != 0 {
		t.Errorf("%s has files of it", from.Name)
	}
	s.Heal()
	s.Rest()
}

// After any failure before the handover, the guest continues on the source.
func TestFailedMigrationKeepsGuestRunning(t *testing.T) {
	for name, strike := range map[string]func(*story, *Machine){
		"the stream breaks":  func(s *story, from *Machine) { s.Strike(Mishap{Name: "StreamBreaks", At: from.asPlace()}) },
		"at its end":         func(s *story, from *Machine) { s.Strike(Mishap{Name: "LastPieceLost", At: from.asPlace()}) },
		"its user cancels":   func(s *story, from *Machine) { s.Order(StayVM, "a", nil) },
		"its target is lost": func(s *story, from *Machine) { s.byID(s.View().VM("a").Migration.Other.NodeId).powerOff() },
		"the target is cut off": func(s *story, from *Machine) {
			s.Strike(Isolate{N(s.byID(s.View().VM("a").Migration.Other.NodeId).Index), time.Minute})
		},
	} {
		t.Run(name, func(t *testing.T) {
			s, memory, from := migrationStory(t)
			s.awaitMigration("a", sendingState)
			strike(s, from)
			s.awaitMigration("a", failedState)
			if _, host := s.AwaitRunning("a"); s.Memory("a") != memory || host != from {
				t.Errorf("it runs on %s with memory %d; before on %s with %d", host.Name, s.Memory("a"), from.Name, memory)
			}
			s.Heal()
			s.Rest()
		})
	}
}

// A daemon crash breaks the stream, but the guest survives. The next daemon sends again if the
// target still waits.
func TestGuestSurvivesDaemonCrashInMigration(t *testing.T) {
	s, memory, from := migrationStory(t)
	s.awaitMigration("a", sendingState)
	s.Strike(Crash{N(from.Index), time.Second})
	s.Until("it has ended", 3*time.Minute, func() bool {
		v := s.View()
		if v == nil {
			return false
		}
		st := v.VM("a").GetMigration().GetState()
		return st == doneState || st == failedState
	})
	if s.AwaitRunning("a"); s.Memory("a") != memory {
		t.Errorf("it runs with memory %d; before with %d", s.Memory("a"), memory)
	}
	s.Heal()
	s.Rest()
}

func TestStalledMigrationTimesOut(t *testing.T) {
	s, memory, from := migrationStory(t)
	s.Strike(Mishap{Name: "StreamSlow", At: from.asPlace(), For: time.Hour})
	s.Until("it has ended", 3*time.Minute, func() bool {
		v := s.View()
		return v != nil && v.VM("a").GetMigration().GetState() == failedState
	})
	if _, host := s.AwaitRunning("a"); s.Memory("a") != memory || host != from {
		t.Errorf("it runs on %s with memory %d", host.Name, s.Memory("a"))
	}
}

// If the source is lost before the switch, the VM restarts elsewhere after its lease has expired.
func TestLostMigrationSourceRestartsVM(t *testing.T) {
	s, memory, from := migrationStory(t)
	s.awaitMigration("a", sendingState)
	from.powerOff()
	s.Until("a runs elsewhere", 3*time.Minute, func() bool {
		_, host := s.Running("a")
		return host != nil && host != from
	})
	if s.Memory("a") == memory {
		t.Error("it has the memory of a guest that was never handed over")
	}
	s.Heal()
	s.Rest()
}

func TestDrainMigratesLive(t *testing.T) {
	s := newStory(t, Config{})
	s.Order(Announce, fileName(0), nil)
	s.Order(Create, "a", ImageVM())
	_, from := s.AwaitRunning("a")
	memory := s.Memory("a")
	s.Do(&Operation{Verb: Drain, Name: from.nodeName, drain: &logv1.DrainOp{Name: from.nodeName}})
	s.Until("a runs elsewhere", 2*time.Minute, func() bool {
		_, host := s.Running("a")
		return host != nil && host != from
	})
	if s.Memory("a") != memory {
		t.Error("it was started anew")
	}
}

func TestOfflineMigrationStartsVMElsewhere(t *testing.T) {
	s := newStory(t, Config{})
	s.Order(Announce, fileName(0), nil)
	s.Order(Create, "a", ImageVM())
	_, from := s.AwaitRunning("a")
	s.Order(LeaveVM, "a", nil)
	s.awaitMigration("a", doneState)
	if _, to := s.AwaitRunning("a"); to == from {
		t.Errorf("it runs on %s again", to.Name)
	}
	s.Heal()
	s.Rest()
}

// A drain is cancelled, or a host fails, during a migration. One copy of the guest runs in the end,
// on another host if the drain continues.
func TestInterruptedDrainLeavesOneCopy(t *testing.T) {
	for name, c := range map[string]struct {
		disturb func(s *story, from, to *Machine)
		empties bool
	}{
		"called off": {func(s *story, from, _ *Machine) {
			s.Do(&Operation{Verb: Restore, Name: from.nodeName})
		}, false},
		"called off, and its user wants it to stay": {func(s *story, from, _ *Machine) {
			s.Do(&Operation{Verb: Restore, Name: from.nodeName})
			s.Do(&Operation{Verb: StayVM, Name: "a"})
		}, false},
		"the target's daemon dies": {func(s *story, _, to *Machine) { s.Strike(Crash{N(to.Index), time.Second}) }, true},
		"the target loses power":   {func(_ *story, _, to *Machine) { to.powerOff() }, true},
		"the source's daemon dies": {func(s *story, from, _ *Machine) { s.Strike(Crash{N(from.Index), time.Second}) }, true},
		"the target is drained too": {func(s *story, _, to *Machine) {
			s.Do(&Operation{Verb: Drain, Name: to.nodeName, drain: &logv1.DrainOp{Name: to.nodeName}})
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStory(t, Config{})
			s.Order(Announce, fileName(0), nil)
			s.Order(Create, "a", ImageVM())
			_, from := s.AwaitRunning("a")
			memory := s.Memory("a")
			s.Do(&Operation{Verb: Drain, Name: from.nodeName, drain: &logv1.DrainOp{Name: from.nodeName}})
			s.awaitMigration("a", sendingState)
			to := s.byID(s.View().VM("a").Migration.Other.NodeId)
			c.disturb(s, from, to)
			s.Until("its move has ended", 3*time.Minute, func() bool {
				v := s.View()
				return v != nil && v.VM("a").GetMigration().GetOther() == nil && v.VM("a").Placement != nil
			})
			s.Heal()
			s.Rest()
			_, host := s.AwaitRunning("a")
			if c.empties && host == from {
				t.Errorf("it is still on %s, which is drained", from.Name)
			}
			if !c.empties && s.Memory("a") != memory {
				t.Error("it was started anew")
			}
		})
	}
}
