package api

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/resource"
)

type accessService struct {
	editor
	membership Membership
	keys       *hostapi.Keys
}

// NewAccessService returns AccessService of the public API.
func NewAccessService(
	store backend.Store, changes *gate.Submitter, membership Membership, keys *hostapi.Keys,
) blixardv1connect.AccessServiceHandler {
	return accessService{editor{store, changes}, membership, keys}
}

var defaultLifetimes = map[blixardv1.TokenKind]time.Duration{
	blixardv1.TokenKind_TOKEN_KIND_NODE: time.Hour,
	blixardv1.TokenKind_TOKEN_KIND_USER: 24 * time.Hour,
	blixardv1.TokenKind_TOKEN_KIND_API:  90 * 24 * time.Hour,
}

// namedInvitationLifetime is longer than that of other invitations, because a machine may be installed weeks after its
// secrets were committed.
const namedInvitationLifetime = 30 * 24 * time.Hour

func (s accessService) CreateToken(ctx context.Context, req *blixardv1.CreateTokenRequest) (*blixardv1.Token, error) {
	lifetime := defaultLifetimes[req.Kind]
	if len(req.NodeNames) > 0 {
		lifetime = namedInvitationLifetime
	}
	if req.Lifetime != nil {
		lifetime = max(0, req.Lifetime.AsDuration())
	}
	op := &logv1.CreateTokenOp{
		Kind:       logv1.TokenKind(req.Kind),
		Name:       req.Name,
		Role:       logv1.Role(req.Role),
		NodeRole:   logv1.NodeRole(req.NodeRole),
		NodeNames:  req.NodeNames,
		LifetimeMs: uint64(lifetime.Milliseconds()),
	}

	if err := s.store.CheckMember(); err != nil {
		return nil, err
	}
	if err := apierr.From(cluster.ValidateToken(op)); err != nil {
		return nil, err
	}
	if err := checkAdvertise(req.Advertise); err != nil {
		return nil, err
	}
	if err := s.checkInvitedRole(ctx, op); err != nil {
		return nil, err
	}

	if err := s.membership.OpenPort(ctx, req.Advertise); err != nil {
		return nil, err
	}
	view, err := s.store.State(ctx, backend.Stale)
	if err != nil {
		return nil, err
	}

	// The token lists this server first, as if it were the leader, because it is known to respond.
	status := core.Status{Leader: s.store.Identity().ID, Servers: backend.Servers(view)}
	token := mtls.NewToken(gate.AuthorityOf(view), backend.ServerAddresses(status))
	op.Hash = token.Hash()

	resp, err := s.changes.Submit(ctx, "", &logv1.Command{Op: &logv1.Command_CreateToken{CreateToken: op}})
	if err != nil {
		return nil, err
	}
	out := resource.Token(resp.GetToken())
	out.Secret = token.String()
	return out, nil
}

// checkInvitedRole rejects an invitation that would change the role of an existing user.
func (s accessService) checkInvitedRole(ctx context.Context, op *logv1.CreateTokenOp) error {
	if op.Kind != logv1.TokenKind_TOKEN_KIND_USER {
		return nil
	}

	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return err
	}

	if u := view.User(op.Name); u != nil && u.Role != op.Role {
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, "role", "the user "+u.Name+" exists, and has another role",
			"run 'blixard user update' to change the role, or leave out --role to replace only the key")
	}
	return nil
}

func (s accessService) ListTokens(ctx context.Context, _ *blixardv1.ListTokensRequest) (*blixardv1.ListTokensResponse, error) {
	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, err
	}
	list := resource.Each(view.Tokens(), resource.Token)
	slices.SortFunc(list, func(a, b *blixardv1.Token) int { return cmp.Compare(a.Id, b.Id) })
	return &blixardv1.ListTokensResponse{Tokens: list}, nil
}

func (s accessService) DeleteToken(ctx context.Context, req *blixardv1.DeleteTokenRequest) (*blixardv1.Token, error) {
	op := &logv1.Command_DeleteToken{DeleteToken: &logv1.DeleteTokenOp{Id: req.Id}}
	return submitChange(ctx, s.changes, req, &logv1.Command{Op: op}, tokenOf)
}

func tokenOf(resp *logv1.Response) *blixardv1.Token {
	return resource.Token(resp.GetToken())
}

func (s accessService) Login(ctx context.Context, _ *blixardv1.LoginRequest) (*blixardv1.LoginResponse, error) {
	resp, err := s.changes.Submit(ctx, "", &logv1.Command{Op: &logv1.Command_Login{Login: &logv1.LoginOp{}}})
	if err != nil {
		return nil, err
	}

	id := s.store.Identity()
	subject := mtls.Subject{
		Kind:       mtls.User,
		Name:       resp.GetUser().GetName(),
		Cluster:    id.ClusterID,
		Generation: id.Generation,
	}
	certificates, err := gate.Certify(ctx, s.store, subject)
	if err != nil {
		return nil, err
	}

	view, err := s.store.State(ctx, backend.Stale)
	if err != nil {
		return nil, err
	}
	return &blixardv1.LoginResponse{
		User:         userOf(resp),
		Certificates: string(certificates),
		ClusterId:    id.ClusterID,
		ServerKeys:   serverKeys(view),
	}, nil
}

func userOf(resp *logv1.Response) *blixardv1.User { return resource.User(resp.GetUser()) }

func (s accessService) ListUsers(ctx context.Context, _ *blixardv1.ListUsersRequest) (*blixardv1.ListUsersResponse, error) {
	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, err
	}
	return &blixardv1.ListUsersResponse{Users: resource.Each(view.Users(), resource.User)}, nil
}

func (s accessService) SetUserRole(ctx context.Context, req *blixardv1.SetUserRoleRequest) (*blixardv1.User, error) {
	op := &logv1.SetRoleOp{Name: gate.Truncate(req.Name), Role: logv1.Role(req.Role)}
	return submitChange(ctx, s.changes, req, &logv1.Command{Op: &logv1.Command_SetRole{SetRole: op}}, userOf)
}

func (s accessService) DeleteUser(ctx context.Context, req *blixardv1.DeleteUserRequest) (*blixardv1.User, error) {
	op := &logv1.DeleteUserOp{Name: gate.Truncate(req.Name)}
	return submitChange(ctx, s.changes, req, &logv1.Command{Op: &logv1.Command_DeleteUser{DeleteUser: op}}, userOf)
}

func (s accessService) CheckAccess(ctx context.Context, req *blixardv1.CheckAccessRequest) (*blixardv1.CheckAccessResponse, error) {
	right := access.Right(req.Verb)
	if right.Role() == logv1.Role_ROLE_UNSPECIFIED {
		return nil, apierr.Invalid("verb",
			fmt.Sprintf("%.40q is not a right", right), "use view, operate, edit, exec, deploy, reach-host or administer")
	}

	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, err
	}

	if req.Require {
		if err := gate.Require(ctx, right); err != nil {
			return nil, err
		}
	}

	principal := view.Principal(gate.CallerOf(ctx).Credential)
	out := &blixardv1.CheckAccessResponse{
		Principal:    principal.Name,
		Role:         blixardv1.Role(principal.Role),
		Allowed:      principal.Allowed(right) == nil,
		RequiredRole: blixardv1.Role(right.Role()),
	}
	return out, apierr.From(principal.Allowed(access.Known))
}
