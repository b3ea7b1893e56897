package guestconn

import (
	"context"
	"slices"
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/guest/agent"
)

// SendContainerAction passes a StartContainer or a StopContainer to the agent of the VM in a run directory.
func (a *Agents) SendContainerAction(ctx context.Context, action vmm.Action, run string) error {
	ctx, cancel := context.WithTimeout(ctx, agentCallTimeout)
	defer cancel()

	return a.WithConn(ctx, run, func(c *agent.Client) error {
		if action.Verb == vmm.StartContainer {
			return c.StartContainer(ctx, action.Container, agent.Start(action.ContainerStart))
		}
		grace := time.Duration(action.GraceMs) * time.Millisecond
		return c.StopContainer(ctx, action.Container, action.ContainerStart.Attempt, grace)
	})
}

// WatchContainers calls report with one entry for each name, as soon as the agent responds and after changes, until ctx
// ends. It reconnects by itself. If a guest changes its report too often, only the newest one is passed on.
func (a *Agents) WatchContainers(ctx context.Context, run string, names []string, report func([]vmm.ContainerReport)) {
	newest := make(chan []agent.ContainerState, 1)
	go func() {
		defer close(newest)
		for ctx.Err() == nil {
			a.watchForAWhile(ctx, run, newest)
			ctxtime.Sleep(ctx, agentRetry)
		}
	}()

	limit := rateLimit{burst: reportsPerContainer * len(names)}
	var last []agent.ContainerState
	for states := range newest {
		if last != nil && slices.Equal(states, last) {
			continue
		}
		last = states
		report(reportsOf(names, states))
		ctxtime.Sleep(ctx, limit.delayAfter(time.Now()))
	}
}

// watchLifetime limits one watch, because a broken connection is as silent as a pod in which nothing happens.
const watchLifetime = 15 * time.Second

// watchForAWhile keeps the agent's newest report in a channel with one slot.
func (a *Agents) watchForAWhile(ctx context.Context, run string, newest chan []agent.ContainerState) {
	// A ping that times out replaces the connection.
	if err := a.WaitUntilUp(ctx, run, func() bool { return true }); err != nil {
		return
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer time.AfterFunc(watchLifetime, cancel).Stop()

	replace := func(states []agent.ContainerState) {
		select {
		case <-newest:
		default:
		}
		newest <- states
	}
	_ = a.WithConn(ctx, run, func(c *agent.Client) error { return c.WatchContainers(ctx, replace) }) // each watch ends with an error
}

// reportsOf returns a consistent report for each name, whatever the guest has sent.
func reportsOf(names []string, states []agent.ContainerState) []vmm.ContainerReport {
	reports := make([]vmm.ContainerReport, len(names))
	for _, state := range states {
		i := slices.Index(names, state.Name)
		if i < 0 || state.Attempt == 0 {
			continue
		}

		reports[i] = vmm.ContainerReport{
			ContainerStart: vmm.ContainerStart(state.Start),
			Ready:          state.Phase == agent.Running,
			AskedToStop:    state.StopRequested,
		}
		if state.Phase == agent.Exited {
			reports[i].Exit = driver.ExitOf(state.Exit)
		}
	}
	return reports
}

// Each report may become an entry in the cluster's log. A guest may send enough of them at once for a start and a restart of
// each container, and then one in each reportInterval.
const (
	reportsPerContainer = 6
	reportInterval      = time.Second
)

// rateLimit is a token bucket for reports.
type rateLimit struct {
	burst  int
	fullAt time.Time
}

// delayAfter counts a report, and returns how long the next one must wait.
func (l *rateLimit) delayAfter(now time.Time) time.Duration {
	debt := max(l.fullAt.Sub(now), 0) + reportInterval
	l.fullAt = now.Add(debt)
	return max(debt-time.Duration(l.burst)*reportInterval, 0)
}
