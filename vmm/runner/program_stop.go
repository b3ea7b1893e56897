package runner

import (
	"context"
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/guest/agent"
)

// stopProgramTimeout limits how long a guest can block the actions of its VM.
const stopProgramTimeout = 5 * time.Second

// stopProgram passes the grace period of a Stop to the agent, which otherwise uses that of its start.
func (v *vm) stopProgram(ctx context.Context, a vmm.Action) {
	if a.StopOrder == nil || a.Assignment.GetSpec().GetBoot().GetProgram() == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, stopProgramTimeout)
	defer cancel()
	grace := time.Duration(a.StopOrder.GetStopGraceMs()) * time.Millisecond
	if err := v.h.agents.WithConn(ctx, v.paths.Run, func(c *agent.Client) error { return c.StopMain(ctx, grace) }); err != nil {
		v.h.cfg.Log.Debug("the agent has not confirmed a stop", "vm", a.Instance, "err", err) // the power button follows
	}
}
