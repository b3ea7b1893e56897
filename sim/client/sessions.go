package client

import (
	"fmt"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
)

// Some clients use a session to take a snapshot or create a volume temporarily. Half of
// the sessions are abandoned, and some are renewed too late. Nothing of them may remain when the
// world has converged.

// session is a client's sequence of operations in one session.
type session struct {
	*client
	id        uint64
	stepsLeft int
}

// runSessions makes a client use one session after the other, until the world is healed.
func (c *client) runSessions() {
	c.afterThinking(func() {
		steps := 1 + c.choice.IntN(6)
		c.beginOp(&Operation{Verb: BeginSession}, func(op *Operation) {
			if op.session == 0 {
				c.runSessions()
				return
			}
			s := &session{client: c, id: op.session, stepsLeft: steps}
			s.afterThinking(s.runStep)
		})
	})
}

func (s *session) runStep() {
	if s.stepsLeft == 0 {
		s.endOrAbandon()
		return
	}
	s.stepsLeft--

	vm := fmt.Sprintf("vm%d", s.choice.IntN(s.workload.Names))
	verb := chance.Pick(s.choice, RenewSession, SessionSnapshot, SessionVolume)
	s.beginOp(&Operation{Verb: verb, Name: vm, session: s.id}, func(*Operation) {
		s.afterThinking(s.runStep)
	})
}

// endOrAbandon leaves the session, and continues with the next one.
func (s *session) endOrAbandon() {
	if s.choice.IntN(2) == 0 {
		s.w.CountEvent("SessionAbandoned")
		s.runSessions()
		return
	}
	s.beginOp(&Operation{Verb: EndSession, session: s.id}, func(*Operation) { s.runSessions() })
}

// sessionCommand returns the command of a session operation.
func (op *Operation) sessionCommand() *logv1.Command {
	name := fmt.Sprintf("%s-for-%d", op.Name, op.session)

	var cmd *logv1.Command
	switch op.Verb {
	case RenewSession, EndSession: // these are about the session, and not part of it
		return commandOf(&logv1.SessionOp{Id: op.session, End: op.Verb == EndSession})
	case BeginSession:
		cmd = commandOf(&logv1.SessionOp{})
	case SessionSnapshot:
		cmd = commandOf(&logv1.CreateSnapshotOp{Name: name, Vm: op.Name})
	case SessionVolume:
		cmd = commandOf(&logv1.CreateVolumeOp{Name: name, Spec: &logv1.VolumeSpec{SizeMib: 64}})
	}
	cmd.Session = op.session
	return cmd
}
