package sim

import (
	"fmt"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Some clients use a session to pause a VM, take a snapshot or create a volume temporarily. Half of
// the sessions are abandoned, and some are renewed too late. Nothing of them may remain when the
// world has converged.

// errand is a client's sequence of operations in one session.
type errand struct {
	*client
	id    uint64
	steps int
}

// runErrands lets a client do one errand after the other, while faults strike.
func (c *client) runErrands() {
	c.afterThinking(func() {
		e := &errand{client: c, steps: 1 + c.choice.IntN(6)}
		c.beginOp(&Operation{Verb: BeginSession}, func(op *Operation) {
			if e.id = op.session; e.id == 0 {
				c.runErrands()
				return
			}
			e.nextSessionStep()
		})
	})
}

func (e *errand) nextSessionStep() {
	e.afterThinking(func() {
		if e.steps--; e.steps < 0 {
			if e.choice.IntN(2) == 0 {
				e.w.countEvent("GaveUp")
				e.runErrands()
				return
			}
			e.beginOp(&Operation{Verb: EndSession, session: e.id}, func(*Operation) { e.runErrands() })
			return
		}
		vm := fmt.Sprintf("vm%d", e.choice.IntN(e.mix.Names))
		op := &Operation{Verb: pickOne(e.choice, RenewSession, PauseFor, PauseFor, SnapshotFor, VolumeFor), Name: vm, session: e.id}
		e.beginOp(op, func(op *Operation) {
			if op.Verb == PauseFor && op.VM.GetPauseSession() == e.id {
				e.w.countEvent("PausedFor")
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
	case PauseFor:
		cmd.Op = &logv1.Command_Pause{Pause: &logv1.PauseOp{Name: op.Name, Paused: true}}
	case SnapshotFor:
		cmd.Op = &logv1.Command_CreateSnapshot{CreateSnapshot: &logv1.CreateSnapshotOp{Name: name, Vm: op.Name}}
	case VolumeFor:
		cmd.Op = &logv1.Command_CreateVolume{CreateVolume: &logv1.CreateVolumeOp{Name: name, Spec: &logv1.VolumeSpec{SizeMib: 64}}}
	}
	return cmd
}
