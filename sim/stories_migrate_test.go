package sim

import (
	"slices"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/mirrors"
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
func migrationStory(t *testing.T) (s *story, memory uint64, from *world.Machine) {
	s = newStory(t, Config{})
	s.MustDo(client.Announce, client.FileName(0), nil)
	s.MustDo(client.Create, "a", ImageVM())
	_, from = s.AwaitRunning("a")
	memory = s.Memory("a")
	s.MustDo(client.MigrateVM, "a", nil)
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
	if from.Dirs.Len() != 0 {
		t.Errorf("%s has files of it", from.Name)
	}
	s.Heal()
	s.CheckEnd()
}

// After any failure before the handover, the guest continues on the source.
func TestFailedMigrationKeepsGuestRunning(t *testing.T) {
	for name, disturb := range map[string]func(*story, *world.Machine){
		"the stream breaks": func(s *story, from *world.Machine) { s.Inject(fault.Failpoint{Name: "StreamBreaks", At: from.Place()}) },
		"at its end": func(s *story, from *world.Machine) {
			s.Inject(fault.Failpoint{Name: "LastPieceLost", At: from.Place()})
		},
		"its user cancels":   func(s *story, from *world.Machine) { s.MustDo(client.CancelMigration, "a", nil) },
		"its target is lost": func(s *story, from *world.Machine) { s.ByID(s.View().VM("a").Migration.Other.NodeId).PowerOff() },
		"the target is cut off": func(s *story, from *world.Machine) {
			s.Inject(fault.Isolate{Node: world.Number(s.ByID(s.View().VM("a").Migration.Other.NodeId).Index), For: time.Minute})
		},
	} {
		t.Run(name, func(t *testing.T) {
			s, memory, from := migrationStory(t)
			s.awaitMigration("a", sendingState)
			disturb(s, from)
			s.awaitMigration("a", failedState)
			if _, host := s.AwaitRunning("a"); s.Memory("a") != memory || host != from {
				t.Errorf("it runs on %s with memory %d; before on %s with %d", host.Name, s.Memory("a"), from.Name, memory)
			}
			s.Heal()
			s.CheckEnd()
		})
	}
}

// A daemon crash breaks the stream, but the guest survives. The next daemon sends again if the
// target still waits.
func TestGuestSurvivesDaemonCrashInMigration(t *testing.T) {
	s, memory, from := migrationStory(t)
	s.awaitMigration("a", sendingState)
	s.Inject(fault.Crash{Node: world.Number(from.Index), After: time.Second})
	s.Until("the VM has ended", 3*time.Minute, func() bool {
		v := s.View()
		if v == nil {
			return false
		}
		st := v.VM("a").GetMigration().GetState()
		return st == doneState || st == failedState
	})
	s.AwaitRunning("a")
	if s.Memory("a") != memory {
		t.Errorf("the VM runs with memory %d; before with %d", s.Memory("a"), memory)
	}
	s.Heal()
	s.CheckEnd()
}

func TestStalledMigrationTimesOut(t *testing.T) {
	s, memory, from := migrationStory(t)
	s.Inject(fault.Failpoint{Name: "StreamSlow", At: from.Place(), For: time.Hour})
	s.Until("the VM has ended", 3*time.Minute, func() bool {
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
	from.PowerOff()
	s.Until("a runs elsewhere", 3*time.Minute, func() bool {
		_, host := s.Running("a")
		return host != nil && host != from
	})
	if s.Memory("a") == memory {
		t.Error("it has the memory of a guest that was never handed over")
	}
	s.Heal()
	s.CheckEnd()
}

func TestDrainMigratesLive(t *testing.T) {
	s := newStory(t, Config{})
	s.MustDo(client.Announce, client.FileName(0), nil)
	s.MustDo(client.Create, "a", ImageVM())
	_, from := s.AwaitRunning("a")
	memory := s.Memory("a")
	s.Do(&client.Operation{Verb: client.Drain, Name: from.NodeName, Drain: &logv1.DrainOp{Name: from.NodeName}})
	s.Until("a runs elsewhere", 2*time.Minute, func() bool {
		_, host := s.Running("a")
		return host != nil && host != from
	})
	if s.Memory("a") != memory {
		t.Error("the VM was restarted")
	}
}

func TestOfflineMigrationStartsVMElsewhere(t *testing.T) {
	s := newStory(t, Config{})
	s.MustDo(client.Announce, client.FileName(0), nil)
	s.MustDo(client.Create, "a", ImageVM())
	_, from := s.AwaitRunning("a")
	s.MustDo(client.MigrateOffline, "a", nil)
	s.awaitMigration("a", doneState)
	if _, to := s.AwaitRunning("a"); to == from {
		t.Errorf("it runs on %s again", to.Name)
	}
	s.Heal()
	s.CheckEnd()
}

// A drain is cancelled, or a host fails, during a migration. One instance runs in the end,
// on another host if the drain continues.
func TestInterruptedDrainLeavesOneInstance(t *testing.T) {
	for name, c := range map[string]struct {
		disturb func(s *story, from, to *world.Machine)
		empties bool
	}{
		"called off": {func(s *story, from, _ *world.Machine) {
			s.Do(&client.Operation{Verb: client.Uncordon, Name: from.NodeName})
		}, false},
		"called off, and its user wants it to stay": {func(s *story, from, _ *world.Machine) {
			s.Do(&client.Operation{Verb: client.Uncordon, Name: from.NodeName})
			s.Do(&client.Operation{Verb: client.CancelMigration, Name: "a"})
		}, false},
		"the target's daemon dies": {func(s *story, _, to *world.Machine) {
			s.Inject(fault.Crash{Node: world.Number(to.Index), After: time.Second})
		}, true},
		"the target loses power": {func(_ *story, _, to *world.Machine) { to.PowerOff() }, true},
		"the source's daemon dies": {func(s *story, from, _ *world.Machine) {
			s.Inject(fault.Crash{Node: world.Number(from.Index), After: time.Second})
		}, true},
		"the target is drained too": {func(s *story, _, to *world.Machine) {
			s.Do(&client.Operation{Verb: client.Drain, Name: to.NodeName, Drain: &logv1.DrainOp{Name: to.NodeName}})
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStory(t, Config{})
			s.MustDo(client.Announce, client.FileName(0), nil)
			s.MustDo(client.Create, "a", ImageVM())
			_, from := s.AwaitRunning("a")
			memory := s.Memory("a")
			s.Do(&client.Operation{Verb: client.Drain, Name: from.NodeName, Drain: &logv1.DrainOp{Name: from.NodeName}})
			s.awaitMigration("a", sendingState)
			to := s.ByID(s.View().VM("a").Migration.Other.NodeId)
			c.disturb(s, from, to)
			s.Until("its move has ended", 3*time.Minute, func() bool {
				v := s.View()
				return v != nil && v.VM("a").GetMigration().GetOther() == nil && v.VM("a").Placement != nil
			})
			s.Heal()
			s.CheckEnd()
			_, host := s.AwaitRunning("a")
			if c.empties && host == from {
				t.Errorf("it is still on %s, which is drained", from.Name)
			}
			if !c.empties && s.Memory("a") != memory {
				t.Error("the VM was restarted")
			}
		})
	}
}

// Seed 4004076: the source was killed while it closed its replication session, so the target had too much to compare, and dropped that copy.
func TestReplicationSessionEndsBeforeHandoverIsReported(t *testing.T) {
	s := newStory(t, Config{})
	s.UploadImage()
	spec := diskVM()
	spec.Copies = 2
	s.MustDo(client.Create, "a", spec)
	_, from := s.AwaitRunning("a")
	s.Wait(time.Minute)

	var ends []error
	world.Observe(s.World, func(e mirrors.SessionEnded) {
		ends = append(ends, e.Err)
		if state := s.Newest.VMs["a"].GetMigration().GetState(); state != sendingState {
			t.Errorf("the session ends in the state %v, after the report of the hand-over", state)
		}
	})
	s.StartMigration("a")
	s.awaitMigration("a", doneState)
	if len(ends) != 1 || ends[0] != nil {
		t.Errorf("sessions have ended with %v, want one clean end", ends)
	}

	for range 100 {
		if copies := s.View().VM("a").CopyNodes; !slices.Contains(copies, from.ID) {
			t.Fatalf("the in-sync copies are on %v, and not on the source %d", copies, from.ID)
		}
		s.Wait(100 * time.Millisecond)
	}
}
