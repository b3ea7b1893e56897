package gate

import (
	"context"
	"fmt"
	"strings"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
)

// localPrefix begins the name of a user of a Unix socket: local/NODE/UID.
const localPrefix = "local/"

// authorize returns the caller with its principal, or why it may not use a path.
func (g *Gate) authorize(ctx context.Context, caller Caller, path string) (Caller, error) {
	caller.gate = g
	self := g.store.Identity()
	if caller.Local && allowedLocally(caller, self, path) {
		caller.Name = localPrefix + self.Name + "/" + caller.Credential.LocalUser
		return caller, nil
	}

	// A node outside of a cluster has no way to verify a key or a token.
	if self.ClusterID == "" {
		return caller, errUnknownCaller()
	}
	isAnonymous := caller.Credential.Key == "" && caller.Credential.Token == ""
	if isAnonymous {
		return caller, errUnknownCaller()
	}
	// If this node has missed the eviction of a server, its stored state still accepts that server's key.
	if g.distrusts(caller.Credential.Key) {
		return caller, errUnknownCaller()
	}

	switch {
	case !self.Server:
		return g.authorizeAtHost(ctx, caller, RightFor(path))
	case caller.Owner && recoveryPaths[path]:
		return g.authorizeRecovery(ctx, caller, self, RightFor(path))
	default:
		return g.authorizeAtServer(ctx, caller, path)
	}
}

// allowedLocally reports whether this node accepts a request at its Unix socket without a look at the state.
func allowedLocally(caller Caller, self core.Identity, path string) bool {
	// A local user acts with the key of the node, but must not get the rights of a node with it.
	switch RightFor(path) {
	case access.AsNode, access.AsServer, access.Join:
		return false
	}

	switch {
	case self.ClusterID == "": // no state exists that could decide
		return true
	case path == blixardv1connect.ClusterServiceGetClusterProcedure:
		return true
	case localProcedures[path]: // these replace the node's membership
		return caller.Owner
	default: // a host passes the request on, and a server decides
		return !self.Server
	}
}

// authorizeRecovery lets the owner of a server act as that server, whatever role the state gives the user.
func (g *Gate) authorizeRecovery(ctx context.Context, caller Caller, self core.Identity, right access.Right) (Caller, error) {
	if user := caller.Credential.LocalUser; user != "" {
		caller.Name = localPrefix + self.Name + "/" + user
	}
	caller.Role = logv1.Role_ROLE_ADMIN
	caller.Credential = &logv1.Credential{Key: self.Key}

	err := g.store.CheckWithFreshRetry(ctx, func(view *cluster.State) *logv1.Error {
		return view.Allowed(caller.Credential, right)
	})
	return caller, err
}

// authorizeAtServer decides by the state of this server.
func (g *Gate) authorizeAtServer(ctx context.Context, caller Caller, path string) (Caller, error) {
	if err := g.checkNotRemoved(caller, path); err != nil {
		return caller, err
	}

	decide := g.store.CheckRecent
	switch {
	case caller.wasAdmitted:
		decide = g.decideLocally
	case caller.use.Purpose != 0: // a use depends on placements, and the recent state is only certain to have each change of rights
		decide = g.store.CheckWithFreshRetry
	}

	now := g.Now()
	err := decide(ctx, func(view *cluster.State) *logv1.Error {
		if refusal := view.CheckTokenEnd(caller.Credential, now.UnixNano()); refusal != nil {
			return refusal
		}
		caller.Principal = view.Principal(caller.Credential)
		return refusalOf(view, caller, path)
	})
	if err != nil {
		return caller, err
	}

	if caller.Name == "" { // the caller has only an invitation
		caller.Name = fmt.Sprintf("key/%.16s", caller.Credential.Key)
	}
	return caller, nil
}

// decideLocally decides about an open request. The local state has allowed that request before, so a refusal can't
// come from a lag. Waiting for its confirmation would keep the request open for as long as the server has no quorum.
func (g *Gate) decideLocally(ctx context.Context, ask func(*cluster.State) *logv1.Error) error {
	view, err := g.store.State(ctx, staleRead)
	if err != nil {
		return err
	}
	return apierr.From(ask(view))
}

// checkNotRemoved returns an error if this server was removed. Its state gets no more revocations, so it
// would accept users and tokens that the cluster refuses.
func (g *Gate) checkNotRemoved(caller Caller, path string) error {
	status := g.store.Status()
	hasCurrentState := !status.Removed || status.Leading
	concernsThisNode := recoveryPaths[path] || localProcedures[path]
	if hasCurrentState || concernsThisNode {
		return nil
	}

	// NO_QUORUM makes a client try the next server. A client of the socket has none, and would repeat the
	// call until its timeout.
	if caller.Local {
		return backend.ErrRemoved(logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED)
	}
	return backend.ErrRemoved(logv1.ErrorCode_ERROR_CODE_NO_QUORUM)
}

// refusalOf returns why a state does not let a caller use a path, or nil. The caller has its principal.
func refusalOf(view *cluster.State, caller Caller, path string) *logv1.Error {
	// Each node may list the images, because a host deletes its copies of those that are not listed.
	isNode := caller.Node != nil
	if isNode && path == blixardv1connect.ImageServiceListImagesProcedure {
		return nil
	}

	isUserOfHost := strings.HasPrefix(caller.Name, localPrefix) && !cluster.IsServer(view.Member(caller.Credential.Key))
	if isUserOfHost && setupPaths[path] {
		return nil
	}

	right := RightFor(path)
	if refusal := view.Allowed(caller.Credential, right); refusal != nil {
		return adviseLocalUser(refusal, caller, right)
	}

	// Hosts are not trusted with the data of other VMs, so a host gets only the objects that its own VMs need.
	isOnlyHost := isNode && !cluster.IsServer(caller.Node)
	if isOnlyHost && caller.use.Purpose != 0 {
		return view.AllowedUse(caller.use)
	}
	return nil
}

// adviseLocalUser returns a refusal with the way to a role that needs no admin: all admins may have been
// local users of a lost machine.
func adviseLocalUser(refusal *logv1.Error, caller Caller, right access.Right) *logv1.Error {
	lacksRole := refusal.GetCode() == logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED && right.Role() != 0
	if !lacksRole || !strings.HasPrefix(caller.Name, localPrefix) {
		return refusal
	}

	who := "ask an admin, or root on a server, to run"
	role := right.Role()
	if caller.Owner {
		who = "as the owner of a server, you can run"
		role = logv1.Role_ROLE_ADMIN // the next step of the command may need more than this one
	}
	return &logv1.Error{
		Code:    refusal.Code,
		Message: refusal.Message,
		Advice:  fmt.Sprintf("%s 'blixard user update %s --role %s'", who, advice.Word(caller.Name), advice.Word(record.DescribeRole(role))),
	}
}

// authorizeAtHost accepts only the servers in the last Grant, and nodes with a ticket.
func (g *Gate) authorizeAtHost(ctx context.Context, caller Caller, right access.Right) (Caller, error) {
	// allowedLocally has accepted all that a local user may do.
	if caller.Local {
		return caller, apierr.PermissionDenied("only a node, or the owner of this machine, may do this", "")
	}
	// A host has no state in which it could look up a user.
	if caller.Credential.Token != "" || caller.Credential.LocalUser != "" {
		return caller, apierr.Unauthenticated("this node is a host, and only servers accept users", "use the address of a server")
	}

	node, err := g.callingNode(ctx, caller)
	if err != nil {
		return caller, err
	}
	caller.Principal = cluster.NodePrincipal(node)
	return caller, apierr.From(caller.Allowed(right))
}

// callingNode returns the record of the node that calls this host.
func (g *Gate) callingNode(ctx context.Context, caller Caller) (*logv1.Node, error) {
	// A server that is cut off decides by old rights, so even a server needs the leader's ticket for the data of a
	// VM. But a host without a lease requires none, so that guests can be reached without a quorum.
	server := g.knownMember(ctx, caller.Credential.Key)
	if server != nil {
		needsTicket := caller.use.Purpose != 0 && g.store.Status().Granted
		if !needsTicket {
			return server, nil
		}
	}

	ticket, err := g.verifyTicket(ctx, caller)
	switch {
	case err == nil:
		return ticket.Holder, nil
	case server != nil:
		return nil, errNoTicket()
	default:
		return nil, err
	}
}

// errUnknownCaller returns the refusal that the state gives to a caller without a principal.
func errUnknownCaller() error { return apierr.From(cluster.Principal{}.Allowed(access.Known)) }
