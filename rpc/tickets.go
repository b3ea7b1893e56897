package rpc

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/log/v1/logv1connect"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/peer"
)

// cluster.State.AllowedUse decides about each request for the data of a VM between two nodes. A
// server asks its own state. A host has none, so the caller brings the leader's answer as a ticket.
//
//	holder ── IssueTicket ──► leader ◄── IssueTicket, while the request is open ──┐
//	   └───────────────────── request with the ticket ─────────────────────────► host

const (
	ticketHeader = "Blixard-Ticket"
	// imageHeader repeats the digest of a DownloadRequest, because the gate reads no bodies.
	imageHeader = "Blixard-Image"
	// ticketTimeout bounds the wait for a ticket, which may include an election.
	ticketTimeout = 8 * time.Second
)

// useOf returns the purpose and the object of a request. The purpose is 0 if no ticket permits the request.
func useOf(r *http.Request) cluster.Use {
	var u cluster.Use
	guest := func(p logv1.Purpose) {
		if u.Object = r.Header.Get(guestHeader); u.Object != "" {
			u.Purpose = p
		}
	}
	move := func(p logv1.Purpose) {
		migration, _ := strconv.ParseUint(r.URL.Query().Get("migration"), 10, 64)
		u.Purpose, u.Object = p, cluster.MoveObject(r.URL.Query().Get("uid"), migration)
	}
	switch r.URL.Path {
	case logv1connect.ArtifactServiceDownloadProcedure:
		u.Purpose, u.Object = logv1.Purpose_PURPOSE_IMAGE, r.Header.Get(imageHeader)
	case closurePath:
		u.Purpose, u.Object = logv1.Purpose_PURPOSE_BUILD, r.URL.Query().Get("path")
	case logsPath:
		u.Purpose, u.Object = logv1.Purpose_PURPOSE_LOG, r.URL.Query().Get("uid")
	case diskPath:
		u.Purpose, u.Object = logv1.Purpose_PURPOSE_DISK, r.URL.RawQuery
	case directoryPath:
		move(logv1.Purpose_PURPOSE_DIRECTORY)
	case peer.PassagePath:
		move(logv1.Purpose_PURPOSE_MIGRATION)
	case blixardv1connect.GuestServiceExecVMProcedure:
		guest(logv1.Purpose_PURPOSE_EXEC)
	case blixardv1connect.GuestServiceCopyToVMProcedure, blixardv1connect.GuestServiceCopyFromVMProcedure:
		guest(logv1.Purpose_PURPOSE_COPY)
	case blixardv1connect.GuestServiceWriteVMConsoleProcedure:
		guest(logv1.Purpose_PURPOSE_CONSOLE)
	}
	return u
}

func (s members) IssueTicket(ctx context.Context, req *logv1.IssueTicketRequest) (*logv1.IssueTicketResponse, error) {
	out, err := s.issueTicket(ctx, callerOf(ctx).credential.Key, req)
	return toResponse(out, "", err)
}

func (s *Server) issueTicket(ctx context.Context, callerKey string, m *logv1.IssueTicketRequest) (*logv1.IssueTicketResponse, error) {
	st := s.cfg.Backend.Status()
	if !st.Leading {
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_NO_QUORUM, "", "this server is not the leader", "'blixard cluster status' shows the servers")
	}
	view, err := s.readState(ctx, false)
	if err != nil {
		return nil, err
	}
	use := cluster.Use{Holder: m.HolderKey, Target: view.NodeAt(m.TargetAddress).GetKey(), Purpose: m.Purpose, Object: m.Object}
	if callerKey != use.Holder && callerKey != use.Target {
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED, "", "only the holder and the target of a ticket may request it", "")
	}
	ticket, refusal := view.IssueTicket(use, st.LeaderTime)
	if refusal != nil {
		return nil, refusalError(refusal)
	}
	signed, err := s.cfg.TLS.SignTicket(st.Identity.ClusterID, st.Identity.Generation, logv1.Encode(ticket))
	return &logv1.IssueTicketResponse{Ticket: ticket, Signed: signed}, err
}

// requestTicket asks the leader for a ticket, until ctx ends.
func (s *Server) requestTicket(ctx context.Context, u cluster.Use, address string) (*logv1.IssueTicketResponse, error) {
	m := &logv1.IssueTicketRequest{HolderKey: u.Holder, TargetAddress: address, Purpose: u.Purpose, Object: u.Object}
	for attempt := 0; ; attempt++ {
		out, err := s.askForTicket(ctx, m, attempt)
		if isDenial(err) {
			detail, _ := apierr.Refused(err)
			return nil, refusalError(detail)
		}
		if err == nil {
			return out, nil
		}
		select {
		case <-ctx.Done():
			return nil, fmt.Errorf("no leader has issued a ticket: %v", err)
		case <-time.After(time.Duration(attempt) * 20 * time.Millisecond):
		}
	}
}

// askForTicket asks one server. The first attempt goes to the presumed leader.
func (s *Server) askForTicket(ctx context.Context, m *logv1.IssueTicketRequest, attempt int) (*logv1.IssueTicketResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, decisionTimeout/2)
	defer cancel()
	st := s.cfg.Backend.Status()
	servers := ServerAddresses(st)
	if st.Leading || len(servers) == 0 {
		return s.issueTicket(ctx, st.Identity.Key, m)
	}
	r, err := logv1connect.NewMemberServiceClient(s.nodeClient, "https://"+servers[attempt%len(servers)], client.Plain()).IssueTicket(ctx, m)
	if err != nil {
		return nil, err
	}
	return r, nil
}

// targetKey is the context key of Ticket.target_key, for verifyNode.
type targetKey struct{}

// WithTicket returns a request to another node with the ticket that it needs, if any.
func (s *Server) WithTicket(r *http.Request) (*http.Request, error) {
	st, use := s.cfg.Backend.Status(), useOf(r)
	if use.Purpose == 0 || s.cfg.TLS == nil || slices.Contains(ServerAddresses(st), r.URL.Host) {
		return r, nil
	}
	patience := ticketTimeout
	if st.Identity.Server && !st.Quorum {
		patience = decisionTimeout / 2
	}
	ctx, cancel := context.WithTimeout(r.Context(), patience)
	defer cancel()
	use.Holder = st.Identity.Key
	issued, err := s.requestTicket(ctx, use, r.URL.Host)
	switch {
	case err != nil && st.Identity.Server && !isDenial(err):
		return r, nil // the host may have no leader either: see authorizeAtHost
	case err != nil:
		return nil, err
	}
	r = r.Clone(context.WithValue(r.Context(), targetKey{}, issued.Ticket.GetTargetKey()))
	r.Header.Set(ticketHeader, issued.Signed)
	return r, nil
}

// ticketTransport adds tickets to the requests of a node.
type ticketTransport struct {
	*http.Transport
	s *Server
}

func (t ticketTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	out, err := t.s.WithTicket(r)
	if err != nil {
		if r.Body != nil {
			r.Body.Close()
		}
		return nil, err
	}
	if out != r && !t.s.cfg.Backend.Status().Identity.Server {
		out.Close = true // the next ticket may name another key for this address
	}
	return t.Transport.RoundTrip(out)
}

// verifyTicket returns the ticket of a caller, if one of this host's servers has signed it for this use.
func (s *Server) verifyTicket(ctx context.Context, c caller) (*logv1.Ticket, error) {
	st, ticket := s.cfg.Backend.Status(), &logv1.Ticket{}
	if c.ticket == "" || c.use.Purpose == 0 {
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED, "", "this node is a host, and the request has no ticket", "use the address of a server")
	}
	encoded, signer, ok := mtls.VerifyTicket(c.ticket, st.Identity.ClusterID, st.Identity.Generation)
	if !ok || s.knownMember(ctx, signer) == nil || proto.Unmarshal(encoded, ticket) != nil {
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED, "", "the ticket is not signed by a server of this host", "")
	}
	return ticket, refusalError(cluster.CheckTicket(ticket, c.use, st.LeaderTime))
}

// renewTicket replaces the ticket of an open request at a host. Without a leader, the old ticket stays.
func (s *Server) renewTicket(ctx context.Context, c *caller) error {
	ctx, cancel := context.WithTimeout(ctx, decisionTimeout)
	defer cancel()
	issued, err := s.requestTicket(ctx, c.use, c.address)
	if err == nil {
		c.ticket = issued.Signed
	}
	return err
}

// errNoTicket is a host's answer to one of its servers. The user's right is not in doubt, so this is not a denial.
func errNoTicket() error {
	return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_NO_QUORUM, "", "the host requires a ticket of the leader, and the server has no valid one", "try again, or use another server")
}
