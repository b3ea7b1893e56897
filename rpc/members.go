package rpc

import (
	"context"
	"fmt"
	"net"
	"strconv"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// members implements MemberService for other nodes.
type members struct{ *Server }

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
		return fmt.Sprintf("This host has a lease, so it reaches the servers. Ask one of the %d servers for details.", len(nodes))
	case !st.Identity.Server && st.Refusal != "":
		return "This host responds, but gets no lease: " + st.Refusal + "."
	case !st.Identity.Server:
		return "This host has no lease, because it can't reach the leader. Check 'blixard cluster status' on the servers."
	case st.Quorum && voters == 1:
		return "There is a quorum, but only one server: its loss stops the cluster. Add two servers with 'blixard cluster join'."
	case st.Quorum:
		return fmt.Sprintf("There is a quorum of %d servers; %s leads.", voters, leader)
	}
	return fmt.Sprintf("There is no quorum: %d of %d servers must run and reach each other. Start the missing servers. Until then, nothing can be changed, and VMs run only until their leases expire.",
		voters/2+1, voters)
}

// outside refuses what only a node without a cluster can do.
func (s *Server) outside() error {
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

func checkAddress(field, address string) error {
	host, port, err := net.SplitHostPort(address)
	if n, perr := strconv.ParseUint(port, 10, 16); err != nil || perr != nil || n == 0 || host == "" || len(address) > 300 {
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, field, fmt.Sprintf("%.80q is not a HOST:PORT that other nodes can use", address), "write it like 10.0.0.1:7946 or [fd00::1]:7946")
	}
	return nil
}

func (s members) Readmit(ctx context.Context, req *connect.Request[logv1.ReadmitRequest]) (*connect.Response[logv1.ReadmitResponse], error) {
	out, id, err := s.readmit(ctx, req.Msg)
	return answer(out, id, err)
}

func (s members) readmit(ctx context.Context, m *logv1.ReadmitRequest) (*logv1.ReadmitResponse, string, error) {
	if err := checkAddress("member.address", m.GetMember().GetAddress()); err != nil {
		return nil, "", err
	}
	view, err := s.read(ctx, true)
	if err != nil {
		return nil, "", err
	}
	if own := view.Meta().GetClusterId(); own != m.ClusterId {
		return nil, "", apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "cluster_id",
			fmt.Sprintf("this is cluster %s, and the node belongs to %s", own, m.ClusterId), "use the address of a server of the restored cluster")
	}
	n := m.Member
	resp, id, err := s.mutate(ctx, m.RequestId, &logv1.Command{Op: &logv1.Command_Readmit{Readmit: &logv1.ReadmitOp{
		NodeId: m.NodeId, Generation: m.Generation,
		Node: &logv1.AddNodeOp{Name: n.Name, Address: n.Address, Server: n.Server, Host: n.Host, Level: n.Level},
	}}})
	if err != nil {
		return nil, id, err
	}
	out, err := s.admitted(ctx, resp.GetNode())
	return &logv1.ReadmitResponse{Member: out}, id, err
}
