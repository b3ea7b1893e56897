package rpc

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/resource"
)

// accessService is AccessService of the public API.
type accessService struct{ *Server }

var defaultLifetimes = map[blixardv1.TokenKind]time.Duration{
	blixardv1.TokenKind_TOKEN_KIND_NODE: time.Hour,
	blixardv1.TokenKind_TOKEN_KIND_USER: 24 * time.Hour,
	blixardv1.TokenKind_TOKEN_KIND_API:  90 * 24 * time.Hour,
}

func (s accessService) CreateToken(ctx context.Context, req *blixardv1.CreateTokenRequest) (*blixardv1.Token, error) {
	out, err := s.createToken(ctx, req)
	return toResponse(out, "", err)
}

func (s accessService) createToken(ctx context.Context, m *blixardv1.CreateTokenRequest) (*blixardv1.Token, error) {
	lifetime := defaultLifetimes[m.Kind]
	if m.Lifetime != nil {
		lifetime = max(0, m.Lifetime.AsDuration())
	}
	op := &logv1.CreateTokenOp{
		Kind: logv1.TokenKind(m.Kind), Name: m.Name, Role: logv1.Role(m.Role), NodeRole: logv1.NodeRole(m.NodeRole),
		LifetimeMs: uint64(lifetime.Milliseconds()),
	}
	if err := cmp.Or(s.checkMember(), refusalError(cluster.ValidateToken(op)), checkAdvertise(m.Advertise)); err != nil {
		return nil, err
	}
	if err := s.checkInvitedRole(ctx, op); err != nil {
		return nil, err
	}
	if err := s.cfg.Backend.OpenPort(ctx, m.Advertise); err != nil {
		return nil, err
	}
	view, err := s.readState(ctx, true)
	if err != nil {
		return nil, err
	}
	st := core.Status{Leader: s.cfg.Backend.Status().Identity.ID, Servers: serverContacts(view)} // this one responds
	token := mtls.NewToken(AuthorityOf(view), ServerAddresses(st))
	op.Hash = token.Hash()
	resp, _, err := s.submitMutation(ctx, "", &logv1.Command{Op: &logv1.Command_CreateToken{CreateToken: op}})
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
	view, err := s.readState(ctx, false)
	if err != nil {
		return err
	}
	if u := view.User(op.Name); u != nil && u.Role != op.Role {
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, "role", "the user "+u.Name+" exists, and has another role",
			"run 'blixard user set-role' to change the role, or leave out --role to replace only the key")
	}
	return nil
}

func (s accessService) ListTokens(ctx context.Context, _ *blixardv1.ListTokensRequest) (*blixardv1.ListTokensResponse, error) {
	view, err := s.readState(ctx, false)
	if err != nil {
		return toResponse[blixardv1.ListTokensResponse](nil, "", err)
	}
	list := resource.Each(view.Tokens(), resource.Token)
	slices.SortFunc(list, func(a, b *blixardv1.Token) int { return cmp.Compare(a.Id, b.Id) })
	return toResponse(&blixardv1.ListTokensResponse{Tokens: list}, "", nil)
}

func (s accessService) DeleteToken(ctx context.Context, req *blixardv1.DeleteTokenRequest) (*blixardv1.Token, error) {
	return submitChange(ctx, s.Server, req, &logv1.Command{Op: &logv1.Command_DeleteToken{DeleteToken: &logv1.DeleteTokenOp{Id: req.Id}}},
		func(resp *logv1.Response) *blixardv1.Token { return resource.Token(resp.GetToken()) })
}

func (s accessService) Login(ctx context.Context, _ *blixardv1.LoginRequest) (*blixardv1.LoginResponse, error) {
	resp, _, err := s.submitMutation(ctx, "", &logv1.Command{Op: &logv1.Command_Login{Login: &logv1.LoginOp{}}})
	if err != nil {
		return toResponse[blixardv1.LoginResponse](nil, "", err)
	}
	id := s.cfg.Backend.Status().Identity
	certificates, err := s.certifyCaller(ctx, mtls.Subject{Kind: mtls.User, Name: resp.GetUser().GetName(), Cluster: id.ClusterID, Generation: id.Generation})
	return toResponse(&blixardv1.LoginResponse{User: userOf(resp), Certificates: string(certificates), ClusterId: id.ClusterID}, "", err)
}

func userOf(resp *logv1.Response) *blixardv1.User { return resource.User(resp.GetUser()) }

func (s accessService) ListUsers(ctx context.Context, _ *blixardv1.ListUsersRequest) (*blixardv1.ListUsersResponse, error) {
	view, err := s.readState(ctx, false)
	if err != nil {
		return toResponse[blixardv1.ListUsersResponse](nil, "", err)
	}
	return toResponse(&blixardv1.ListUsersResponse{Users: resource.Each(view.Users(), resource.User)}, "", nil)
}

func (s accessService) SetUserRole(ctx context.Context, req *blixardv1.SetUserRoleRequest) (*blixardv1.User, error) {
	op := &logv1.SetRoleOp{Name: truncateForLog(req.Name), Role: logv1.Role(req.Role)}
	return submitChange(ctx, s.Server, req, &logv1.Command{Op: &logv1.Command_SetRole{SetRole: op}}, userOf)
}

func (s accessService) DeleteUser(ctx context.Context, req *blixardv1.DeleteUserRequest) (*blixardv1.User, error) {
	return submitChange(ctx, s.Server, req, &logv1.Command{Op: &logv1.Command_DeleteUser{DeleteUser: &logv1.DeleteUserOp{Name: truncateForLog(req.Name)}}}, userOf)
}

func (s accessService) CheckAccess(ctx context.Context, req *blixardv1.CheckAccessRequest) (*blixardv1.CheckAccessResponse, error) {
	right := cluster.Right(req.Verb)
	if right.Role() == logv1.Role_ROLE_UNSPECIFIED {
		return toResponse[blixardv1.CheckAccessResponse](nil, "", apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "verb",
			fmt.Sprintf("%.40q is not a right", right), "use view, operate, edit, exec, reach-host or administer"))
	}
	view, err := s.readState(ctx, false)
	if err != nil {
		return toResponse[blixardv1.CheckAccessResponse](nil, "", err)
	}
	p := view.Principal(callerOf(ctx).credential)
	return toResponse(&blixardv1.CheckAccessResponse{
		Principal: p.Name, Role: blixardv1.Role(p.Role), Allowed: p.Allowed(right) == nil, RequiredRole: blixardv1.Role(right.Role()),
	}, "", refusalError(p.Allowed(cluster.Known)))
}

func (s accessService) GetAuthority(ctx context.Context, _ *blixardv1.GetAuthorityRequest) (*blixardv1.Authority, error) {
	view, err := s.readState(ctx, true)
	if err != nil {
		return toResponse[blixardv1.Authority](nil, "", err)
	}
	ca := AuthorityOf(view)
	certificate, err := x509.ParseCertificate(ca.Certificate)
	if err != nil {
		return toResponse[blixardv1.Authority](nil, "", err)
	}
	return toResponse(&blixardv1.Authority{Certificate: string(ca.PEM()), ExpireTime: timestamppb.New(certificate.NotAfter)}, "", nil)
}

func (s accessService) ReplaceAuthority(ctx context.Context, req *blixardv1.ReplaceAuthorityRequest) (*blixardv1.Authority, error) {
	ca, err := NewAuthority(req.Ca)
	if err == nil {
		_, _, err = s.submitMutation(ctx, "", &logv1.Command{Op: &logv1.Command_SetAuthority{SetAuthority: &logv1.SetAuthorityOp{Authority: ca}}})
	}
	if err != nil {
		return toResponse[blixardv1.Authority](nil, "", err)
	}
	return s.GetAuthority(ctx, nil)
}

// NewAuthority returns the record of the CA in a PEM text, or of a new CA if the text is empty.
func NewAuthority(pem string) (*logv1.Authority, error) {
	ca, err := mtls.NewAuthority(pem, time.Now())
	if err != nil {
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "ca", err.Error(), "use one PEM file with the certificate and the private key of a CA")
	}
	return &logv1.Authority{Certificate: ca.Certificate, PrivateKey: ca.PrivateKey}, nil
}

// AuthorityOf returns the CA in a state.
func AuthorityOf(view *cluster.State) mtls.Authority {
	return mtls.Authority{Certificate: view.Authority().GetCertificate(), PrivateKey: view.Authority().GetPrivateKey()}
}

// certifyCaller issues a certificate for the key that the caller has proven.
func (s *Server) certifyCaller(ctx context.Context, subject mtls.Subject) ([]byte, error) {
	view, err := s.readState(ctx, true)
	if err != nil {
		return nil, err
	}
	c := callerOf(ctx).certificate
	if c == nil {
		return nil, errStranger()
	}
	return AuthorityOf(view).Issue(subject, c.PublicKey, time.Now())
}
