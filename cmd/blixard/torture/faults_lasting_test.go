package torture_test

import (
	"fmt"
	"time"

	"github.com/blixard/blixard/cmd/blixard/torture"
	"github.com/blixard/blixard/vmm/network/netnstest"
)

// The faults in this file are what a cheap machine is like. So they last through all storms, and the cluster must
// heal while they last.

// beginLastingFaults begins the faults of --slow-disks and --bad-link. end records them.
func (r *tortureRun) beginLastingFaults() (end func()) {
	var ends []func()
	begin := func(kind, detail string, undo func()) {
		r.say("%s: %s", kind, detail)
		began := r.now()
		ends = append(ends, func() {
			undo()
			injection := torture.Injection{Span: torture.Span{From: began, To: r.now()}, Kind: kind, Detail: detail}
			r.note(func(record *torture.Record) { record.Faults = append(record.Faults, injection) })
		})
	}

	if delay := *tortureSlowDisks; delay > 0 {
		begin("slow-disks", fmt.Sprintf("each sync takes %v longer", delay), r.slowDownDisks(delay))
	}
	if delay := *tortureBadLink; delay > 0 {
		m := r.machines[r.seed%uint64(len(r.machines))]
		detail := fmt.Sprintf("the frames to %s take about %v, and it loses %d%% of its frames", m.Name, delay, badLinkLossPercent)
		begin("bad-link", detail, r.spoilLink(m, delay))
	}

	return func() {
		for _, end := range ends {
			end()
		}
	}
}

func (r *tortureRun) slowDownDisks(delay time.Duration) (undo func()) {
	var dirs []string
	for _, m := range r.machines {
		dirs = append(dirs, m.disk.Dir)
	}

	speedUp := r.syncs.Delay(delay, dirs...)
	return func() {
		speedUp()
		r.say("slow-disks has delayed %d syncs", r.syncs.Delayed())
		if r.syncs.Delayed() == 0 && r.ctx.Err() == nil {
			r.addProblem("--slow-disks has delayed no sync")
		}
	}
}

const badLinkLossPercent = 1

// spoilLink gives the link of a machine losses, and a delay that varies by half in both directions.
func (r *tortureRun) spoilLink(m *tortureMachine, delay time.Duration) (undo func()) {
	stopLosses := r.beginDropping("bad_link", lossRules(m, badLinkLossPercent)...)

	// A boot replaces the link, so the new one needs its delay too.
	var delayed *netnstest.Namespace
	stopDelay := func() {}
	stopWatching := r.repeat(restartDelay/4, func() {
		network := m.network()
		if network == delayed {
			return
		}

		stopDelay()
		stopDelay = func() {}
		undo, err := r.rig.LAN.DelayBetween(r.rig.Number(m.Node), delay/2, delay*3/2)
		if err != nil {
			return // the machine is getting a new link, or delay-link was faster
		}
		r.say("bad-link: the present link of %s has its delay", m.Name)
		stopDelay = undo
		delayed = network
	})

	return func() {
		stopWatching()
		stopDelay()
		stopLosses()
		if delayed == nil && r.ctx.Err() == nil {
			r.addProblem("--bad-link could not delay the link of %s", m.Name)
		}
	}
}
