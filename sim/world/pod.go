package world

import (
	"fmt"
	"slices"
	"strings"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
)

// This file simulates the agent of a pod, and its containers.
//
// The agent may lose a request, and a program may fail at any time or be unhealthy. While the guest is unhealthy or ill,
// its agent hangs, and executes its requests later. The containers are part of the guest's memory, so they survive a live
// move and return with a snapshot. The agent never lies: the tests of package vmm have one that does.

// JobPrefix begins the names of the containers whose programs end by themselves.
const JobPrefix = "job"

// Container is the newest start of a container, as the agent has it.
type Container struct {
	Name string
	vmm.ContainerReport
	guestHealth
	// WasHealthy is set once any attempt in this guest has passed a probe, and HasSucceeded once one has ended with code 0.
	WasHealthy, HasSucceeded bool

	// These times are on the clock of the world. endsAt is 0 for a program that keeps running.
	readyAt, listensAt, endsAt int64
	exitCode                   int32
}

// WillEnd reports whether the exit of a live container is scheduled.
func (c *Container) WillEnd() bool { return c.endsAt != 0 }

// guestAgent is the state of a guest that is a pod.
type guestAgent struct {
	// Containers is in the order of the spec.
	Containers    []Container
	actions       []vmm.Action
	isPoweringOff bool

	// watched is what the daemon with the PID watcher has received last.
	watched []vmm.ContainerReport
	watcher uint64
}

// recordPod keeps what a restarted daemon needs to supervise a new instance.
func (d *Dir) recordPod(assignment *logv1.Assignment) {
	d.Pod = nil
	if bootspec.IsPod(assignment.GetSpec()) {
		d.Pod = &vmm.Pod{Spec: assignment.Spec, Interfaces: assignment.Interfaces}
	}
}

// reportPod returns Report.Pod for a directory with a process.
func (m *Machine) reportPod(dir *Dir) *vmm.Pod {
	if dir.Pod == nil {
		return nil
	}

	pod := *dir.Pod
	if g := dir.Guest; g != nil && m.runsDaemon(g.watcher) {
		pod.Containers = g.watched
	}
	return &pod
}

// Container returns the container with a name, or nil.
func (g *Guest) Container(name string) *Container {
	for i := range g.Containers {
		if g.Containers[i].Name == name {
			return &g.Containers[i]
		}
	}
	return nil
}

// startAgent gives the new guest of a pod its containers, none of which runs.
func (g *Guest) startAgent() {
	if g.Dir.Pod == nil {
		return
	}
	for _, container := range bootspec.PodContainers(g.Dir.Pod.Spec) {
		g.Containers = append(g.Containers, Container{Name: container.Name})
	}
	g.stepAgent()
}

// loadContainers gives a guest the containers in saved or migrated memory.
func (g *Guest) loadContainers(saved []Container) {
	if !slices.EqualFunc(g.Containers, saved, func(a, b Container) bool { return a.Name == b.Name }) {
		g.Machine.w.FailRun("a guest resumes with the containers of its spec",
			"%s: %v has %v, and loads %v", g.Machine.Name, g.Instance, g.Containers, saved)
		return
	}
	g.Containers = slices.Clone(saved)
}

// sendContainerAction executes a StartContainer or a StopContainer.
func (d *Daemon) sendContainerAction(a vmm.Action, dir *Dir) {
	m := d.Machine
	if dir != nil && dir.Guest != nil && dir.Guest.Instance == a.Instance {
		if _, isLost := m.w.DrawFailpoint("AgentLosesRequest", m.Place(), m.w.Rates.ContainerFails, 0, 0); !isLost {
			dir.Guest.actions = append(dir.Guest.actions, a)
		}
	}
	d.finishAction(a.Instance.UID, a.ID, "")
}

// stepAgent advances the containers of a guest a few times a second, until the guest ends.
func (g *Guest) stepAgent() {
	m := g.Machine
	if !m.On || !g.isAlive() {
		return
	}
	m.RunLater(chance.Uniform(m.Rand, 50*time.Millisecond, 500*time.Millisecond), g.stepAgent)

	isRunning := g.Ready && !g.Paused && g.Executes()
	if !isRunning || g.isSickAt(m.w.Now) {
		return
	}

	for i := range g.Containers {
		g.advance(&g.Containers[i])
	}
	for _, action := range g.actions {
		g.executeAction(action)
	}
	g.actions = nil
	g.notifyWatcher()
}

func (g *Guest) executeAction(action vmm.Action) {
	container := g.Container(action.Container)
	start := action.ContainerStart
	if action.Verb == vmm.StopContainer {
		if start.Attempt == container.Attempt {
			g.stopContainer(container, time.Duration(action.GraceMs)*time.Millisecond)
		}
		return
	}

	if start.Attempt > container.Attempt && !container.IsAlive() && !g.isPoweringOff {
		g.startContainer(container, start)
	}
}

// startContainer begins an attempt, and draws its fate.
func (g *Guest) startContainer(c *Container, start vmm.ContainerStart) {
	m := g.Machine
	w := m.w
	*c = Container{Name: c.Name, WasHealthy: c.WasHealthy, HasSucceeded: c.HasSucceeded}
	c.ContainerStart = start
	c.readyAt = w.Now + chance.Uniform(m.Rand, 0, time.Second)
	c.listensAt = c.readyAt + chance.Uniform(m.Rand, 0, 3*time.Second)

	if strings.HasPrefix(c.Name, JobPrefix) {
		c.endsAt = c.listensAt
	}
	if after, fails := w.DrawFailpoint("ContainerFails", m.Place(), w.Rates.ContainerFails, 0, 8*time.Second); fails {
		c.endsAt = w.Now + int64(after)
		c.exitCode = 1
	}
	_, c.Unhealthy = w.DrawFailpoint("ContainerSick", m.Place(), w.Rates.ContainerFails/2, 0, 0)

	w.TraceText(m, fmt.Sprintf("container %s of VM %s starts: %+v", c.Name, g.Instance, start))
	Emit(w, ContainerStarted{g, c})
}

// stopContainer has a live container end within a time. Many programs exit with 0 after a stop signal.
func (g *Guest) stopContainer(c *Container, grace time.Duration) {
	if !c.IsAlive() {
		return
	}

	m := g.Machine
	endsAt := m.w.Now + chance.Uniform(m.Rand, 0, min(grace, 8*time.Second))
	c.AskedToStop = true
	if c.endsAt == 0 || endsAt < c.endsAt {
		c.endsAt = endsAt
		c.exitCode = chance.Pick[int32](m.Rand, 0, 143)
	}
}

// stopContainers is the effect of the power button.
func (g *Guest) stopContainers() {
	g.isPoweringOff = true
	for i := range g.Containers {
		g.stopContainer(&g.Containers[i], 2*time.Second)
	}
}

// advance lets a live container become ready or end, when its time has come.
func (g *Guest) advance(c *Container) {
	w := g.Machine.w
	if !c.IsAlive() {
		return
	}
	if c.endsAt == 0 || w.Now < c.endsAt {
		c.Ready = w.Now >= c.readyAt
		return
	}

	c.Ready = false
	c.Exit = vmm.ProgramExit(c.exitCode)
	if c.exitCode == 0 && !c.AskedToStop {
		c.HasSucceeded = true
	}
	w.TraceText(g.Machine, fmt.Sprintf("container %s of VM %s ends with code %d", c.Name, g.Instance, c.exitCode))
	Emit(w, ContainerEnded{g, c})

	// The kernel kills the other processes of its PID namespace.
	for i, spec := range bootspec.PodContainers(g.Dir.Pod.Spec) {
		if other := &g.Containers[i]; spec.PidOf == c.Name && other.IsAlive() {
			other.endsAt = w.Now
			other.exitCode = killedCode
		}
	}
}

// notifyWatcher sends the states of the containers to a daemon that lacks them.
func (g *Guest) notifyWatcher() {
	daemon := g.Machine.Daemon
	if daemon == nil {
		return
	}

	var reports []vmm.ContainerReport
	for _, container := range g.Containers {
		reports = append(reports, container.ContainerReport)
	}
	if g.watcher != daemon.PID || !slices.Equal(reports, g.watched) {
		g.watcher = daemon.PID
		g.watched = reports
		g.Machine.NotifyChange(g.Dir)
	}
}
