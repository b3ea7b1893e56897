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
	f := fault.Failpoint{Name: name, At: m.Place(), For: 2 * time.Second}
	p.seen[f]++
	f.Skip = p.seen[f] - 1
	if !p.on {
		return
	}
	now := fault.Step{At: time.Duration(w.Now), Fault: f}
	before, _ := p.last.Fault.(fault.Failpoint)
	same := p.last.At == now.At && before.At == f.At && sameProcess(before.Name, name)
	p.last = now
	if same && strings.Contains(before.Name, "After") && strings.Contains(name, "Before") {
		return
	}
	p.list = append(p.list, now)
}

func sameProcess(a, b string) bool {
	return strings.HasPrefix(a, "Shim") == strings.HasPrefix(b, "Shim")
}

// enumerate switches the collection of crash points on or off.
func (s *Story) enumerate(on bool) {
	if s.points != nil {
		s.points.on = on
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
		s.enumerate(true)
		s.MustDo(client.Create, "a", ReplaceVM())
		s.AwaitRunning("a")
		s.enumerate(false)
		s.healAndCheck()
	},
	// The leader is cut off, another is elected and acknowledges a write; then the
	// old one is back.
	"leader": func(s *Story) {
		s.MustDo(client.Create, "a", ReplaceVM())
		s.AwaitRunning("a")
		s.enumerate(true)
		s.Inject(fault.Isolate{Node: s.Leader().Number(), For: 3 * time.Second})
		s.MustDo(client.Stop, "a", nil)
		s.Wait(3 * time.Second)
		s.enumerate(false)
		s.healAndCheck()
	},
	// A host is cut off, its epoch is fenced, and its VM runs elsewhere.
	"fence": func(s *Story) {
		s.MustDo(client.Create, "a", ReplaceVM())
		_, host := s.AwaitRunning("a")
		s.Inject(fault.Isolate{Node: host.Number(), For: time.Minute})
		s.Wait(10 * time.Second)
		s.enumerate(true)
		s.Until("a runs elsewhere", 2*time.Minute, func() bool {
			_, other := s.Running("a")
			return other != nil && other != host
		})
		s.enumerate(false)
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
		s.enumerate(true)
		s.removeServer(s.Another(s.Leader(), gone))
		s.Wait(time.Second)
		s.enumerate(false)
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
	s.enumerate(true)
	from := s.StartMigration("a")
	s.Until("the move has ended", 3*time.Minute, func() bool {
		v := s.View()
		if v == nil {
			return false
		}
		state := v.VM("a").GetMigration().GetState()
		return state == logv1.MigrationState_MIGRATION_STATE_DONE || state == logv1.MigrationState_MIGRATION_STATE_FAILED
	})
	_, to := s.AwaitRunning("a")
	s.enumerate(false)
	if moved := s.View().VM("a").Migration.State == logv1.MigrationState_MIGRATION_STATE_DONE; moved != (to != from) {
		s.Fail("a story continues", "it moved: %t, and runs on %s, and before on %s", moved, to.Name, from.Name)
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
