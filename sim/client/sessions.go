package client

import (
	"fmt"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
)

// Some clients use a session to pause a VM, take a snapshot or create a volume temporarily. Half of
// the sessions are abandoned, and some are renewed too late. Nothing of them may remain when the
// world has converged.

// session is a client's sequence of operations in one session.
type session struct {
	*client
	id    uint64
	steps int
}

// runSessions makes a client use one session after the other, until the world is healed.
func (c *client) runSessions() {
	c.afterThinking(func() {
		e := &session{client: c, steps: 1 + c.choice.IntN(6)}
		c.beginOp(&Operation{Verb: BeginSession}, func(op *Operation) {
			e.id = op.session
			if e.id == 0 {
				c.runSessions()
				return
			}
			e.nextSessionStep()
		})
	})
}

func (e *session) nextSessionStep() {
	e.afterThinking(func() {
		e.steps--
		if e.steps < 0 {
			if e.choice.IntN(2) == 0 {
				e.w.CountEvent("SessionAbandoned")
				e.runSessions()
				return
			}
			e.beginOp(&Operation{Verb: EndSession, session: e.id}, func(*Operation) { e.runSessions() })
			return
		}
		vm := fmt.Sprintf("vm%d", e.choice.IntN(e.workload.Names))
		op := &Operation{Verb: chance.Pick(e.choice, RenewSession, SessionPause, SessionPause, SessionSnapshot, SessionVolume), Name: vm, session: e.id}
		e.beginOp(op, func(op *Operation) {
			if op.Verb == SessionPause && op.VM.GetPauseSession() == e.id {
				e.w.CountEvent("PausedInSession")
			}
			e.nextSessionStep()
		})
	})
}

// sessionCommand returns the command of a session operation.
func (op *Operation) sessionCommand() *logv1.Command {
	name := fmt.Sprintf("%s-for-%d", op.Name, op.session)
	cmd := &logv1.Command{Session: op.session}
	switch op.Verb {
	case BeginSession:
		cmd.Op = &logv1.Command_SessionOp{SessionOp: &logv1.SessionOp{}}
	case RenewSession, EndSession:
		cmd.Session = 0
		cmd.Op = &logv1.Command_SessionOp{SessionOp: &logv1.SessionOp{Id: op.session, End: op.Verb == EndSession}}
	case SessionPause:
		cmd.Op = &logv1.Command_Pause{Pause: &logv1.PauseOp{Name: op.Name, Paused: true}}
	case SessionSnapshot:
		cmd.Op = &logv1.Command_CreateSnapshot{CreateSnapshot: &logv1.CreateSnapshotOp{Name: name, Vm: op.Name}}
	case SessionVolume:
		cmd.Op = &logv1.Command_CreateVolume{CreateVolume: &logv1.CreateVolumeOp{Name: name, Spec: &logv1.VolumeSpec{SizeMib: 64}}}
	}
	return cmd
}
