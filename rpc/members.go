package rpc

import (
	"context"
	"fmt"
	"net"
	"strconv"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/mtls"
)

// members implements MemberService for other nodes.
type members struct{ *Server }

const thirdServer = "A small machine with 'blixard serve --role server' is enough as the third."

// RemovedAdvice is the next step for the owner of a removed node.
const RemovedAdvice = "to join again, stop its daemon, delete blixard.db in its data directory, start it, and run 'blixard cluster join TOKEN'"

func errRemoved(code logv1.ErrorCode) error {
	return apierr.Refuse(code, "", "this node was removed from the cluster", "use another node; "+RemovedAdvice)
}

// clusterSummary describes the health of the cluster as this node sees it.
func clusterSummary(st core.Status, nodes []*logv1.Node) string {
	voters, learners, leader := 0, 0, ""
	for _, n := range nodes {
		if n.Server == logv1.ServerState_SERVER_STATE_VOTER {
			voters++
		} else if cluster.IsServer(n) {
			learners++
		}
		if n.Id == st.Leader {
			leader = n.Name
		}
	}
	switch {
	case st.Identity.ClusterID == "":
		return "This node is not in a cluster: create one with 'blixard cluster init', or join one with 'blixard cluster join TOKEN'."
	case st.Removed:
		return "This node was removed from the cluster. It has stopped its VMs and kept their disks; " + RemovedAdvice + "."
	case st.Wait != 0:
		return DescribeWait(st.Wait)
	case !st.Identity.Server && st.Granted:
		return fmt.Sprintf("This host has a lease, so it reaches the servers. Ask one of the %d servers for details.", len(nodes))
	case !st.Identity.Server && st.Refusal != "":
		return "This host responds, but gets no lease: " + st.Refusal + "."
	case !st.Identity.Server:
		return "This host has no lease, because it can't reach the leader. Check 'blixard cluster status' on the servers. If this host and all servers have new addresses, restart it with --servers ADDRESS,..."
	case st.Quorum && voters == 1 && learners == 1:
		return fmt.Sprintf("There is a quorum, but only one voting server: the loss of %s stops the cluster. The second server votes when a third has joined. %s", leader, thirdServer)
	case st.Quorum && voters == 2:
		return fmt.Sprintf("There is a quorum of 2 servers; %s leads. The loss of either stops the cluster. %s", leader, thirdServer)
	case st.Quorum && voters == 1:
		return "There is a quorum, but only one voting server: its loss stops the cluster. Three servers survive the loss of one: 'blixard node invite' adds a machine."
	case st.Quorum:
		return fmt.Sprintf("There is a quorum of %d servers; %s leads. The cluster survives the loss of %d.", voters, leader, (voters-1)/2)
	}
	return fmt.Sprintf("There is no quorum: %d of %d servers must run and reach each other. Start the missing servers. Until then, nothing can be changed, and VMs run only until their leases expire.",
		voters/2+1, voters)
}

// DescribeWait returns why a server at a new address takes no part in the cluster, and the next step.
func DescribeWait(w core.Wait) string {
	const confirm = "If they have no quorum without it, and its data directory is not a copy, restart it with 'blixard serve --moved'."
	return "This server has a new address, and does not vote until the other servers have recorded it. " + map[core.Wait]string{
		core.WaitsForAnswer:   "No other server responds. If they have moved too, add --servers ADDRESS,... with their new addresses. " + confirm,
		core.WaitsForQuorum:   "The others have no leader: start the missing servers. " + confirm,
		core.WaitsForCommit:   "The leader does that within seconds, if it reaches the new address.",
		core.WaitsForOriginal: "The server was just active at its old address. If this lasts, this data directory is a copy: stop this daemon, or it replaces the original at its next outage.",
	}[w]
}

// checkNotMember returns an error if this node is in a cluster.
func (s *Server) checkNotMember() error {
	id := s.cfg.Backend.Status().Identity
	if id.ClusterID == "" {
		return nil
	}
	if s.cfg.Backend.Status().Removed {
		return errRemoved(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION)
	}
	return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "",
		fmt.Sprintf("this node is in a cluster already (%s, as %s)", id.ClusterID, id.Name),
		"to move it, remove it there with 'blixard cluster remove' and start it with an empty data directory")
}

func (s members) AddMember(ctx context.Context, req *logv1.AddMemberRequest) (*logv1.AddMemberResponse, error) {
	out, id, err := s.addMember(ctx, req)
	return toResponse(out, id, err)
}

func (s members) addMember(ctx context.Context, m *logv1.AddMemberRequest) (*logv1.AddMemberResponse, string, error) {
	if err := refusalError(vmspec.ValidateName(m.Name)); err != nil {
		return nil, "", err
	}
	if err := checkAddress("address", m.Address); err != nil {
		return nil, "", err
	}
	resp, id, err := s.submitMutation(ctx, "", &logv1.Command{Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{
		Name: m.Name, Address: m.Address, Server: m.Server, Host: m.Host, Level: m.Level, AnyName: m.AnyName}}})
	if err != nil {
		return nil, id, err
	}
	out, err := s.admissionResponse(ctx, resp.GetNode())
	return out, id, err
}

// admissionResponse returns the identity and the servers for a node that was just admitted. A stale
// read suffices, because this server has applied the admission.
func (s members) admissionResponse(ctx context.Context, n *logv1.Node) (*logv1.AddMemberResponse, error) {
	view, err := s.readState(ctx, true)
	if err != nil {
		return nil, err
	}
	out := &logv1.AddMemberResponse{
		ClusterId: view.Meta().GetClusterId(), Generation: view.Meta().GetGeneration(), NodeId: n.GetId(), Name: n.GetName(),
	}
	out.Server, out.Servers = cluster.IsServer(n), serverContacts(view)
	out.Certificates, err = s.certifyCaller(ctx, NodeSubject(s.cfg.Backend.Status().Identity, n))
	if err == nil && out.Server {
		out.Endorsements, err = s.cfg.TLS.Endorse(out.ClusterId, out.Generation, n.Id, n.ServerSince, n.Key)
	}
	return out, err
}

func serverContacts(view *cluster.State) (list []*logv1.Node) {
	view.Servers(func(n *logv1.Node) bool {
		list = append(list, core.Contact(n))
		return true
	})
	return list
}

// NodeSubject returns what the certificate of a node states, in the cluster of a member.
func NodeSubject(member core.Identity, n *logv1.Node) mtls.Subject {
	s := mtls.Subject{Kind: mtls.Host, Name: n.Name, Cluster: member.ClusterID, Generation: member.Generation}
	if cluster.IsServer(n) {
		s.Kind, s.Address = mtls.Server, n.Address
	}
	return s
}

func (s members) RenewCertificate(ctx context.Context, _ *logv1.RenewCertificateRequest) (*logv1.RenewCertificateResponse, error) {
	certificates, err := s.certifyCaller(ctx, NodeSubject(s.cfg.Backend.Status().Identity, callerOf(ctx).Node))
	return toResponse(&logv1.RenewCertificateResponse{Certificates: certificates}, "", err)
}

// IsAddress reports whether a string is a HOST:PORT that other nodes can use.
func IsAddress(address string) bool { return checkAddress("", address) == nil }

func checkAdvertise(address string) error {
	if address == "" {
		return nil
	}
	return checkAddress("advertise", address)
}

func checkAddress(field, address string) error {
	host, port, err := net.SplitHostPort(address)
	if n, perr := strconv.ParseUint(port, 10, 16); err != nil || perr != nil || n == 0 || host == "" || len(address) > cluster.MaxAddress {
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, field, fmt.Sprintf("%.80q is not a HOST:PORT that other nodes can use", address), "write it like 10.0.0.1:7946, [fd00::1]:7946 or n1.example.org:7946")
	}
	return nil
}

func (s members) Readmit(ctx context.Context, req *logv1.ReadmitRequest) (*logv1.ReadmitResponse, error) {
	out, id, err := s.readmitMember(ctx, req)
	return toResponse(out, id, err)
}

func (s members) readmitMember(ctx context.Context, m *logv1.ReadmitRequest) (*logv1.ReadmitResponse, string, error) {
	if err := checkAddress("member.address", m.GetMember().GetAddress()); err != nil {
		return nil, "", err
	}
	view, err := s.readState(ctx, true)
	if err != nil {
		return nil, "", err
	}
	if own := view.Meta().GetClusterId(); own != m.ClusterId {
		return nil, "", apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "cluster_id",
			fmt.Sprintf("this is cluster %s, and the node belongs to %s", own, m.ClusterId), "use the address of a server of the restored cluster")
	}
	n := m.Member
	resp, id, err := s.submitMutation(ctx, "", &logv1.Command{Op: &logv1.Command_Readmit{Readmit: &logv1.ReadmitOp{
		NodeId: m.NodeId, Generation: m.Generation,
		Node: &logv1.AddNodeOp{Name: n.Name, Address: n.Address, Server: n.Server, Host: n.Host, Level: n.Level},
	}}})
	if err != nil {
		return nil, id, err
	}
	out, err := s.admissionResponse(ctx, resp.GetNode())
	return &logv1.ReadmitResponse{Member: out}, id, err
}
