package cluster

import (
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
)

var visitTexts = map[logv1.VisitKind]*text.Template{
	logv1.VisitKind_VISIT_KIND_EXEC:      text.VisitExec,
	logv1.VisitKind_VISIT_KIND_ATTACH:    text.VisitAttach,
	logv1.VisitKind_VISIT_KIND_COPY_TO:   text.VisitCopyTo,
	logv1.VisitKind_VISIT_KIND_COPY_FROM: text.VisitCopyFrom,
	logv1.VisitKind_VISIT_KIND_CONSOLE:   text.VisitConsole,
	logv1.VisitKind_VISIT_KIND_SIGNAL:    text.VisitSignal,
}

// lateVisit is the delay from which the event of a visit tells when the visit began, in nanoseconds.
const lateVisit = 5 * record.Second

// recordVisit adds the event that a user has entered a VM. Viewers read it, so it has no arguments or paths.
func (tx *tx) recordVisit(op *logv1.RecordVisitOp) *logv1.Response {
	template := visitTexts[op.GetKind()]
	if template == nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.OperationUnknown)
	}

	message := template.With(op.Principal, op.Name)
	if delay := tx.cmd.WallTime - op.WallTime; delay >= lateVisit {
		message += "; " + text.VisitWasEarlier.With(delay/record.Second)
	}
	vm, _ := bootspec.SplitName(op.Name)
	tx.eventBy(op.Principal, vocab.EventVMEntered, vm, op.VmUid, op.Node, message)
	return nil
}
