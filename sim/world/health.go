package world

import (
	"math"
	"time"

	"github.com/blixard/blixard/core"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm"
)

// probe is a Probe under way, and when it was issued.
type probe struct {
	action   vmm.Action
	at       int64
	deadline int64
	fails    bool
}

func (d *Daemon) startProbe(a vmm.Action) {
	m := d.Machine
	w := m.w
	if a.Inspect {
		deadline := w.Now + inspectTimeout
		d.RunLater(chance.Uniform(m.Rand, 0, 100*time.Millisecond), func() { d.inspectGuest(a, deadline) })
		return
	}

	timeout := time.Duration(float64(a.Health.TimeoutMs()) * 1e6 / m.Clock.Rate) // the timer runs on the clock of the host
	after := chance.Uniform(m.Rand, 100*time.Microsecond, timeout/2)
	guest := m.guestOf(a.Instance.UID)
	fails := guest == nil || guest.failsProbe(a.Container)
	if fails {
		after = int64(timeout)
	}

	begun := probe{
		action:   a,
		at:       w.Now,
		deadline: w.Now + int64(timeout),
		fails:    fails,
	}
	d.scheduleAt(w.Now+after, queued{kind: evProbed, ref: begun})
}

// guestOf returns the guest of a VM on this machine, or nil.
func (m *Machine) guestOf(uid string) *Guest {
	if dir, ok := m.Dirs.Get(uid); ok {
		return dir.Guest
	}
	return nil
}

// failsProbe reports whether a probe that begins now fails. container is a name, or "" for the whole guest.
func (g *Guest) failsProbe(container string) bool {
	now := g.Machine.w.Now
	if c := g.Container(container); c != nil {
		return g.isSickAt(now) || c.isSickAt(now) || !c.Ready
	}
	return g.isSickAt(now) || (g.Flaky && g.FailedProbes == 0)
}

// ContainerListens is Listens for a container, or with the empty name for the whole guest.
func (g *Guest) ContainerListens(container string) bool {
	if container == "" {
		return g.Listens()
	}
	c := g.Container(container)
	return c != nil && c.Ready && g.Machine.w.Now >= c.listensAt
}

// Listens reports whether the program of a guest has opened its port, which takes up to 3 s.
func (g *Guest) Listens() bool {
	if !g.Ready {
		return false
	}

	delay := (g.ForkedAt % 4) * int64(time.Second) // differs between guests, without a random draw
	return g.MigratedIn || g.Machine.BootTime()-g.ReadyAt >= delay
}

// inspectTimeout is how long the adapter waits for the agent of a guest.
const inspectTimeout = int64(5 * time.Second)

// inspectGuest reports the sockets of a guest. A suspended guest answers only if it continues before the deadline.
func (d *Daemon) inspectGuest(a vmm.Action, deadline int64) {
	done := vmm.Done{Action: a.ID, UID: a.Instance.UID}
	guest := d.Machine.guestOf(done.UID)

	isFrozen := guest != nil && guest.Suspended
	switch {
	case isFrozen && d.Machine.w.Now < deadline:
		d.RunLater(frozenPoll, func() { d.inspectGuest(a, deadline) })
		return
	case isFrozen:
		done.Err = "no answer in time"
	case guest != nil && guest.ContainerListens(a.Container):
		done.Sockets = vmm.Sockets{Listening: []uint16{80}, Connections: d.Machine.Rand.IntN(3)}
	}
	d.sendObservation(core.Observed{Done: []vmm.Done{done}})
}

// finishProbe reports the result of a health probe. The adapter detects a short pause of its own
// process, and reports Unknown. A longer pause goes unnoticed, like a suspend that stops the clock
// of its timers.
func (d *Daemon) finishProbe(p probe) {
	const longestNoticedPause = int64(time.Second) * 5 / 4 // on the fastest clock

	lateBy := d.Machine.w.Now - p.deadline
	guest := d.Machine.guestOf(p.action.Instance.UID)
	isFrozen := guest != nil && guest.Suspended
	if isFrozen && lateBy < 0 { // the answer may still come in time
		d.scheduleAt(p.deadline, queued{kind: evProbed, ref: p})
		return
	}

	done := vmm.Done{Action: p.action.ID, UID: p.action.Instance.UID}
	isSilent := guest == nil || guest.Unhealthy || guest.Paused
	switch {
	case lateBy > 0:
		done.Err = "no answer in time"
		done.Unknown = lateBy <= longestNoticedPause
	case p.fails, isSilent, isFrozen:
		done.Err = "no answer in time"
	}

	// A probe counts against a suspended guest only if it would have failed anyway.
	if guest != nil && (p.fails || !guest.WasSuspendedSince(p.at)) {
		guest.countProbe(p.action, done)
	}
	d.sendObservation(core.Observed{Done: []vmm.Done{done}})
}

// countProbe records the result of a probe for its workload.
func (g *Guest) countProbe(a vmm.Action, done vmm.Done) {
	container := g.Container(a.Container)
	if container == nil {
		g.countResult(a.Health, done, g.Machine.BootTime()-g.ReadyAt)
		return
	}

	age := int64(float64(g.Machine.w.Now-container.readyAt) * g.Machine.Clock.Rate) // by the clock of the host
	container.countResult(a.Health, done, age)
	container.WasHealthy = container.WasHealthy || container.answered
}

// countResult records the result of a probe of a workload that has been ready for age. Failures during the start period count only after a
// first success. Failures that the host may have caused never count.
func (g *guestHealth) countResult(health *blixardv1.Health, done vmm.Done, age int64) {
	const late = int64(time.Second) // the daemon may get the result this much later
	g.FailureThreshold = health.GetUnhealthyThreshold()
	if health.GetCommand() != nil {
		g.FailureThreshold = math.MaxUint32 // a command only reports
	}

	startPeriod := int64(health.StartPeriodMs()) * int64(time.Millisecond)
	isStarting := !g.answered && age+late < startPeriod
	switch {
	case done.Err == "":
		g.FailedProbes = 0
		g.answered = true
	case !done.Unknown && !isStarting:
		g.FailedProbes++
	}
}

// guestHealth decides the results of the health probes of a guest or a container, and records them.
type guestHealth struct {
	Unhealthy bool // fails all probes
	// Probes fail until IllUntil. FailedProbes is an upper bound of the consecutive failures, and
	// FailureThreshold the number that justifies a stop.
	IllUntil                       int64
	FailedProbes, FailureThreshold uint32
	Flaky                          bool // fails each probe after a passed one
	answered                       bool // a probe has succeeded
}

func (g *guestHealth) isSickAt(now int64) bool { return g.Unhealthy || g.IllUntil > now }
