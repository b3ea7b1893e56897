package sim

import (
	"strings"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

// An enumeration repeats a small story once for every crash point that it passes, with a crash at
// that point. The story must still complete, and the healed world must converge.

// crashPoints collects the crash points that a story passes while enumeration is on.
type crashPoints struct {
	on   bool
	now  int64
	seen map[fault.Failpoint]int // how often each point was passed at now
	list []fault.Step
	last fault.Step
}

// recordPoint adds a crash point to the list. A "before" point directly after an "after" point of
// the same process is the same state, and is skipped.
func (p *crashPoints) recordPoint(w *world.World, m *world.Machine, name string) {
	if p.now != w.Now {
		p.now = w.Now
		clear(p.seen)
	}

	// A failpoint selects among the passes of one moment by the number that it skips.
	point := fault.Failpoint{Name: name, At: m.Place(), For: 2 * time.Second}
	p.seen[point]++
	point.Skip = p.seen[point] - 1
	if !p.on {
		return
	}

	step := fault.Step{At: time.Duration(w.Now), Fault: point}
	previous, _ := p.last.Fault.(fault.Failpoint)
	isAdjacent := p.last.At == step.At && previous.At == point.At && sameProcess(previous.Name, name)
	isSameState := isAdjacent && strings.Contains(previous.Name, "After") && strings.Contains(name, "Before")
	p.last = step
	if !isSameState {
		p.list = append(p.list, step)
	}
}

// sameProcess reports whether two crash points are both in the shim, or both in the daemon.
func sameProcess(a, b string) bool {
	return strings.HasPrefix(a, "Shim") == strings.HasPrefix(b, "Shim")
}

// beginEnumeration starts the collection of crash points.
func (s *Story) beginEnumeration() {
	if s.points != nil {
		s.points.on = true
	}
}

// endEnumeration stops the collection of crash points.
func (s *Story) endEnumeration() {
	if s.points != nil {
		s.points.on = false
	}
}

// CrashPoints runs a story without crashes, and returns the points that it passes while enumeration
// is on.
func CrashPoints(cfg Config, script func(*Story)) (list []fault.Step, r Result) {
	cfg.Seed = max(cfg.Seed, 1)
	s := New(cfg)
	points := &crashPoints{seen: map[fault.Failpoint]int{}}
	world.Observe(s.World, func(e world.CrashPointPassed) { points.recordPoint(s.World, e.Machine, e.Name) })
	r = s.runStory(points, script)
	return points.list, r
}

// RunStoryWithCrash runs a story with a crash at one point.
func RunStoryWithCrash(cfg Config, at fault.Step, script func(*Story)) Result {
	cfg.Script = []fault.Step{at}
	return RunStory(cfg, script)
}

// SmallStories are the stories that are small enough to be enumerated.
var SmallStories = map[string]func(*Story){
	// A VM is created, and runs.
	"create": func(s *Story) {
		s.beginEnumeration()
		s.MustDo(client.Create, "a", ReplaceVM())
		s.AwaitRunning("a")
		s.endEnumeration()
		s.healAndCheck()
	},
	// The leader is cut off, another is elected and acknowledges a write; then the
	// old one is back.
	"leader": func(s *Story) {
		s.MustDo(client.Create, "a", ReplaceVM())
		s.AwaitRunning("a")

		s.beginEnumeration()
		s.Inject(fault.Isolate{Node: s.Leader().Number(), For: 3 * time.Second})
		s.MustDo(client.Stop, "a", nil)
		s.Wait(3 * time.Second)

		s.endEnumeration()
		s.healAndCheck()
	},
	// A host is cut off, its epoch is fenced, and its VM runs elsewhere.
	"fence": func(s *Story) {
		s.MustDo(client.Create, "a", ReplaceVM())
		_, host := s.AwaitRunning("a")

		s.beginEnumeration()
		s.Inject(fault.Isolate{Node: host.Number(), For: time.Minute})
		s.Until("a runs elsewhere", 2*time.Minute, func() bool {
			_, other := s.Running("a")
			return other != nil && other != host
		})

		s.endEnumeration()
		s.healAndCheck()
	},
	// A live migration succeeds or fails, and the VM runs afterwards.
	"migration": func(s *Story) { s.runMigration(ImageVM()) },
	// The same with a volume, which must end up only on the VM's host.
	"volume": func(s *Story) {
		s.CreateVolume()
		s.runMigration(VolumeVM())
	},
	// The second last server is removed, and the last one continues alone.
	"leave": func(s *Story) {
		gone := s.Another(s.Leader())
		s.removeServer(gone)

		s.beginEnumeration()
		s.removeServer(s.Another(s.Leader(), gone))
		s.Wait(time.Second)

		s.endEnumeration()
		s.healAndCheck()
	},
}

func (s *Story) runMigration(spec *blixardv1.VMSpec) {
	s.UploadImage()
	s.MustDo(client.Create, "a", spec)
	s.AwaitRunning("a")
	if len(spec.Volumes) > 0 {
		s.AwaitVolume()
	}

	s.beginEnumeration()
	from := s.StartMigration("a")
	s.Until("the move has ended", 3*time.Minute, func() bool {
		state := s.Migration("a").GetState()
		return state == logv1.MigrationState_MIGRATION_STATE_DONE || state == logv1.MigrationState_MIGRATION_STATE_FAILED
	})
	_, to := s.AwaitRunning("a")
	s.endEnumeration()

	isDone := s.View().VM("a").Migration.State == logv1.MigrationState_MIGRATION_STATE_DONE
	hasOtherHost := to != from
	if isDone != hasOtherHost {
		s.Fail("a story continues", "it moved: %t, and runs on %s, and before on %s", isDone, to.Name, from.Name)
	}
	s.healAndCheck()
}

// removeServer removes a server, and wipes its disk as soon as another server shows the removal.
func (s *Story) removeServer(m *world.Machine) {
	s.Submit(client.RemoveNode, m.NodeName, nil)
	s.Until(m.Name+" has left", 2*time.Minute, func() bool { return s.IsRemoved(m.NodeName) })
	m.WipeDisk()
}

// healAndCheck ends a small story with the final checks.
func (s *Story) healAndCheck() {
	s.Heal()
	s.CheckEnd()
	s.abortIfFailed()
}
