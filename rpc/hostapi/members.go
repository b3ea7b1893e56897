package hostapi

import (
	"context"
	"fmt"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/log/v1/logv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/mtls"
)

// memberService answers the calls with which nodes join the cluster and get certificates and tickets (MemberService).
type memberService struct {
	store   backend.Store
	changes *gate.Submitter
	gate    *gate.Gate
	tls     *mtls.TLS
	keys    *Keys
}

// NewMemberService returns the service that admits nodes, and issues their certificates and tickets.
func NewMemberService(store backend.Store, changes *gate.Submitter, g *gate.Gate, tls *mtls.TLS, keys *Keys) logv1connect.MemberServiceHandler {
	return memberService{store, changes, g, tls, keys}
}

func (s memberService) AddMember(ctx context.Context, req *logv1.AddMemberRequest) (*logv1.AddMemberResponse, error) {
	if err := apierr.From(vmspec.ValidateDNSLabel(req.Name)); err != nil {
		return nil, err
	}
	if err := backend.CheckAddress("address", req.Address); err != nil {
		return nil, err
	}

	op := &logv1.AddNodeOp{
		Name:              req.Name,
		AnyName:           req.AnyName,
		Address:           req.Address,
		Server:            req.Server,
		Host:              req.Host,
		MaxClusterVersion: req.MaxClusterVersion,
		Routes:            network.CleanRoutes(req.Routes),
	}
	resp, err := s.changes.Submit(ctx, "", &logv1.Command{Op: &logv1.Command_AddNode{AddNode: op}})
	if err != nil {
		return nil, err
	}
	return s.admissionResponse(ctx, resp.GetNode())
}

// admissionResponse returns the identity and the servers for a node that was just admitted. A stale
// read suffices, because this server has applied the admission.
func (s memberService) admissionResponse(ctx context.Context, node *logv1.Node) (*logv1.AddMemberResponse, error) {
	view, err := s.store.State(ctx, staleRead)
	if err != nil {
		return nil, err
	}
	resp := &logv1.AddMemberResponse{
		ClusterId:   view.Meta().GetClusterId(),
		Generation:  view.Meta().GetGeneration(),
		NodeId:      node.GetId(),
		Name:        node.GetName(),
		Server:      cluster.IsServer(node),
		ServerSince: node.GetServerSince(),
		Servers:     backend.Servers(view),
	}

	resp.Certificates, err = gate.Certify(ctx, s.store, gate.NodeSubject(s.store.Identity(), node))
	if err != nil {
		return nil, err
	}

	// A server that is off now will not have the new one in its state, and accepts it by this server's signature.
	if resp.Server {
		resp.Endorsements, err = s.tls.Endorse(resp.ClusterId, resp.Generation, node.Id, node.ServerSince, node.Key)
		if err != nil {
			return nil, err
		}
	}
	return resp, nil
}

func (s memberService) RenewCertificate(ctx context.Context, _ *logv1.RenewCertificateRequest) (*logv1.RenewCertificateResponse, error) {
	// Before a host takes a new CA, it compares the certificates of the servers, and ignores those with the old one
	// for a while. So the leader must have the new one first, or the host would drop its Grants.
	_ = s.keys.Renew(ctx) // after a failure, the daemon tries again, and logs an error

	// The subject comes from the state, so a host can't ask for the certificate of a server.
	subject := gate.NodeSubject(s.store.Identity(), gate.CallerOf(ctx).Node)
	certificates, err := gate.Certify(ctx, s.store, subject)
	return &logv1.RenewCertificateResponse{Certificates: certificates}, err
}

func (s memberService) Readmit(ctx context.Context, req *logv1.ReadmitRequest) (*logv1.ReadmitResponse, error) {
	if err := backend.CheckAddress("member.address", req.GetMember().GetAddress()); err != nil {
		return nil, err
	}

	view, err := s.store.State(ctx, staleRead)
	if err != nil {
		return nil, err
	}
	if own := view.Meta().GetClusterId(); own != req.ClusterId {
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "cluster_id",
			fmt.Sprintf("this is cluster %s, and the node belongs to %s", own, req.ClusterId), "use the address of a server of the restored cluster")
	}

	member := req.Member
	node := &logv1.AddNodeOp{
		Name:              member.Name,
		AnyName:           member.AnyName,
		Address:           member.Address,
		Server:            member.Server,
		Host:              member.Host,
		MaxClusterVersion: member.MaxClusterVersion,
	}
	if known := view.Node(req.NodeId); known != nil && known.ServerSince == 0 {
		node.Server = false // a host that was promoted after the backup is a host again
	}

	op := &logv1.ReadmitOp{NodeId: req.NodeId, Generation: req.Generation, Node: node}
	resp, err := s.changes.Submit(ctx, "", &logv1.Command{Op: &logv1.Command_Readmit{Readmit: op}})
	if err != nil {
		return nil, err
	}
	admission, err := s.admissionResponse(ctx, resp.GetNode())
	return &logv1.ReadmitResponse{Member: admission}, err
}

func (s memberService) IssueTicket(ctx context.Context, req *logv1.IssueTicketRequest) (*logv1.IssueTicketResponse, error) {
	return s.gate.IssueTicket(ctx, gate.CallerOf(ctx).Credential.Key, req)
}
