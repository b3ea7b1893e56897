package fault

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// Step is a fault and the time of its injection.
type Step struct {
	At    time.Duration
	Fault Fault
}

func (s Step) String() string { return fmt.Sprintf("%v %s", s.At, String(s.Fault)) }

// An Injector injects faults into a world, and records them.
type Injector struct {
	// Steps has the faults so far. If the world is recorded, it also has failpoints and calls.
	Steps []Step

	w        *target
	schedule *Schedule
	script   []Step
	rand     *rand.Rand
}

// NewInjector returns the injector of a new world. With a script, no fault is random.
func NewInjector(w *world.World, clients *client.Pool, mix *Schedule, script []Step) *Injector {
	in := &Injector{
		w:        &target{World: w, clients: clients},
		schedule: mix,
		script:   script,
		rand:     w.Stream("nemesis"),
	}

	for _, s := range script {
		if f, ok := s.Fault.(Failpoint); ok {
			w.Arm(int64(s.At), world.Failpoint(f))
		}
	}

	world.Observe(w, func(e world.NodeStepped) { countStaleMessage(w, e) })
	world.Observe(w, in.w.springTraps)
	if w.Config.Record {
		world.Observe(w, func(e world.FailpointFired) { in.record(Failpoint(e.Failpoint)) })
		world.Observe(w, func(e client.CallBegun) { in.record(Call(e.Call)) })
	}
	return in
}

func (in *Injector) record(f Fault) {
	in.Steps = append(in.Steps, Step{time.Duration(in.w.Now), f})
}

// Start schedules the script, or else random faults. They occur until the world is healed.
func (in *Injector) Start() {
	if in.script == nil {
		in.startAmbushes()
		in.scheduleRandom()
	}

	for _, s := range in.script {
		if _, isFailpoint := s.Fault.(Failpoint); isFailpoint {
			continue // NewInjector has armed it
		}
		delay := max(0, int64(s.At)-in.w.Now)
		in.w.ScheduleFault(delay, func() { in.runStep(s.Fault) })
	}
}

// Resume schedules random faults again, after a healing. The steps of a script are still scheduled.
func (in *Injector) Resume() {
	if in.script == nil {
		in.scheduleRandom()
	}
}

func (in *Injector) runStep(f Fault) {
	if in.w.Phase != world.Safety {
		return
	}
	if _, isCall := f.(Call); isCall {
		in.Apply(f)
	} else {
		in.Inject(f)
	}
}

func (in *Injector) scheduleRandom() {
	if in.schedule.Every <= 0 {
		return
	}

	delay := chance.Exponential(in.rand, in.schedule.Every, 10*in.schedule.Every)
	in.w.ScheduleFault(delay, func() {
		if in.w.Phase != world.Safety {
			return
		}
		f := drawFault(in.rand, in.schedule, len(in.w.Machines))
		in.scheduleRandom()
		if f != nil {
			in.Inject(f)
		}
	})
}

// Inject injects a fault now. If the fault has a suitable target, it is traced, counted and recorded.
func (in *Injector) Inject(f Fault) {
	if in.Apply(f) {
		in.record(f)
		in.w.TraceText(nil, String(f))
		in.w.CountEvent(nameOf(f))
	}
}

// Apply injects a fault without a record, and reports whether the fault has a suitable target.
func (in *Injector) Apply(f Fault) bool { return f.inject(in.w) }

// Heal ends every fault, and starts all machines and daemons.
func (in *Injector) Heal() {
	in.w.StillBroken = nil
	in.w.heal("everything is healed")
}

func (w *target) heal(what string) {
	if w.Phase != world.Healed {
		w.clients.StartCleanup()
	}
	w.EndFaults(what)
}
