package rpc

import (
	"context"
	"fmt"
	"net"
	"strconv"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// members is ClusterService.
type members struct{ *Server }

func (s members) Status(context.Context, *connect.Request[logv1.StatusRequest]) (*connect.Response[logv1.StatusResponse], error) {
	return answer(s.status(), "", nil)
}

// status returns this node's view of its cluster.
func (s members) status() *logv1.StatusResponse {
	st := s.cfg.Backend.Status()
	out := &logv1.StatusResponse{
		ClusterId: st.Identity.ClusterID, Generation: st.Identity.Generation, NodeId: st.Identity.ID, Node: st.Identity.Name,
		LeaderId: st.Leader, Term: st.Term, Committed: st.Committed, Applied: st.Applied,
		Nodes: st.Servers, Version: s.cfg.Version,
	}
	unsettled := ""
	if st.Identity.ClusterID != "" && st.Identity.Server {
		// A node that is stopping has no copy to show; the rest is still true.
		if view, err := s.cfg.Backend.Read(context.Background(), true); err == nil && view != nil {
			out.Nodes, out.Settings, out.Applied = nodesOf(view), view.Settings(), view.Revision()
			unsettled = view.UnsettledUntil()
			out.StateHash = fmt.Sprintf("%016x", view.Hash())
		}
	}
	out.Summary = summary(st, out.Nodes)
	if unsettled != "" {
		out.Summary += " The cluster was restored from a backup: " + unsettled + "."
	}
	return out
}

func (s members) GetRevision(context.Context, *connect.Request[logv1.GetRevisionRequest]) (*connect.Response[logv1.GetRevisionResponse], error) {
	return answer(&logv1.GetRevisionResponse{Revision: s.cfg.Backend.Status().Applied}, "", s.member())
}

// summary says in one sentence how the cluster is, seen from here.
func summary(st core.Status, nodes []*logv1.Node) string {
	voters, leader := 0, ""
	for _, n := range nodes {
		if n.Server == logv1.ServerState_SERVER_STATE_VOTER {
			voters++
		}
		if n.Id == st.Leader {
			leader = n.Name
		}
	}
	switch {
	case st.Identity.ClusterID == "":
		return "This node is not in a cluster: create one with 'blixard cluster init', or join one with 'blixard cluster join SERVER'."
	case st.Removed:
		return "This node was removed from the cluster. It has stopped its VMs and kept their disks. To let it join as a new node with these disks, delete blixard.db in its data directory."
	case !st.Identity.Server && st.Granted:
		return fmt.Sprintf("This host has a lease, so it reaches the servers. One of these %d can show more.", len(nodes))
	case !st.Identity.Server && st.Refusal != "":
		return "This host responds, but gets no lease: " + st.Refusal + "."
	case !st.Identity.Server:
		return "This host has no lease, because it can't reach the leader. Check 'blixard cluster status' on the servers."
	case st.Quorum && voters == 1:
		return "There is a quorum, of a single server: its loss stops the cluster. Add two with 'blixard cluster join'."
	case st.Quorum:
		return fmt.Sprintf("There is a quorum of %d servers; %s leads.", voters, leader)
	}
	return fmt.Sprintf("There is no quorum: %d of %d servers must run and reach each other. Start the missing servers. Until then, nothing can be changed, and VMs run only until their leases expire.",
		voters/2+1, voters)
}

func (s members) Init(ctx context.Context, req *connect.Request[logv1.InitRequest]) (*connect.Response[logv1.InitResponse], error) {
	if err := s.outside(); err != nil {
		return answer[logv1.InitResponse](nil, "", err)
	}
	if _, err := cluster.CompleteSettings(req.Msg.Settings); err != nil {
		return answer[logv1.InitResponse](nil, "", apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "settings", err.Error(), "leave a field empty for its default"))
	}
	out, err := s.cfg.Backend.Init(ctx, req.Msg)
	return answer(out, "", err)
}

func (s members) Join(ctx context.Context, req *connect.Request[logv1.JoinRequest]) (*connect.Response[logv1.JoinResponse], error) {
	if err := s.outside(); err != nil {
		return answer[logv1.JoinResponse](nil, "", err)
	}
	if err := checkAddress("server", req.Msg.Server); err != nil {
		return answer[logv1.JoinResponse](nil, "", err)
	}
	out, err := s.cfg.Backend.Join(ctx, req.Msg)
	return answer(out, "", err)
}

// outside refuses what only a node without a cluster can do.
func (s members) outside() error {
	id := s.cfg.Backend.Status().Identity
	if id.ClusterID == "" {
		return nil
	}
	return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "",
		fmt.Sprintf("this node is in a cluster already (%s, as %s)", id.ClusterID, id.Name),
		"to move it, remove it there with 'blixard cluster remove' and start it with an empty data directory")
}

func (s members) AddMember(ctx context.Context, req *connect.Request[logv1.AddMemberRequest]) (*connect.Response[logv1.AddMemberResponse], error) {
	out, id, err := s.addMember(ctx, req.Msg)
	return answer(out, id, err)
}

func (s members) addMember(ctx context.Context, m *logv1.AddMemberRequest) (*logv1.AddMemberResponse, string, error) {
	if err := onlyNodes(ctx); err != nil {
		return nil, "", err
	}
	if err := check(vmspec.ValidateName(m.Name)); err != nil {
		return nil, "", err
	}
	if err := checkAddress("address", m.Address); err != nil {
		return nil, "", err
	}
	resp, id, err := s.mutate(ctx, m.RequestId, &logv1.Command{Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{
		Name: m.Name, Address: m.Address, Server: m.Server, Host: m.Host, Level: m.Level, AnyName: m.AnyName}}})
	if err != nil {
		return nil, id, err
	}
	out, err := s.admitted(ctx, resp.GetNode())
	return out, id, err
}

// admitted is what a node must know that was just admitted by an entry that was
// applied here: this copy has the node, and its servers.
func (s members) admitted(ctx context.Context, n *logv1.Node) (*logv1.AddMemberResponse, error) {
	view, err := s.read(ctx, true)
	if err != nil {
		return nil, err
	}
	out := &logv1.AddMemberResponse{
		ClusterId: view.Meta().GetClusterId(), Generation: view.Meta().GetGeneration(), NodeId: n.GetId(), Name: n.GetName(),
	}
	for _, n := range nodesOf(view) {
		if n.Server != logv1.ServerState_SERVER_STATE_UNSPECIFIED {
			out.Servers = append(out.Servers, n)
		}
	}
	return out, nil
}

func (s members) RemoveMember(ctx context.Context, req *connect.Request[logv1.RemoveMemberRequest]) (*connect.Response[logv1.RemoveMemberResponse], error) {
	if err := check(vmspec.ValidateName(req.Msg.Name)); err != nil {
		return answer[logv1.RemoveMemberResponse](nil, "", err)
	}
	resp, id, err := s.mutate(ctx, req.Msg.RequestId, &logv1.Command{Op: &logv1.Command_RemoveNode{
		RemoveNode: &logv1.RemoveNodeOp{Name: req.Msg.Name, Lost: req.Msg.Lost, Off: req.Msg.Off, NodeId: req.Msg.NodeId}}})
	return answer(&logv1.RemoveMemberResponse{Node: resp.GetNode()}, id, err)
}

func checkAddress(field, address string) error {
	host, port, err := net.SplitHostPort(address)
	if n, perr := strconv.ParseUint(port, 10, 16); err != nil || perr != nil || n == 0 || host == "" || len(address) > 300 {
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, field, fmt.Sprintf("%.80q is not a HOST:PORT that other nodes can use", address), "write it like 10.0.0.1:7420 or [fd00::1]:7420")
	}
	return nil
}
