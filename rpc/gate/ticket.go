package gate

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/proto/blixard/host/v1/hostv1connect"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/log/v1/logv1connect"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
)

// cluster.State.AllowedUse decides about each request for the data of a VM between two nodes. A
// server asks its own state. A host has none, so the caller brings the leader's answer as a ticket.
//
//	holder ── IssueTicket ──► leader ◄── IssueTicket, while the request is open ──┐
//	   └───────────────────── request with the ticket ─────────────────────────► host

const (
	ticketHeader = "Blixard-Ticket"
	// ObjectHeader names the object of a request that needs a ticket, because the gate reads no bodies.
	ObjectHeader = "Blixard-Object"
	// ticketTimeout bounds the wait for a ticket, which may include an election.
	ticketTimeout = 8 * time.Second
)

// purposes lists the paths that need a ticket for the object in ObjectHeader.
var purposes = map[string]logv1.Purpose{
	hostv1connect.HostServiceReadArtifactProcedure:     logv1.Purpose_PURPOSE_IMAGE,
	hostv1connect.HostServiceReadClosureProcedure:      logv1.Purpose_PURPOSE_BUILD,
	hostv1connect.HostServiceReadLogProcedure:          logv1.Purpose_PURPOSE_LOG,
	hostv1connect.HostServiceReadDiskProcedure:         logv1.Purpose_PURPOSE_DISK,
	hostv1connect.HostServiceCaptureDisksProcedure:     logv1.Purpose_PURPOSE_DISK,
	hostv1connect.HostServiceWriteDiskProcedure:        logv1.Purpose_PURPOSE_DISK,
	hostv1connect.HostServiceReadMovingVolumeProcedure: logv1.Purpose_PURPOSE_DIRECTORY,
	MigrationPath: logv1.Purpose_PURPOSE_MIGRATION,
}

// guestPurposes lists the public procedures that need a ticket if a server forwards them with GuestHeader.
var guestPurposes = map[string]logv1.Purpose{
	blixardv1connect.GuestServiceExecVMProcedure:          logv1.Purpose_PURPOSE_EXEC,
	blixardv1connect.GuestServiceCopyToVMProcedure:        logv1.Purpose_PURPOSE_COPY,
	blixardv1connect.GuestServiceSignalVMProcedure:        logv1.Purpose_PURPOSE_EXEC,
	blixardv1connect.GuestServiceListVMProcessesProcedure: logv1.Purpose_PURPOSE_EXEC,
	blixardv1connect.GuestServiceCopyFromVMProcedure:      logv1.Purpose_PURPOSE_COPY,
	blixardv1connect.GuestServiceWriteVMConsoleProcedure:  logv1.Purpose_PURPOSE_CONSOLE,
}

// useOf returns the purpose and the object of a request. The purpose is 0 if no ticket permits the request.
func useOf(r *http.Request) access.Use {
	purpose := guestPurposes[r.URL.Path]
	if uid := r.Header.Get(GuestHeader); uid != "" && purpose != 0 {
		return access.Use{Purpose: purpose, Object: uid}
	}
	return access.Use{Purpose: purposes[r.URL.Path], Object: r.Header.Get(ObjectHeader)}
}

// RequireObject returns an error unless the gate has decided about this object. The handler of each
// path in purposes must call RequireObject with the object in its request.
func RequireObject(ctx context.Context, object string) error {
	if object != CallerOf(ctx).use.Object {
		return apierr.PermissionDenied("the request and its header "+ObjectHeader+" name different objects", "")
	}
	return nil
}

// IssueTicket returns a ticket to its holder or its target. Only the leader succeeds.
func (g *Gate) IssueTicket(ctx context.Context, callerKey string, m *logv1.IssueTicketRequest) (*logv1.IssueTicketResponse, error) {
	st := g.store.Status()
	if !st.Leading {
		return nil, apierr.Unavailable("this server is not the leader", "'blixard cluster status' shows the servers")
	}
	view, err := g.store.State(ctx, false)
	if err != nil {
		return nil, err
	}
	use := access.Use{Holder: m.HolderKey, Target: view.NodeAt(m.TargetAddress).GetKey(), Purpose: m.Purpose, Object: m.Object}
	if callerKey != use.Holder && callerKey != use.Target {
		return nil, apierr.PermissionDenied("only the holder and the target of a ticket may request it", "")
	}
	ticket, refusal := view.IssueTicket(use, st.LeaderTime)
	if refusal != nil {
		return nil, apierr.From(refusal)
	}
	signed, err := g.tls.SignTicket(st.Identity.ClusterID, st.Identity.Generation, logv1.Encode(ticket))
	return &logv1.IssueTicketResponse{Ticket: ticket, Signed: signed}, err
}

// requestTicket asks the leader for a ticket, until ctx ends.
func (g *Gate) requestTicket(ctx context.Context, u access.Use, address string) (*logv1.IssueTicketResponse, error) {
	m := &logv1.IssueTicketRequest{HolderKey: u.Holder, TargetAddress: address, Purpose: u.Purpose, Object: u.Object}
	for attempt := 0; ; attempt++ {
		out, err := g.askForTicket(ctx, m, attempt)
		if apierr.IsDenial(err) {
			detail, _ := apierr.Refused(err)
			return nil, apierr.From(detail)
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
func (g *Gate) askForTicket(ctx context.Context, m *logv1.IssueTicketRequest, attempt int) (*logv1.IssueTicketResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, backend.DecisionTimeout/2)
	defer cancel()
	st := g.store.Status()
	servers := backend.ServerAddresses(st)
	if st.Leading || len(servers) == 0 {
		return g.IssueTicket(ctx, st.Identity.Key, m)
	}
	return logv1connect.NewMemberServiceClient(g.http, "https://"+servers[attempt%len(servers)], client.Plain()).IssueTicket(ctx, m)
}

// targetKey is the context key of Ticket.target_key, for VerifyNode.
type targetKey struct{}

// WithTicket returns a request to another node with the ticket that it needs, if any.
func (g *Gate) WithTicket(r *http.Request) (*http.Request, error) {
	st := g.store.Status()
	use := useOf(r)
	if use.Purpose == 0 || g.tls == nil || slices.Contains(backend.ServerAddresses(st), r.URL.Host) {
		return r, nil
	}
	timeout := ticketTimeout
	if st.Identity.Server && !st.Quorum {
		timeout = backend.DecisionTimeout / 2
	}
	ctx, cancel := context.WithTimeout(r.Context(), timeout)
	defer cancel()
	use.Holder = st.Identity.Key
	issued, err := g.requestTicket(ctx, use, r.URL.Host)
	switch {
	case err != nil && st.Identity.Server && !apierr.IsDenial(err):
		return r, nil // the host may have no leader either: see authorizeAtHost
	case err != nil:
		return nil, err
	}
	r = r.Clone(context.WithValue(r.Context(), targetKey{}, issued.Ticket.GetTargetKey()))
	r.Header.Set(ticketHeader, issued.Signed)
	return r, nil
}

// Transport returns a transport that adds tickets to the requests of base.
func (g *Gate) Transport(base *http.Transport) http.RoundTripper { return ticketTransport{base, g} }

// ticketTransport adds tickets to the requests of a node.
type ticketTransport struct {
	*http.Transport
	gate *Gate
}

func (t ticketTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	out, err := t.gate.WithTicket(r)
	if err != nil {
		if r.Body != nil {
			r.Body.Close()
		}
		return nil, err
	}
	if out != r && !t.gate.store.Identity().Server {
		out.Close = true // the next ticket may name another key for this address
	}
	return t.Transport.RoundTrip(out)
}

// verifyTicket returns the ticket of a caller, if one of this host's servers has signed it for this use.
func (g *Gate) verifyTicket(ctx context.Context, c Caller) (*logv1.Ticket, error) {
	st := g.store.Status()
	ticket := &logv1.Ticket{}
	if c.ticket == "" || c.use.Purpose == 0 {
		return nil, apierr.Unauthenticated("this node is a host, and the request has no ticket", "use the address of a server")
	}
	encoded, signer, ok := mtls.VerifyTicket(c.ticket, st.Identity.ClusterID, st.Identity.Generation)
	if !ok || g.knownMember(ctx, signer) == nil || proto.Unmarshal(encoded, ticket) != nil {
		return nil, apierr.Unauthenticated("the ticket is not signed by a server of this host", "")
	}
	return ticket, apierr.From(access.CheckTicket(ticket, c.use, st.LeaderTime))
}

// renewTicket replaces the ticket of an open request at a host. Without a leader, the old ticket stays.
func (g *Gate) renewTicket(ctx context.Context, c *Caller) error {
	ctx, cancel := context.WithTimeout(ctx, backend.DecisionTimeout)
	defer cancel()
	issued, err := g.requestTicket(ctx, c.use, c.address)
	if err == nil {
		c.ticket = issued.Signed
	}
	return err
}

// errNoTicket is a host's answer to one of its servers. The user's right is not in doubt, so this is not a denial.
func errNoTicket() error {
	return apierr.Unavailable("the host requires a ticket of the leader, and the server has no valid one", "try again, or use another server")
}
