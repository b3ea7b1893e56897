package rpc

import (
	"cmp"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/proto/blixard/log/v1/logv1connect"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/peer"
)

// methodRights has the right that each method of the public API requires at least. A change may
// require more: see cluster.State.AllowedCommand.
var methodRights = invertRights(map[cluster.Right][]string{
	cluster.Login: {"Login"},
	cluster.Known: {"CheckAccess", "GetAuthority", "GetRevision"},
	cluster.View: {
		"GetVM", "ListVMs", "WaitVM", "ListVMGenerations", "ExplainVM", "StreamVMLogs", "ListVMStats",
		"GetImage", "ListImages", "ListKernels", "GetNetwork", "ListNetworks", "ListEvents", "Watch",
		"GetCluster", "GetSettings", "GetPins", "GetNode", "ListNodes", "PlanNodeDrain",
		"GetSnapshot", "ListSnapshots", "GetVolume", "ListVolumes", "ListLeftDisks",
		"EnsureHostKey", // a new key requires more
	},
	cluster.Operate: {
		"StartVM", "StopVM", "RestartVM", "PauseVM", "ResumeVM", "MigrateVM", "CancelVMMigration",
		"CordonNode", "UncordonNode", "DrainNode", "RestoreNode", "CreateSession", "RenewSession", "DeleteSession",
	},
	cluster.Edit: {
		"CreateVM", "UpdateVM", "DeleteVM", "RollbackVM",
		"UploadImage", "NameImage", "DownloadImage", "PullImage", "ImportImage", "DeleteImage",
		"CreateSnapshot", "UpdateSnapshot", "DeleteSnapshot", "RestoreSnapshot", "CloneSnapshot", "ReadSnapshot",
		"CreateVolume", "UpdateVolume", "DeleteVolume", "ReadDisk", "WriteVolume", "AttachLeftDisk", "DeleteLeftDisk",
	},
	cluster.Exec: {"ExecVM", "CopyToVM", "CopyFromVM", "WriteVMConsole"},
	// A hypervisor trusts the device state in a snapshot.
	cluster.ReachHost: {"BuildVM", "EvaluateFlake", "WriteSnapshot"},
	cluster.Administer: {
		"CreateCluster", "JoinCluster", "RejoinCluster", "BackupCluster", "RestoreCluster", "ConfirmClusterOff",
		"RemoveNode", "UpdateNode", "ConfirmNodeOff", "UpdateSettings", "SetPins", "SetKernel",
		"CreateNetwork", "UpdateNetwork", "DeleteNetwork",
		"CreateToken", "ListTokens", "DeleteToken", "ListUsers", "SetUserRole", "DeleteUser", "ReplaceAuthority",
	},
})

// pathRights has the rights for all other paths, except those that only servers may call.
var pathRights = invertRights(map[cluster.Right][]string{
	cluster.View: {watchPath, metricsPath},
	cluster.Join: {logv1connect.MemberServiceAddMemberProcedure},
	cluster.AsNode: {
		logv1connect.MemberServiceReadmitProcedure, logv1connect.MemberServiceRenewCertificateProcedure,
		logv1connect.MemberServiceIssueTicketProcedure, logv1connect.ArtifactServiceDownloadProcedure,
		closurePath, directoryPath, hostKeyPath, peer.PassagePath,
	},
})

func invertRights(lists map[cluster.Right][]string) map[string]cluster.Right {
	rights := map[string]cluster.Right{}
	for right, names := range lists {
		for _, name := range names {
			rights[name] = right
		}
	}
	return rights
}

// rightFor returns the right that a path requires.
func rightFor(path string) cluster.Right {
	switch {
	case strings.HasPrefix(path, "/blixard.v1."):
		return cmp.Or(methodRights[Method(path)], cluster.Administer)
	case strings.HasPrefix(path, "/grpc.reflection."):
		return cluster.Known
	}
	return cmp.Or(pathRights[path], cluster.AsServer)
}

// recoveryPaths are open to the owner of a server, who can read its disk anyway. They help after
// the loss of all admins, or of the quorum.
var recoveryPaths = map[string]bool{
	blixardv1connect.AccessServiceSetUserRoleProcedure:    true,
	blixardv1connect.ClusterServiceBackupClusterProcedure: true,
}
