package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/blixard/blixard/cmd/blixard/local"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
)

// AdvertiseFlag is for commands that make the local cluster open a port.
type AdvertiseFlag struct {
	Advertise string `placeholder:"HOST:PORT" help:"Address or DNS name of this node, if it has no port yet (default: its address, port 7946)."`
}

// NodeFlags configure the node that a command starts if none runs on this machine.
type NodeFlags struct {
	Allow      []string `enum:"process,nix" placeholder:"KIND" help:"If this command starts the node: VMs that may run programs on this host (process, nix)."`
	AllowInput []string `placeholder:"PATH|HOST" help:"If this command starts the node: path or internal server for the inputs of flakes, or any."`
}

func (f *NodeFlags) nodeFlags() *NodeFlags          { return f }
func (f *NodeFlags) startsLocal() local.StartPolicy { return local.StartAlways }

// serveFlags returns the flags for serve, sorted. f may be nil.
func (f *NodeFlags) serveFlags() (flags []string) {
	if f == nil {
		return nil
	}
	for _, kind := range f.Allow {
		flags = append(flags, "--allow="+kind)
	}
	for _, input := range f.AllowInput {
		flags = append(flags, "--allow-input="+input)
	}
	slices.Sort(flags)
	return flags
}

func (c *ClusterRestoreCmd) nodeFlags() *NodeFlags { return &NodeFlags{} }
func (c *ClusterRejoinCmd) nodeFlags() *NodeFlags  { return &NodeFlags{} }

type NodeInviteCmd struct {
	Role string        `enum:"auto,server,host" default:"auto" help:"server, host or auto: a server until the cluster has three (default auto)."`
	TTL  time.Duration `name:"ttl" default:"1h" help:"How long the invitation is valid."`
	AdvertiseFlag
}

type UserCmd struct {
	Invite  UserInviteCmd  `cmd:"" help:"Print the command with which a user logs in."`
	List    UserListCmd    `cmd:"" aliases:"ls" help:"List users."`
	SetRole UserSetRoleCmd `cmd:"" help:"Change the role of a user."`
	Remove  UserRemoveCmd  `cmd:"" aliases:"rm" help:"Remove a user, and revoke the tokens that the user has created."`
}

type UserInviteCmd struct {
	Name string        `arg:"" help:"Name of the user. The login replaces the key of an existing user."`
	Role *string       `enum:"viewer,operator,editor,admin" help:"viewer, operator, editor or admin (default: viewer, or the role of an existing user)."`
	TTL  time.Duration `name:"ttl" default:"24h" help:"How long the invitation is valid."`
	AdvertiseFlag
}

type UserListCmd struct{}

type UserSetRoleCmd struct {
	Name string `arg:"" help:"Name of the user, or local/NODE or local/NODE/UID for users at the Unix socket of a node."`
	Role string `arg:"" enum:"none,viewer,operator,editor,admin" help:"none, viewer, operator, editor or admin."`
}

type UserRemoveCmd struct {
	Name string `arg:"" help:"Name of the user."`
}

type TokenCmd struct {
	Create TokenCreateCmd `cmd:"" help:"Create an API token, and print it."`
	List   TokenListCmd   `cmd:"" aliases:"ls" help:"List API tokens and open invitations."`
	Revoke TokenRevokeCmd `cmd:"" help:"Revoke an API token or an invitation."`
}

type TokenCreateCmd struct {
	Name string        `arg:"" help:"Name of the token, which events show."`
	Role string        `enum:"viewer,operator,editor,admin" default:"viewer" help:"viewer, operator, editor or admin."`
	TTL  time.Duration `name:"ttl" default:"2160h" help:"How long the token is valid (default 90 days)."`
	AdvertiseFlag
}

type TokenListCmd struct{}

type TokenRevokeCmd struct {
	ID uint64 `arg:"" help:"Id in 'blixard token list'."`
}

type AuthCmd struct {
	CanI AuthCanICmd `cmd:"" name:"can-i" help:"Show whether you have a right, and why."`
}

type AuthCanICmd struct {
	Verb string `arg:"" help:"view, operate, edit, exec, reach-host or administer."`
}

type ClusterCACmd struct {
	Show    ClusterCAShowCmd    `cmd:"" default:"withargs" help:"Print the certificate of the CA."`
	Replace ClusterCAReplaceCmd `cmd:"" help:"Replace the CA. VMs keep running; users and scripts need new tokens."`
}

type ClusterCAShowCmd struct{}

type ClusterCAReplaceCmd struct {
	CA string `name:"ca" placeholder:"FILE" help:"PEM file with the certificate and the key of your own CA (default: a new CA)." predictor:"file"`
}

func parseRole(name string) blixardv1.Role {
	return blixardv1.Role(blixardv1.Role_value["ROLE_"+strings.ToUpper(name)])
}

func roleText(r blixardv1.Role) string { return kebabCase(r.String(), "ROLE_") }

// showOr prints a message as JSON or YAML, its name, or else a text.
func (t *terminal) showOr(g *Globals, m proto.Message, name, text string) error {
	if g.Output == "table" || g.Output == "wide" {
		_, err := io.WriteString(t.out, text)
		return err
	}
	return t.printResult(g, m, func() table { return table{names: []string{name}} })
}

// printToken creates a token, and prints it after a command. Standard output has only that line.
func (s *session) printToken(m *blixardv1.CreateTokenRequest, intro, command string) error {
	r, err := s.API.Access.CreateToken(s.ctx, m)
	if err != nil {
		return err
	}
	if token, err := mtls.ParseToken(r.Secret); err == nil && daemon.IsLoopback(token.Addresses[0]) {
		fmt.Fprintf(s.err, "Only this machine reaches %s. For other machines, restart the node with --listen HOST:PORT.\n", token.Addresses[0])
	}
	fmt.Fprintf(s.err, "The token is valid until %s. %s\n", dateText(r.ExpireTime), intro)
	return s.showOr(s.g, r, r.Secret, command+r.Secret+"\n")
}

func dateText(t *timestamppb.Timestamp) string { return t.AsTime().Format("2006-01-02 15:04 UTC") }

func (c *NodeInviteCmd) Run(s *session) error {
	m, err := s.getCluster()
	if err != nil {
		return err
	}
	fmt.Fprintln(s.err, oneLine(m.GetStatus().GetMessage()))
	return s.printToken(&blixardv1.CreateTokenRequest{
		Kind: blixardv1.TokenKind_TOKEN_KIND_NODE, Lifetime: durationpb.New(c.TTL), Advertise: c.Advertise,
		NodeRole: blixardv1.NodeRole(blixardv1.NodeRole_value["NODE_ROLE_"+strings.ToUpper(c.Role)]),
	}, "Run this on one other machine:", "blixard cluster join ")
}

func (c *UserInviteCmd) Run(s *session) error {
	r, err := s.API.Access.ListUsers(s.ctx, &blixardv1.ListUsersRequest{})
	if err != nil {
		return err
	}
	role, note := blixardv1.Role_ROLE_VIEWER, ""
	for _, u := range r.Users {
		if u.Name == c.Name {
			role, note = u.Role, "The user exists: the login replaces the key, and keeps the role "+roleText(u.Role)+". "
		}
	}
	if c.Role != nil {
		role = parseRole(*c.Role)
	}
	return s.printToken(&blixardv1.CreateTokenRequest{
		Kind: blixardv1.TokenKind_TOKEN_KIND_USER, Name: c.Name, Role: role, Lifetime: durationpb.New(c.TTL), Advertise: c.Advertise,
	}, note+"Send this line to "+c.Name+", who can use it once:", "blixard login ")
}

func (c *TokenCreateCmd) Run(s *session) error {
	return s.printToken(&blixardv1.CreateTokenRequest{
		Kind: blixardv1.TokenKind_TOKEN_KIND_API, Name: c.Name, Role: parseRole(c.Role), Lifetime: durationpb.New(c.TTL), Advertise: c.Advertise,
	}, "Put it into BLIXARD_TOKEN; it can't be shown again.", "")
}

func (c *TokenListCmd) Run(g *Globals, s *session) error {
	r, err := s.API.Access.ListTokens(s.ctx, &blixardv1.ListTokensRequest{})
	if err != nil {
		return err
	}
	tab := table{head: []string{"ID", "KIND", "NAME", "ROLE", "EXPIRES", "CREATOR"}}
	for _, t := range r.Tokens {
		id, role := fmt.Sprint(t.Id), roleText(t.Role)
		if t.Kind == blixardv1.TokenKind_TOKEN_KIND_NODE {
			if role = "auto"; t.NodeRole != 0 {
				role = kebabCase(t.NodeRole.String(), "NODE_ROLE_")
			}
		}
		tab.names = append(tab.names, id)
		tab.rows = append(tab.rows, []string{id, kebabCase(t.Kind.String(), "TOKEN_KIND_"), cmp.Or(t.Name, "-"), role, dateText(t.ExpireTime), t.Creator})
	}
	return s.printResult(g, r, func() table { return tab })
}

func (c *TokenRevokeCmd) Run(g *Globals, s *session) error {
	return s.runChange(func(id string) error {
		r, err := s.API.Access.DeleteToken(s.ctx, &blixardv1.DeleteTokenRequest{RequestId: id, Id: c.ID})
		if err != nil {
			return err
		}
		return s.showOr(g, r, fmt.Sprint(c.ID), fmt.Sprintf("Token %d is revoked\n", c.ID))
	})
}

func userTable(users ...*blixardv1.User) table {
	tab := table{head: []string{"NAME", "ROLE", "AGE"}, wide: []string{"KEY"}}
	for _, u := range users {
		tab.names = append(tab.names, u.Name)
		tab.rows = append(tab.rows, []string{u.Name, roleText(u.Role), ageText(u.CreateTime, time.Now()), cmp.Or(u.Key, "-")})
	}
	return tab
}

func (c *UserListCmd) Run(g *Globals, s *session) error {
	r, err := s.API.Access.ListUsers(s.ctx, &blixardv1.ListUsersRequest{})
	if err != nil {
		return err
	}
	return s.printResult(g, r, func() table { return userTable(r.Users...) })
}

func (c *UserSetRoleCmd) Run(g *Globals, s *session) error {
	return s.runChange(func(id string) error {
		r, err := s.API.Access.SetUserRole(s.ctx, &blixardv1.SetUserRoleRequest{RequestId: id, Name: c.Name, Role: parseRole(c.Role)})
		if err != nil {
			return err
		}
		return s.printResult(g, r, func() table { return userTable(r) })
	})
}

func (c *UserRemoveCmd) Run(g *Globals, s *session) error {
	if err := s.confirm(g, fmt.Sprintf("Remove %s, and revoke the tokens that this user has created?", c.Name)); err != nil {
		return err
	}
	return s.runChange(func(id string) error {
		r, err := s.API.Access.DeleteUser(s.ctx, &blixardv1.DeleteUserRequest{RequestId: id, Name: c.Name})
		if err != nil {
			return err
		}
		return s.showOr(g, r, c.Name, "User "+c.Name+" is removed\n")
	})
}

func (c *AuthCanICmd) Run(g *Globals, s *session) error {
	r, err := s.API.Access.CheckAccess(s.ctx, &blixardv1.CheckAccessRequest{Verb: c.Verb})
	if err != nil {
		return err
	}
	m, answer := r, "no"
	if m.Allowed {
		answer = "yes"
	}
	err = s.showOr(g, m, answer, fmt.Sprintf("%s: %s has the role %s, and '%s' requires at least %s\n", answer, m.Principal, roleText(m.Role), c.Verb, roleText(m.RequiredRole)))
	if err == nil && !m.Allowed {
		return failure.ProgramExit(failure.ExitDenied)
	}
	return err
}

func (c *ClusterCAShowCmd) Run(g *Globals, s *session) error {
	r, err := s.API.Access.GetAuthority(s.ctx, &blixardv1.GetAuthorityRequest{})
	if err != nil {
		return err
	}
	return s.showOr(g, r, "ca", r.Certificate)
}

func (c *ClusterCAReplaceCmd) Run(g *Globals, s *session) error {
	ca, err := readCA(c.CA)
	if err != nil {
		return err
	}
	if !strings.HasPrefix(g.Server[0], client.UnixScheme) {
		return &failure.Failure{Code: failure.ExitUsage, What: "the CA can only be replaced on a node", Why: "this client would not accept the servers afterwards",
			Next: "run 'blixard --context local cluster ca replace' on a server"}
	}
	if err := s.confirm(g, "Replace the CA? All tokens are revoked, and each user must log in again."); err != nil {
		return err
	}
	r, err := s.API.Access.ReplaceAuthority(s.ctx, &blixardv1.ReplaceAuthorityRequest{Ca: ca})
	if err != nil {
		return err
	}
	return s.showOr(g, r, "ca", "The cluster has a new CA, valid until "+dateText(r.ExpireTime)+".\n")
}

// readCA returns the content of the file in --ca, or "" without one.
func readCA(file string) (string, error) {
	if file == "" {
		return "", nil
	}
	b, err := os.ReadFile(file)
	if err != nil || len(b) == 0 || !utf8.Valid(b) {
		return "", failure.Usagef("--ca: %v", cmp.Or(err, errors.New(file+" is not a PEM file")))
	}
	return string(b), nil
}
