package cluster

import (
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
)

var auditTexts = map[logv1.AuditKind]*text.Template{
	logv1.AuditKind_AUDIT_KIND_EXEC:      text.AuditExec,
	logv1.AuditKind_AUDIT_KIND_ATTACH:    text.AuditAttach,
	logv1.AuditKind_AUDIT_KIND_COPY_TO:   text.AuditCopyTo,
	logv1.AuditKind_AUDIT_KIND_COPY_FROM: text.AuditCopyFrom,
	logv1.AuditKind_AUDIT_KIND_CONSOLE:   text.AuditConsole,
	logv1.AuditKind_AUDIT_KIND_SIGNAL:    text.AuditSignal,
	logv1.AuditKind_AUDIT_KIND_PROCESSES: text.AuditProcesses,
}

// lateAuditEvent is the delay from which an audit event tells when the access began, in nanoseconds.
const lateAuditEvent = 5 * record.Second

// recordAuditEvent adds the event that a user has entered a VM, or has got an export. Viewers read it, so it has no arguments or paths.
func (tx *tx) recordAuditEvent(op *logv1.RecordAuditEventOp) *logv1.Response {
	var lateness string
	if delay := tx.cmd.WallTime - op.GetWallTime(); delay >= lateAuditEvent {
		lateness = "; " + text.AuditWasEarlier.With(delay/record.Second)
	}

	if message := describeExport(op); message != "" {
		tx.eventBy(op.Principal, vocab.EventDataExported, "", "", "", message+lateness)
		return nil
	}

	template := auditTexts[op.GetKind()]
	if template == nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.OperationUnknown)
	}
	vm, _ := bootspec.SplitName(op.Name)
	tx.eventBy(op.Principal, vocab.EventVMEntered, vm, op.VmUid, op.Node, template.With(op.Principal, op.Name)+lateness)
	return nil
}

// describeExport returns the message for the event of an export, or "" for any other kind.
func describeExport(op *logv1.RecordAuditEventOp) string {
	switch op.GetKind() {
	case logv1.AuditKind_AUDIT_KIND_EXPORT_STATE:
		return text.ExportState.With(op.Principal)
	case logv1.AuditKind_AUDIT_KIND_EXPORT_SHEET:
		return text.ExportSheet.With(op.Principal)
	case logv1.AuditKind_AUDIT_KIND_EXPORT_DISK:
		return text.ExportDisk.With(op.Principal, op.Name)
	case logv1.AuditKind_AUDIT_KIND_EXPORT_IMAGE:
		return text.ExportImage.With(op.Principal, op.Name)
	case logv1.AuditKind_AUDIT_KIND_EXPORT_FILES:
		return text.ExportFiles.With(op.Principal, op.Name)
	case logv1.AuditKind_AUDIT_KIND_EXPORT_OTHER:
		return text.ExportOther.With(op.Principal, op.Name)
	}
	return ""
}
