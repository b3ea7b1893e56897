package web

import (
	"context"
	"errors"
	"net/http"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	v1 "github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/client"
)

type route struct {
	procedure string
	handler   http.Handler
}

// clusterRoutes returns the calls of the public API that the page uses. Only their messages are passed on, and no headers.
func clusterRoutes(c *client.Client) []route {
	api := c.API
	return []route{
		unary(v1.AccessServiceCheckAccessProcedure, api.Access.CheckAccess),
		unary(v1.AddressServiceListAddressesProcedure, api.Address.ListAddresses),
		unary(v1.AlertServiceListAlertsProcedure, api.Alert.ListAlerts),
		unary(v1.BackupServiceGetBackupStatusProcedure, api.Backup.GetBackupStatus),
		unary(v1.BackupServiceListBackupsProcedure, api.Backup.ListBackups),
		unary(v1.BackupServiceStartBackupsProcedure, api.Backup.StartBackups),
		unary(v1.ClusterServiceGetClusterProcedure, api.Cluster.GetCluster),
		unary(v1.DiskServiceListOrphanedDisksProcedure, api.Disk.ListOrphanedDisks),
		unary(v1.DiskServiceDeleteOrphanedDiskProcedure, api.Disk.DeleteOrphanedDisk),
		unary(v1.DiskServiceForecastTrashProcedure, api.Disk.ForecastTrash),
		unary(v1.EventServiceListEventsProcedure, api.Event.ListEvents),
		unary(v1.GuestServiceWriteVMConsoleProcedure, api.Guest.WriteVMConsole),
		unary(v1.ImageServiceListImagesProcedure, api.Image.ListImages),
		unary(v1.ImageServiceDeleteImageProcedure, api.Image.DeleteImage),
		unary(v1.IngressServiceGetIngressProcedure, api.Ingress.GetIngress),
		unary(v1.NetworkServiceListNetworksProcedure, api.Network.ListNetworks),
		unary(v1.NetworkServiceCreateNetworkProcedure, api.Network.CreateNetwork),
		unary(v1.NetworkServiceDeleteNetworkProcedure, api.Network.DeleteNetwork),
		unary(v1.NodeServiceListNodesProcedure, api.Node.ListNodes),
		unary(v1.NodeServiceGetNodeProcedure, api.Node.GetNode),
		unary(v1.NodeServiceCordonNodeProcedure, api.Node.CordonNode),
		unary(v1.NodeServiceUncordonNodeProcedure, api.Node.UncordonNode),
		unary(v1.NodeServicePlanNodeDrainProcedure, api.Node.PlanNodeDrain),
		unary(v1.NodeServiceDrainNodeProcedure, api.Node.DrainNode),
		unary(v1.NodeServiceRehearseLossProcedure, api.Node.RehearseLoss),
		unary(v1.NodeServiceReadStatsHistoryProcedure, api.Node.ReadStatsHistory),
		unary(v1.SnapshotServiceListSnapshotsProcedure, api.Snapshot.ListSnapshots),
		unary(v1.SnapshotServiceCreateSnapshotProcedure, api.Snapshot.CreateSnapshot),
		unary(v1.SnapshotServiceRestoreSnapshotProcedure, api.Snapshot.RestoreSnapshot),
		unary(v1.SnapshotServiceCloneSnapshotProcedure, api.Snapshot.CloneSnapshot),
		unary(v1.SnapshotServiceDeleteSnapshotProcedure, api.Snapshot.DeleteSnapshot),
		unary(v1.VMServiceGetVMProcedure, api.VM.GetVM),
		unary(v1.VMServiceExplainVMProcedure, api.VM.ExplainVM),
		unary(v1.VMServiceStartVMProcedure, api.VM.StartVM),
		unary(v1.VMServiceStopVMProcedure, api.VM.StopVM),
		unary(v1.VMServiceRestartVMProcedure, api.VM.RestartVM),
		unary(v1.VMServicePauseVMProcedure, api.VM.PauseVM),
		unary(v1.VMServiceResumeVMProcedure, api.VM.ResumeVM),
		unary(v1.VMServiceMigrateVMProcedure, api.VM.MigrateVM),
		unary(v1.VMServiceCancelVMMigrationProcedure, api.VM.CancelVMMigration),
		unary(v1.VMServiceRollbackVMProcedure, api.VM.RollbackVM),
		unary(v1.VMServiceBuildVMProcedure, api.VM.BuildVM),
		unary(v1.VMServiceDeleteVMProcedure, api.VM.DeleteVM),
		unary(v1.VolumeServiceListVolumesProcedure, api.Volume.ListVolumes),
		unary(v1.VolumeServiceCreateVolumeProcedure, api.Volume.CreateVolume),
		unary(v1.VolumeServiceUpdateVolumeProcedure, api.Volume.UpdateVolume),
		unary(v1.VolumeServiceDeleteVolumeProcedure, api.Volume.DeleteVolume),

		unary(v1.AccessServiceCreateTokenProcedure, only(invitesNode, api.Access.CreateToken)),
		unary(v1.NodeServiceConfirmNodeOffProcedure, only(namesOutage, api.Node.ConfirmNodeOff)),
		unary(v1.VMServicePlanVMsProcedure, only(plansForPage, api.VM.PlanVMs)),
		unary(v1.VMServiceCreateVMProcedure, only(runsImage, api.VM.CreateVM)),
		unary(v1.VMServiceUpdateVMProcedure, only(resizes, api.VM.UpdateVM)),

		stream(v1.ImageServicePullImageProcedure, relay(api.Image.PullImage)),
		stream(v1.VMServiceStreamVMLogsProcedure, c.FollowLogs),
		stream(v1.WatchServiceWatchProcedure, inParts(c.FollowResources)),
	}
}

type unaryCall[Req, Res any] = func(context.Context, *Req) (*Res, error)

func unary[Req, Res any](procedure string, call unaryCall[Req, Res]) route {
	return route{procedure, connect.NewUnaryHandlerSimple(procedure, call, handlerOptions())}
}

// only limits a call to the requests that the page sends. Others could create a lasting login, or share local files with a VM.
func only[Req, Res any](isAllowed func(*Req) bool, call unaryCall[Req, Res]) unaryCall[Req, Res] {
	return func(ctx context.Context, req *Req) (*Res, error) {
		if !isAllowed(req) {
			return nil, connect.NewError(connect.CodePermissionDenied, errors.New("the web console does not pass this request on"))
		}
		return call(ctx, req)
	}
}

// invitesNode reports whether a request invites one machine for one hour.
func invitesNode(r *blixardv1.CreateTokenRequest) bool {
	allowed := &blixardv1.CreateTokenRequest{
		Kind:     blixardv1.TokenKind_TOKEN_KIND_NODE,
		NodeRole: r.NodeRole,
		Lifetime: durationpb.New(time.Hour),
	}
	return proto.Equal(r, allowed) // so that no other field is set
}

// runsImage reports whether a request creates a VM from a container image, without files or devices of its host.
func runsImage(r *blixardv1.CreateVMRequest) bool {
	if r.GetSpec().GetImage() == nil {
		return false
	}
	return len(r.Spec.Shares) == 0 && len(r.Spec.Devices) == 0
}

// plansForPage reports whether a request only tries what the forms for a new VM, volume or network send, or the empty
// update by which the page finds out whether a VM is guarded.
func plansForPage(r *blixardv1.PlanVMsRequest) bool {
	for _, change := range r.Changes {
		isOfForm := change.GetCreateVolume() != nil || change.GetCreateNetwork() != nil || runsImage(change.GetCreate())
		update := change.GetUpdate()
		isEmptyUpdate := proto.Equal(update, &blixardv1.UpdateVMRequest{Name: update.GetName()})
		if !isOfForm && !isEmptyUpdate {
			return false
		}
	}
	return true
}

// namesOutage reports whether a confirmation is limited to the outage that the user has seen. A form may stay open for hours.
func namesOutage(r *blixardv1.ConfirmNodeOffRequest) bool {
	return r.Uid != "" && r.UnreachableSince != nil
}

// resizes reports whether a request changes only the CPUs or the memory of a VM. An empty mask would not limit the update.
func resizes(r *blixardv1.UpdateVMRequest) bool {
	for _, path := range r.UpdateMask {
		if path != "spec.vcpus" && path != "spec.memory_bytes" {
			return false
		}
	}
	return len(r.UpdateMask) > 0
}
