package gate

import (
	"context"
	"maps"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// An answer that a viewer may not read counts as an export of secrets or data, unless there is a reason against that.
// So a new call leaves an event and a log line even if its author has not thought of them.

// notExports has the methods whose answers need no event, although viewers can't call them and they have no request id.
var notExports = []string{
	// These are changes, which have their own events.
	"CreateCluster", "JoinCluster", "RejoinCluster", "RestoreCluster", "RecoverCluster", "RestoreBackup", "RestoreDisk",
	"CreateToken", "ReplaceAuthority", "DeleteBackups",
	// These return only progress, or a resource that viewers can read too.
	"UploadImage", "PullImage", "ImportImage", "PrefetchImage", "WriteVolume", "DeleteOrphanedDisk", "UploadClosure", "UnblockService",
	// Their handlers record an audit event, with the VM.
	"ExecVM", "SignalVM", "ListVMProcesses", "CopyToVM", "CopyFromVM", "WriteVMConsole",
	// These return names, plans and statistics.
	"PlanVMs", "PlanRecovery", "EvaluateFlake", "FindMissingPaths", "InspectImport", "GetRestore", "ListTokens", "ListUsers", "ProfileNode", "VerifyRevocations",
	"MeasureShares", "AcceptShare",
}

// ExportOf returns the audit event for the answer to a request, or nil if that answer is not an export.
func ExportOf(path string, request any) *logv1.RecordAuditEventOp {
	// A change returns the resource that it has changed, and the request log has its user.
	if _, isChange := request.(interface{ GetRequestId() string }); isChange {
		return nil
	}
	isRestricted := IsPublic(path) && RightFor(path).Role() > logv1.Role_ROLE_VIEWER
	if !isRestricted || slices.Contains(notExports, Method(path)) {
		return nil
	}

	switch req := request.(type) {
	case *blixardv1.BackupClusterRequest:
		return &logv1.RecordAuditEventOp{Kind: logv1.AuditKind_AUDIT_KIND_EXPORT_STATE}
	case *blixardv1.GetRecoverySheetRequest:
		return &logv1.RecordAuditEventOp{Kind: logv1.AuditKind_AUDIT_KIND_EXPORT_SHEET}
	case *blixardv1.GetProjectFilesRequest:
		return &logv1.RecordAuditEventOp{Kind: logv1.AuditKind_AUDIT_KIND_EXPORT_FILES, Name: Truncate(req.Project)}
	case *blixardv1.ReadShareRequest:
		return &logv1.RecordAuditEventOp{Kind: logv1.AuditKind_AUDIT_KIND_EXPORT_DISK, Name: Truncate(req.Name + req.Path)}
	case *blixardv1.DownloadImageRequest:
		return &logv1.RecordAuditEventOp{Kind: logv1.AuditKind_AUDIT_KIND_EXPORT_IMAGE, Name: Truncate(req.Name)}
	case *blixardv1.ReadDiskRequest:
		name := req.Volume
		if req.Vm != "" { // the handler ignores the volume then
			name = req.Vm + "/" + req.Disk
		}
		return &logv1.RecordAuditEventOp{Kind: logv1.AuditKind_AUDIT_KIND_EXPORT_DISK, Name: Truncate(name)}
	}
	return &logv1.RecordAuditEventOp{Kind: logv1.AuditKind_AUDIT_KIND_EXPORT_OTHER, Name: Method(path)}
}

// A program that repeats one export must not push all other events out. Beyond this rate, only the log has the repetitions.
const (
	maxEventsPerWindow = 3
	exportWindowLength = 10 * time.Minute
)

type exportKey struct {
	principal, name string
	kind            logv1.AuditKind
}

type exportWindow struct {
	start  time.Time
	events int
}

// Export records that the caller in ctx gets a result of ExportOf. After an error, nothing may be sent to the caller.
func (v *Auditor) Export(ctx context.Context, export *logv1.RecordAuditEventOp) error {
	key := exportKey{principal: CallerOf(ctx).Name, name: export.Name, kind: export.Kind}
	writeLog := func() {
		v.log.Info("a user exports secrets or data", "user", key.principal, "kind", key.kind.String(), "name", key.name)
	}
	if v.isWindowFull(key) {
		writeLog()
		return nil
	}

	return v.record(ctx, export, func() {
		writeLog()
		v.countEvent(key)
	})
}

func (v *Auditor) isWindowFull(key exportKey) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	maps.DeleteFunc(v.exports, func(_ exportKey, window exportWindow) bool { return time.Since(window.start) >= exportWindowLength })
	return v.exports[key].events >= maxEventsPerWindow
}

func (v *Auditor) countEvent(key exportKey) {
	v.mu.Lock()
	defer v.mu.Unlock()
	window, isOpen := v.exports[key]
	if !isOpen {
		window.start = time.Now()
	}
	window.events++
	v.exports[key] = window
}
