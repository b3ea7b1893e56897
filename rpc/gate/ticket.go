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
	"github.com/blixard/blixard/vmm/ctxtime"
)

// cluster.State.AllowedUse decides about each request for the data of a VM between two nodes. A
// server asks its own state. A host has none, so the caller brings the leader's answer as a ticket.
//
//	holder ── IssueTicket ──► leader ◄── IssueTicket, while the request is open ──┐
//	   └───────────────────── request with the ticket ─────────────────────────► host

const (
	// TicketHeader has the signed ticket of a request.
	TicketHeader = "Blixard-Ticket"
	// ObjectHeader names the object of a request that needs a ticket, because the gate reads no bodies.
	ObjectHeader = "Blixard-Object"
	// ticketTimeout bounds the wait for a ticket, which may include an election.
	ticketTimeout = 8 * time.Second
	// firstTicketAttempt is how long a server may take at first, so that one that hangs leaves time for the others.
	firstTicketAttempt = 2 * time.Second
	// ticketRetryStep is how much the pause grows with each failed attempt to get a ticket.
	ticketRetryStep = 20 * time.Millisecond
)

// purposes lists the paths that need a ticket for the object in ObjectHeader.
var purposes = map[string]logv1.Purpose{
	hostv1connect.HostServiceReadArtifactProcedure:     logv1.Purpose_PURPOSE_IMAGE,
	hostv1connect.HostServiceListClosureProcedure:      logv1.Purpose_PURPOSE_BUILD,
	hostv1connect.HostServiceReadClosureProcedure:      logv1.Purpose_PURPOSE_BUILD,
	hostv1connect.HostServiceWriteClosureProcedure:     logv1.Purpose_PURPOSE_STORE,
	hostv1connect.HostServiceReadLogProcedure:          logv1.Purpose_PURPOSE_LOG,
	hostv1connect.HostServiceInspectDomainsProcedure:   logv1.Purpose_PURPOSE_LOG,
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
func useOf(r *http.Request) access.TicketUse {
	purpose := guestPurposes[r.URL.Path]
	if uid := r.Header.Get(GuestHeader); uid != "" && purpose != 0 {
		return access.TicketUse{Purpose: purpose, Object: uid}
	}
	return access.TicketUse{Purpose: purposes[r.URL.Path], Object: r.Header.Get(ObjectHeader)}
}

// RequireObject returns an error unless the gate has decided about this object. The handler of each
// path in purposes must call RequireObject with the object in its request. Otherwise a host could show the
// ticket for an object of its own VM, and request another one in the body.
func RequireObject(ctx context.Context, object string) error {
	if object != CallerOf(ctx).use.Object {
		return apierr.PermissionDenied("the request and its header "+ObjectHeader+" name different objects", "")
	}
	return nil
}

// IssueTicket returns a ticket to its holder or its target. Only the leader succeeds.
func (g *Gate) IssueTicket(ctx context.Context, callerKey string, req *logv1.IssueTicketRequest) (*logv1.IssueTicketResponse, error) {
	// A ticket expires by the leader's time.
	status := g.store.Status()
	if !status.Leading {
		return nil, apierr.Unavailable("this server is not the leader", "'blixard cluster status' shows the servers")
	}
	view, err := g.store.State(ctx, linearizableRead)
	if err != nil {
		return nil, err
	}

	use := access.TicketUse{
		Holder:  req.HolderKey,
		Target:  view.NodeAt(req.TargetAddress).GetKey(),
		Purpose: req.Purpose,
		Object:  req.Object,
	}
	// The holder asks before its request, and the target while that request is open.
	if callerKey != use.Holder && callerKey != use.Target {
		return nil, apierr.PermissionDenied("only the holder and the target of a ticket may request it", "")
	}

	ticket, refusal := view.IssueTicket(use, status.LeaderTime)
	if refusal != nil {
		return nil, apierr.From(refusal)
	}
	signed, err := g.SignTicket(status.Identity.ClusterID, status.Identity.Generation, logv1.Encode(ticket))
	if err != nil {
		return nil, err
	}
	return &logv1.IssueTicketResponse{Ticket: ticket, Signed: signed}, nil
}

// requestTicket asks the leader for a ticket for a use at the node with an address. requestTicket tries the
// servers in turn, until one issues or denies the ticket, or ctx ends.
func (g *Gate) requestTicket(ctx context.Context, use access.TicketUse, address string) (*logv1.IssueTicketResponse, error) {
	req := &logv1.IssueTicketRequest{HolderKey: use.Holder, TargetAddress: address, Purpose: use.Purpose, Object: use.Object}
	timeout := firstTicketAttempt
	for attempt := 0; ; attempt++ {
		began := time.Now()
		issued, err := g.askForTicket(ctx, req, attempt, timeout)
		if err == nil {
			return issued, nil
		}
		if apierr.IsDenial(err) {
			detail, _ := apierr.Refused(err)
			return nil, apierr.From(detail)
		}

		// The read of a leader waits for its writes, so with a slow disk each attempt would end too early.
		if time.Since(began) > timeout/2 {
			timeout *= 2
		}

		if !ctxtime.Sleep(ctx, time.Duration(attempt)*ticketRetryStep) {
			return nil, fmt.Errorf("no leader has issued a ticket: %v", err)
		}
	}
}

// askForTicket asks one server. The first attempt goes to the presumed leader.
func (g *Gate) askForTicket(ctx context.Context, req *logv1.IssueTicketRequest, attempt int, timeout time.Duration) (*logv1.IssueTicketResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	status := g.store.Status()
	servers := backend.ServerAddresses(status)
	if status.Leading || len(servers) == 0 {
		return g.IssueTicket(ctx, status.Identity.Key, req)
	}

	server := servers[attempt%len(servers)]
	members := logv1connect.NewMemberServiceClient(g.http, "https://"+server, client.Plain())
	return members.IssueTicket(ctx, req)
}

// targetKey is the context key of Ticket.target_key, for VerifyNode.
type targetKey struct{}

// WithTicket returns a copy of a request to another node with the ticket that it needs, or r if it gets none.
func (g *Gate) WithTicket(r *http.Request) (*http.Request, error) {
	use := useOf(r)
	if use.Purpose == 0 || g.tls == nil {
		return r, nil
	}

	// A server decides by its own state.
	status := g.store.Status()
	targetIsServer := slices.Contains(backend.ServerAddresses(status), r.URL.Host)
	if targetIsServer {
		return r, nil
	}

	// A server without a quorum will probably get no ticket, so it does not wait for an election.
	timeout := ticketTimeout
	if status.Identity.Server && !status.Quorum {
		timeout = firstTicketAttempt
	}
	ctx, cancel := context.WithTimeout(r.Context(), timeout)
	defer cancel()

	use.Holder = status.Identity.Key
	issued, err := g.requestTicket(ctx, use, r.URL.Host)
	if err != nil {
		// The host may have no leader either, and then accepts its servers without a ticket: see callingNode.
		if status.Identity.Server && !apierr.IsDenial(err) {
			return r, nil
		}
		return nil, err
	}

	out := r.Clone(context.WithValue(r.Context(), targetKey{}, issued.Ticket.GetTargetKey()))
	out.Header.Set(TicketHeader, issued.Signed)
	return out, nil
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
			_ = r.Body.Close() // a RoundTripper always closes the body
		}
		return nil, err
	}

	// A host has verified the connection by this ticket, and the next ticket may name another key for the address.
	hasTicket := out != r
	if hasTicket && !t.gate.store.Identity().Server {
		out.Close = true
	}
	return t.Transport.RoundTrip(out)
}

// verifyTicket returns the ticket of a caller, if one of this host's servers has signed it for this use.
func (g *Gate) verifyTicket(ctx context.Context, caller Caller) (*logv1.Ticket, error) {
	if caller.ticket == "" || caller.use.Purpose == 0 {
		return nil, apierr.Unauthenticated("this node is a host, and the request has no ticket", "use the address of a server")
	}

	// The signature covers the cluster and its generation, so a ticket from before a restore is not valid.
	status := g.store.Status()
	encoded, signer, isSigned := g.VerifyTicket(caller.ticket, status.Identity.ClusterID, status.Identity.Generation)
	if !isSigned {
		return nil, errForgedTicket()
	}
	// Anyone can sign a ticket with a key of their own.
	if g.knownMember(ctx, signer) == nil {
		return nil, errForgedTicket()
	}

	ticket := &logv1.Ticket{}
	if err := proto.Unmarshal(encoded, ticket); err != nil {
		return nil, errForgedTicket()
	}
	return ticket, apierr.From(access.CheckTicket(ticket, caller.use, status.LeaderTime))
}

// renewTicket replaces the ticket of an open request at a host. Without a leader, the old ticket stays.
func (g *Gate) renewTicket(ctx context.Context, caller *Caller) error {
	ctx, cancel := context.WithTimeout(ctx, ticketTimeout)
	defer cancel()

	issued, err := g.requestTicket(ctx, caller.use, caller.address)
	if err != nil {
		return err
	}
	caller.ticket = issued.Signed
	return nil
}

func errForgedTicket() error {
	return apierr.Unauthenticated("the ticket is not signed by a server of this host", "")
}

// errNoTicket is a host's answer to one of its servers. The user's right is not in doubt, so this is not a denial.
func errNoTicket() error {
	return apierr.Unavailable("the host requires a ticket of the leader, and the server has no valid one", "try again, or use another server")
}
