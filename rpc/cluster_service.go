package rpc

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/resource"
)

// clusterService is ClusterService of the public API.
type clusterService struct{ *Server }

func (s clusterService) GetCluster(ctx context.Context, _ *blixardv1.GetClusterRequest) (*blixardv1.Cluster, error) {
	return toResponse(s.describeCluster(), "", s.checkLocalViewer(ctx))
}

// statusTimeout limits the check of a role, because the status is most needed when servers don't respond.
const statusTimeout = time.Second

// checkLocalViewer returns why a caller at the Unix socket may not view the cluster. The owner of
// the node needs no decision of a server.
func (s clusterService) checkLocalViewer(ctx context.Context) (err error) {
	c, st := callerOf(ctx), s.cfg.Backend.Status()
	if !c.local || st.Identity.ClusterID == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	if st.Identity.Server {
		var view *cluster.State
		if view, err = s.readState(ctx, true); err == nil {
			err = refusalError(view.Allowed(c.credential, cluster.View))
		}
	} else {
		err = s.checkViewerAtServer(ctx, c.credential.LocalUser)
	}
	if detail, _ := apierr.Refused(err); c.owner && detail.GetCode() != logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED {
		return nil
	}
	return err
}

func (s clusterService) checkViewerAtServer(ctx context.Context, localUser string) error {
	servers := client.Dial(ServerAddresses(s.cfg.Backend.Status()), s.cfg.TLS)
	defer servers.Close()
	servers.Silent = statusTimeout / 2
	ctx, call := connect.NewClientContext(ctx)
	call.RequestHeader().Set(localUserHeader, localUser)
	r, err := servers.API.Access.CheckAccess(ctx, &blixardv1.CheckAccessRequest{Verb: string(cluster.View)})
	if err != nil {
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "", "this host can't ask a server about your role", "run the command as root")
	}
	return refusalError(cluster.Principal{Name: r.Principal, Role: logv1.Role(r.Role)}.Allowed(cluster.View))
}

// describeCluster returns this node's view of its cluster.
func (s clusterService) describeCluster() *blixardv1.Cluster {
	st := s.cfg.Backend.Status()
	status := &blixardv1.ClusterStatus{Node: st.Identity.Name, Quorum: st.Quorum, Version: s.cfg.Version}
	out := &blixardv1.Cluster{Id: st.Identity.ClusterID, Generation: st.Identity.Generation, Status: status}
	nodes, unready, unsettled := st.Servers, func(*logv1.Node) string { return "" }, ""
	if st.Identity.Server && out.Id != "" {
		out.Revision, status.CommittedRevision = st.Applied, st.Committed
		// A node that is stopping has no state to show.
		if view, err := s.cfg.Backend.Read(context.Background(), true); err == nil && view != nil {
			nodes, unready, unsettled = nodesOf(view), view.Unready, view.UnsettledUntil()
			out.Revision, status.StateHash = view.Revision(), fmt.Sprintf("%016x", view.Hash())
		}
	}
	if ca := s.cfg.TLS.CA(); ca != nil {
		status.CertificateExpireTime, status.CaExpireTime = timestamppb.New(s.cfg.TLS.Certificate().NotAfter), timestamppb.New(ca.NotAfter)
	}
	status.Message = clusterSummary(st, nodes)
	if unsettled != "" {
		status.Message += " The cluster was restored from a backup: " + unsettled + "."
	}
	for _, n := range nodes {
		status.Nodes = append(status.Nodes, resource.Node(n, unready(n)))
		if n.Id == st.Leader {
			status.Leader = n.Name
		}
	}
	return out
}

func (s clusterService) GetRevision(context.Context, *blixardv1.GetRevisionRequest) (*blixardv1.GetRevisionResponse, error) {
	return toResponse(&blixardv1.GetRevisionResponse{Revision: s.cfg.Backend.Status().Applied}, "", s.checkMember())
}

func (s clusterService) CreateCluster(ctx context.Context, req *blixardv1.CreateClusterRequest) (*blixardv1.Cluster, error) {
	settings, refusal := resource.SettingsRecord(req.Settings)
	if err := cmp.Or(refusalError(refusal), s.checkNotMember(), checkAdvertise(req.Advertise)); err != nil {
		return toResponse[blixardv1.Cluster](nil, "", err)
	}
	if _, err := cluster.CompleteSettings(settings); err != nil {
		return toResponse[blixardv1.Cluster](nil, "", apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "settings", err.Error(), "leave a field empty for its default"))
	}
	ca, err := NewAuthority(req.Ca)
	if err == nil && req.Advertise != "" {
		err = s.cfg.Backend.OpenPort(ctx, req.Advertise)
	}
	if err == nil {
		err = s.cfg.Backend.Init(ctx, settings, ca)
	}
	return toResponse(s.describeCluster(), "", err)
}

func (s clusterService) JoinCluster(ctx context.Context, req *blixardv1.JoinClusterRequest) (*blixardv1.Cluster, error) {
	invitation, err := mtls.ParseToken(req.Token)
	if err != nil {
		err = apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "token", err.Error(), "copy the whole line that 'blixard node invite' prints")
	}
	if err = cmp.Or(s.checkNotMember(), err, checkAdvertise(req.Advertise)); err == nil {
		err = s.cfg.Backend.Join(ctx, invitation, req.Advertise)
	}
	return toResponse(s.describeCluster(), "", err)
}

func (s clusterService) RejoinCluster(ctx context.Context, req *blixardv1.RejoinClusterRequest) (*blixardv1.Cluster, error) {
	err := checkAddress("server", req.Server)
	if err == nil {
		err = s.cfg.Backend.Rejoin(ctx, req.Server)
	}
	return toResponse(s.describeCluster(), "", err)
}

func (s clusterService) RemoveNode(ctx context.Context, req *blixardv1.RemoveNodeRequest) (*blixardv1.Node, error) {
	return nodeService(s).changeNode(ctx, req, &logv1.Command{Op: &logv1.Command_RemoveNode{
		RemoveNode: &logv1.RemoveNodeOp{Name: req.Name, Lost: req.Lost || req.Evict, Off: req.Off, Evict: req.Evict}}})
}

func (s clusterService) GetSettings(ctx context.Context, _ *blixardv1.GetSettingsRequest) (*blixardv1.Settings, error) {
	view, err := s.readState(ctx, true) // also without a quorum
	if err != nil {
		return toResponse[blixardv1.Settings](nil, "", err)
	}
	return toResponse(resource.Settings(view.Settings()), "", nil)
}

func (s clusterService) UpdateSettings(ctx context.Context, req *blixardv1.UpdateSettingsRequest) (*blixardv1.Settings, error) {
	settings, refusal := resource.SettingsRecord(req.Settings)
	if refusal != nil {
		return toResponse[blixardv1.Settings](nil, "", refusalError(refusal))
	}
	return submitChange(ctx, s.Server, req, &logv1.Command{Op: &logv1.Command_SetSettings{SetSettings: &logv1.SetSettingsOp{Settings: settings}}},
		func(resp *logv1.Response) *blixardv1.Settings { return resource.Settings(resp.GetSettings()) })
}

func (s clusterService) GetPins(ctx context.Context, req *blixardv1.GetPinsRequest) (*blixardv1.Pins, error) {
	view, err := s.readState(ctx, req.Stale)
	if err != nil {
		return toResponse[blixardv1.Pins](nil, "", err)
	}
	return toResponse(resource.Pins(view.Meta().GetPins()), "", nil)
}

func (s clusterService) SetPins(ctx context.Context, req *blixardv1.SetPinsRequest) (*blixardv1.Pins, error) {
	pins := resource.PinsRecord(req.Pins)
	if err := refusalError(vmspec.ValidatePins(pins)); err != nil {
		return toResponse[blixardv1.Pins](nil, "", err)
	}
	return submitChange(ctx, s.Server, req, &logv1.Command{Op: &logv1.Command_SetPins{SetPins: &logv1.SetPinsOp{Pins: pins}}},
		func(*logv1.Response) *blixardv1.Pins { return resource.Pins(pins) })
}

func (s clusterService) BackupCluster(ctx context.Context, req *blixardv1.BackupClusterRequest, stream *connect.ServerStream[blixardv1.BackupClusterResponse]) error {
	return apierr.Wire(s.sendBackup(ctx, req.Stale, func(b []byte) error {
		return stream.Send(&blixardv1.BackupClusterResponse{Data: b})
	}), "")
}

func (s clusterService) RestoreCluster(ctx context.Context, stream *connect.ClientStream[blixardv1.RestoreClusterRequest]) (*blixardv1.RestoreClusterResponse, error) {
	out, err := s.restoreBackup(ctx, stream)
	drainStream(ctx, s.Server, stream)
	return toResponse(out, "", err)
}

func (s clusterService) ConfirmClusterOff(ctx context.Context, req *blixardv1.ConfirmClusterOffRequest) (*blixardv1.ConfirmClusterOffResponse, error) {
	view, err := s.readState(ctx, false)
	if err != nil {
		return toResponse[blixardv1.ConfirmClusterOffResponse](nil, "", err)
	}
	// A machine that responds and has not rejoined may still run its VMs.
	if alive := s.cfg.Backend.Outside(ctx, view); len(alive) > 0 {
		return toResponse[blixardv1.ConfirmClusterOffResponse](nil, "", apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "", strings.Join(alive, "; "),
			"run 'blixard cluster rejoin' there, or switch the machine off; then repeat the command"))
	}
	off, responding := view.OldHosts()
	node := func(n *logv1.Node) *blixardv1.Node { return resource.Node(n, view.Unready(n)) }
	out := &blixardv1.ConfirmClusterOffResponse{Off: resource.Each(off, node), Responding: resource.Each(responding, node)}
	if req.ValidateOnly {
		return toResponse(out, "", nil)
	}
	op := &logv1.ConfirmOldOffOp{}
	for _, n := range nodesOf(view) {
		if slices.Contains(req.NodeUids, cluster.UIDOf(n)) {
			op.NodeIds = append(op.NodeIds, n.Id)
		}
	}
	_, id, err := s.submitMutation(ctx, req.RequestId, &logv1.Command{Op: &logv1.Command_ConfirmOldOff{ConfirmOldOff: op}})
	return toResponse(out, id, err)
}
