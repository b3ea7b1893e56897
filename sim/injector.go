package sim

import (
	"fmt"
	"math/rand/v2"
	"time"
)

// Strike is a fault and when it struck.
type Strike struct {
	At    time.Duration
	Fault Fault
}

func (s Strike) String() string { return fmt.Sprintf("%v %s", s.At, FaultString(s.Fault)) }

// An Injector injects faults into a world, and records them.
type Injector struct {
	// struck has the faults so far. If the world is recorded, it also has failpoints and calls.
	struck []Strike

	w      *target
	mix    *Schedule
	script []Strike
	rand   *rand.Rand
}

// target is a world with the operators that some faults need.
type target struct {
	*World
	clients *Pool
	// killTimeInDoubt is set if the kill time may still fall: by a request without an answer, or by a restore.
	killTimeInDoubt bool
}

// NewInjector returns the injector of a new world. With a script, no fault is random.
func NewInjector(w *World, clients *Pool, mix *Schedule, script []Strike) *Injector {
	in := &Injector{w: &target{World: w, clients: clients}, mix: mix, script: script, rand: w.stream("nemesis")}
	for _, s := range script {
		if f, ok := s.Fault.(Mishap); ok {
			w.armMishap(int64(s.At), opFault(f))
		}
	}
	if w.cfg.Record {
		Observe(w, func(e FailpointFired) { in.record(Mishap(e.Failpoint)) })
		Observe(w, func(e CallBegun) { in.record(Ask(e.Call)) })
	}
	return in
}

// ExpectRestore makes the faults allow for a restore of the cluster, which brings earlier settings back.
func (in *Injector) ExpectRestore() { in.w.killTimeInDoubt = true }

func (in *Injector) record(f Fault) {
	in.struck = append(in.struck, Strike{time.Duration(in.w.now), f})
}

// Start schedules the script, or else random faults. They strike until the world is healed.
func (in *Injector) Start() {
	if in.script == nil {
		in.scheduleRandom()
	}
	for _, s := range in.script {
		if _, armed := s.Fault.(Mishap); !armed {
			in.w.scheduleFault(max(0, int64(s.At)-in.w.now), func() { in.runStep(s.Fault) })
		}
	}
}

func (in *Injector) runStep(f Fault) {
	if in.w.phase != safety {
		return
	}
	if _, isCall := f.(Ask); isCall {
		in.Apply(f)
	} else {
		in.Strike(f)
	}
}

func (in *Injector) scheduleRandom() {
	if in.mix.Every <= 0 {
		return
	}
	in.w.scheduleFault(expDelay(in.rand, in.mix.Every, 10*in.mix.Every), func() {
		if in.w.phase != safety {
			return
		}
		f := drawFault(in.rand, in.mix, len(in.w.machines))
		if in.scheduleRandom(); f != nil {
			in.Strike(f)
		}
	})
}

// Strike injects a fault now. If the fault has a suitable target, it is traced, counted and recorded.
func (in *Injector) Strike(f Fault) {
	if in.Apply(f) {
		in.record(f)
		in.w.traceText(nil, FaultString(f))
		in.w.countEvent(faultName(f))
	}
}

// Apply injects a fault without a record, and reports whether the fault has a suitable target.
func (in *Injector) Apply(f Fault) bool { return f.injectInto(in.w) }

// Heal ends every fault, and starts all machines and daemons.
func (in *Injector) Heal() {
	in.w.stillBroken = nil
	in.w.heal("everything is healed")
}

func (w *target) heal(what string) {
	if w.phase != healed {
		w.clients.StartCleanup()
	}
	w.endFaults(what)
}

// undoAfter undoes a fault after a while, or when the world is healed.
func (w *target) undoAfter(f Fault, d time.Duration, undo func()) {
	w.beginFault(FaultString(f), d, undo)
}
