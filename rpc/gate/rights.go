package gate

import (
	"cmp"
	"strings"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/proto/blixard/host/v1/hostv1connect"
	"github.com/blixard/blixard/proto/blixard/log/v1/logv1connect"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
)

// The paths that are not procedures of a Connect service.
const (
	HealthPath  = "/healthz"
	MetricsPath = "/metrics"
	// WatchPath serves Watch as JSON, with one message per line.
	WatchPath = "/v1/watch"
	// MigrationPath is upgraded to the stream of a live migration.
	MigrationPath = "/blixard.migration/v1"
	// RestoredPath takes the proof that the cluster was restored. The path is open, because its handler verifies the proof.
	RestoredPath = "/blixard.restored/v1"
)

const grpcHealthPath = "/grpc.health.v1.Health/Check"

// isOpenPath reports whether anyone may use a path, without a key or a token.
func isOpenPath(path string) bool {
	return path == HealthPath || path == grpcHealthPath || path == RestoredPath
}

// methodRights has the right that each method of the public API requires at least. A change may
// require more: see cluster.State.AllowedCommand.
var methodRights = invertRights(map[access.Right][]string{
	access.Login: {"Login"},
	access.Known: {"CheckAccess", "GetAuthority", "GetRevision"},
	access.View: {
		"GetVM", "ListVMs", "WaitVM", "ListVMGenerations", "ExplainVM", "StreamVMLogs", "ListVMStats",
		"GetImage", "ListImages", "ListKernels", "GetNetwork", "ListNetworks", "ListEvents", "Watch",
		"GetCluster", "GetSettings", "GetPins", "GetNode", "ListNodes", "PlanNodeDrain", "RehearseLoss",
		"GetSnapshot", "ListSnapshots", "GetVolume", "ListVolumes", "ListOrphanedDisks", "GetAddress", "ListAddresses",
		"GetSecret", "ListSecrets", "GetBackupStatus", "ListBackups", "ListAlerts", "GetIngress", "CheckFirewalls",
		"ReadStatsHistory", "GetLock", "GetOrphanedDisk", "ForecastTrash", "MeasureSpace", "GetCheckerImage", "ListBlockedServices",
		"EnsureHostKey", // a new key requires more
	},
	access.Operate: {
		"StartVM", "StopVM", "RestartVM", "PauseVM", "ResumeVM", "MigrateVM", "CancelVMMigration",
		"CordonNode", "UncordonNode", "DrainNode", "CreateSession", "RenewSession", "DeleteSession", "StartBackups",
	},
	access.Edit: {
		"CreateVM", "BatchCreateVMs", "UpdateVM", "DeleteVM", "RollbackVM", "PlanVMs", "CreateSecret", "DeleteSecret",
		"UploadImage", "NameImage", "DownloadImage", "PullImage", "ImportImage", "PrefetchImage", "DeleteImage",
		"CreateSnapshot", "UpdateSnapshot", "DeleteSnapshot", "RestoreSnapshot", "CloneSnapshot",
		"CreateVolume", "UpdateVolume", "RecoverVolume", "VerifyVolume", "RepairVolume", "DeleteVolume",
		"ReadDisk", "WriteVolume", "AdoptOrphanedDisk", "DeleteOrphanedDisk",
	},
	access.Exec: {"ExecVM", "SignalVM", "ListVMProcesses", "CopyToVM", "CopyFromVM", "WriteVMConsole"},
	// A hypervisor trusts the device state in a snapshot.
	access.ReachHost: {"BuildVM", "InspectImport", "AcceptShare", "EvaluateFlake", "FindMissingPaths", "UploadClosure"},
	access.Administer: {
		"CreateCluster", "JoinCluster", "RejoinCluster", "BackupCluster",
		"RestoreCluster", "GetRestore", "ReviewAccess", "ConfirmClusterOff", "AcceptDisks", "PlanRecovery", "RecoverCluster",
		"RemoveNode", "PromoteNode", "DemoteNode", "UpdateNode", "ConfirmNodeOff", "ProfileNode", "UpdateSettings", "SetPins", "SetKernel",
		"CreateNetwork", "UpdateNetwork", "AllowHostPorts", "DeleteNetwork", "AddAddress", "UpdateAddress", "DeleteAddress",
		"EnableBackups", "DisableBackups", "AcceptBackupLoss", "GetRecoverySheet", "RestoreBackup", "RestoreDisk", "SetWebhook", "AcceptNodeAddresses",
		"GetProjectFiles", "ResumePruning", "DeleteBackups", "MeasureShares", "ReadShare", "UnblockService",
		"CreateToken", "ListTokens", "DeleteToken", "ListUsers", "SetUserRole", "DeleteUser", "ReplaceAuthority", "VerifyRevocations",
	},
})

// pathRights has the rights for all other paths, except those that only servers may call.
var pathRights = invertRights(map[access.Right][]string{
	access.View: {WatchPath, MetricsPath},
	access.Join: {
		logv1connect.MemberServiceAddMemberProcedure,
		logv1connect.MemberServiceCheckAdmissionProcedure,
		logv1connect.MemberServiceReadmitProcedure,
	},
	access.AsNode: {
		logv1connect.MemberServiceRenewCertificateProcedure,
		logv1connect.MemberServiceIssueTicketProcedure,
		hostv1connect.HostServiceGetHostKeyProcedure,
		hostv1connect.HostServiceReadArtifactProcedure,
		hostv1connect.HostServiceListClosureProcedure,
		hostv1connect.HostServiceReadClosureProcedure,
		hostv1connect.HostServiceReadMovingVolumeProcedure,
		hostv1connect.HostServiceGetVMSecretProcedure,
		hostv1connect.HostServiceSaveTailsProcedure,
		MigrationPath,
	},
})

func invertRights(lists map[access.Right][]string) map[string]access.Right {
	rights := map[string]access.Right{}
	for right, names := range lists {
		for _, name := range names {
			rights[name] = right
		}
	}
	return rights
}

// RightFor returns the right that a path requires. A path that the tables lack gets the strictest right of its
// kind, so that a forgotten entry opens nothing.
func RightFor(path string) access.Right {
	switch {
	case strings.HasPrefix(path, "/blixard.v1."):
		return cmp.Or(methodRights[Method(path)], access.Administer)
	case strings.HasPrefix(path, "/grpc.reflection."):
		return access.Known
	}
	return cmp.Or(pathRights[path], access.AsServer)
}

// recoveryPaths are open to the owner of a server, who can read its disk anyway. They help after
// the loss of all admins, or of the quorum.
var recoveryPaths = map[string]bool{
	blixardv1connect.AccessServiceSetUserRoleProcedure:    true,
	blixardv1connect.ClusterServiceBackupClusterProcedure: true,
}

// setupPaths are open to the local users of a host, who have no role by default. 'cluster join' and 'doctor' need them,
// and each host has its peers and the published ports anyway.
var setupPaths = map[string]bool{
	blixardv1connect.NodeServiceListNodesProcedure:         true,
	blixardv1connect.NetworkServiceCheckFirewallsProcedure: true,
}

// localProcedures concern the called node itself.
var localProcedures = map[string]bool{
	hostv1connect.HostServiceReadArtifactProcedure: true,

	blixardv1connect.ClusterServiceGetClusterProcedure:     true,
	blixardv1connect.ClusterServiceCreateClusterProcedure:  true,
	blixardv1connect.ClusterServiceJoinClusterProcedure:    true,
	blixardv1connect.ClusterServiceRejoinClusterProcedure:  true,
	blixardv1connect.ClusterServiceRestoreClusterProcedure: true,

	blixardv1connect.RecoveryServicePlanRecoveryProcedure:   true,
	blixardv1connect.RecoveryServiceRecoverClusterProcedure: true,
}

// NeedsServer reports whether a host must forward the requests for a path to a server.
func NeedsServer(path string) bool {
	if localProcedures[path] {
		return false
	}
	return IsPublic(path) || strings.HasPrefix(path, "/blixard.log.v1.")
}

// IsPublic reports whether a path belongs to the public API.
func IsPublic(path string) bool {
	return strings.HasPrefix(path, "/blixard.v1.") || path == WatchPath
}

// Method returns the short name of a procedure: CreateVM, or Member.AddMember between nodes.
func Method(procedure string) string {
	service, method, _ := strings.Cut(procedure, "Service/")
	if IsPublic(procedure) {
		return method
	}
	afterPackage := strings.LastIndexByte(service, '.') + 1
	return service[afterPackage:] + "." + method
}
