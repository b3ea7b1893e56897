package cluster

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/text"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
)

// TokenCmd is 'blixard token'.
type TokenCmd struct {
	Create tokenCreateCmd `cmd:"" help:"Create an API token, and print it."`
	List   tokenListCmd   `cmd:"" aliases:"ls" help:"List API tokens and open invitations."`
	Revoke tokenRevokeCmd `cmd:"" help:"Revoke an API token or an invitation."`
}

// printToken creates a token, and prints it after a command. Standard output has only that line.
func printToken(s *session.Session, m *blixardv1.CreateTokenRequest, intro, command string) error {
	r, err := s.API.Access.CreateToken(s.Context(), m)
	if err != nil {
		return err
	}
	if token, err := mtls.ParseToken(r.Secret); err == nil && client.IsLoopback(token.Addresses[0]) {
		fmt.Fprintf(s.Err, "Only this machine reaches %s. For other machines, restart the node with --listen HOST:PORT.\n", token.Addresses[0])
	}
	if r.NodeRole == blixardv1.NodeRole_NODE_ROLE_STANDBY {
		printStandbyNote(s, m.NodeRole)
	}
	fmt.Fprintf(s.Err, "The token is valid until %s. %s\n", output.Date(r.ExpireTime), intro)
	return s.PrintText(r, r.Secret, command+r.Secret+"\n")
}

type tokenCreateCmd struct {
	Name string        `arg:"" help:"Name of the token, which events show."`
	Role string        `enum:"viewer,operator,editor,admin" default:"viewer" help:"viewer, operator, editor or admin."`
	TTL  time.Duration `name:"ttl" default:"2160h" help:"How long the token is valid (default 90 days)."`
	AdvertiseFlag
}

func (c *tokenCreateCmd) Run(s *session.Session) error {
	return printToken(s, &blixardv1.CreateTokenRequest{
		Kind: blixardv1.TokenKind_TOKEN_KIND_API, Name: c.Name, Role: parseRole(c.Role), Lifetime: durationpb.New(c.TTL), Advertise: c.Advertise,
	}, "Put it into BLIXARD_TOKEN; it can't be shown again.", "")
}

type tokenListCmd struct{}

func (c *tokenListCmd) Run(s *session.Session) error {
	r, err := s.API.Access.ListTokens(s.Context(), &blixardv1.ListTokensRequest{})
	if err != nil {
		return err
	}
	tab := output.Table{Head: []string{"ID", "KIND", "NAME", "ROLE", "EXPIRES", "CREATOR"}}
	for _, t := range r.Tokens {
		id := fmt.Sprint(t.Id)
		role := RoleText(t.Role)
		if t.Kind == blixardv1.TokenKind_TOKEN_KIND_NODE {
			if role = "auto"; t.NodeRole != 0 {
				role = output.KebabCase(t.NodeRole.String(), "NODE_ROLE_")
			}
		}
		tab.AddRow(id, id, output.KebabCase(t.Kind.String(), "TOKEN_KIND_"), cmp.Or(t.Name, "-"), role, output.Date(t.ExpireTime), t.Creator)
	}
	return s.Print(r, tab)
}

type tokenRevokeCmd struct {
	ID uint64 `arg:"" help:"Id in 'blixard token list'."`
}

func (c *tokenRevokeCmd) Run(s *session.Session) error {
	return s.RunChange(func(id string) error {
		r, err := s.API.Access.DeleteToken(s.Context(), &blixardv1.DeleteTokenRequest{RequestId: id, Id: c.ID})
		if err != nil {
			return err
		}
		return s.PrintText(r, fmt.Sprint(c.ID), fmt.Sprintf("Token %d is revoked\n", c.ID))
	})
}

// The commands that invitations begin with.
const (
	JoinCommand  = "blixard cluster join"
	loginCommand = "blixard login"
)

// ReadToken returns the token in an argument, or in standard input for "-". Both may have the whole
// line of the invitation, which must then be one for command.
func ReadToken(t *output.Terminal, arg, command string) (*mtls.Token, error) {
	if arg == "-" {
		lines := bufio.NewScanner(io.LimitReader(t.In, 1<<16))
		for !strings.Contains(arg, mtls.TokenPrefix) && lines.Scan() { // 'ssh -t' and 2>&1 add other lines
			arg = lines.Text()
		}
	}
	for _, other := range []string{JoinCommand, loginCommand} {
		if other != command && strings.Contains(arg, other+" "+mtls.TokenPrefix) {
			return nil, &failure.Failure{Code: failure.ExitUsage, What: "the invitation is not for '" + command + "'", Next: "pass it to '" + other + "'"}
		}
	}
	if at := strings.Index(arg, mtls.TokenPrefix); at >= 0 {
		arg, _, _ = strings.Cut(strings.Fields(arg[at:])[0], `"`) // -o json has quotes
	}
	token, err := mtls.ParseToken(arg)
	if err != nil {
		return nil, &failure.Failure{Code: failure.ExitUsage, What: err.Error(), Next: "copy the whole line of the invitation, without line breaks"}
	}
	return token, nil
}

// AdviseInvitation names the command that replaces an invitation which a cluster has rejected.
func AdviseInvitation(err error, invite string) error {
	awaitsReview := client.ErrorDetail(err).GetReason() == text.AccessUnreviewed.Name
	if connect.CodeOf(err) != connect.CodeUnauthenticated || awaitsReview {
		return err
	}
	f := failure.AsFailure(err)
	f.Next = "let an admin of that cluster run '" + invite + "', and use the line that it prints"
	return f
}
