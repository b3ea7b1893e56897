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

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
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
func printToken(cli *cmdclient.Client, request *blixardv1.CreateTokenRequest, intro, command string) error {
	created, err := cli.API.Access.CreateToken(cli.Context(), request)
	if err != nil {
		return err
	}

	if token, err := mtls.ParseToken(created.Secret); err == nil && client.IsLoopback(token.Addresses[0]) {
		fmt.Fprintf(cli.Err, "Only this machine reaches %s. For other machines, restart the node with --listen HOST:PORT.\n", token.Addresses[0])
	}
	if created.NodeRole == blixardv1.NodeRole_NODE_ROLE_STANDBY {
		printStandbyNote(cli, request.NodeRole)
	}
	if parent, isChild := strings.CutPrefix(created.Creator, "token/"); isChild {
		fmt.Fprintf(cli.Err, "The new token can't outlive your token %s, whatever --ttl is.\n", output.OneLine(parent))
	}

	fmt.Fprintf(cli.Err, "The token is valid until %s. %s\n", output.Date(created.ExpireTime), intro)
	return cli.PrintText(created, created.Secret, command+created.Secret+"\n")
}

type tokenCreateCmd struct {
	Name string        `arg:"" help:"Name of the token, which events show."`
	Role string        `enum:"viewer,operator,editor,admin" default:"viewer" help:"viewer, operator, editor or admin."`
	TTL  time.Duration `name:"ttl" default:"2160h" help:"How long the token is valid (default 90 days)."`
	AdvertiseFlag
}

func (c *tokenCreateCmd) Run(cli *cmdclient.Client) error {
	request := &blixardv1.CreateTokenRequest{
		Kind:      blixardv1.TokenKind_TOKEN_KIND_API,
		Name:      c.Name,
		Role:      parseRole(c.Role),
		Lifetime:  durationpb.New(c.TTL),
		Advertise: c.Advertise,
	}
	return printToken(cli, request, "It can't be shown again. Blixard reads it from the environment variable BLIXARD_TOKEN.", "")
}

type tokenListCmd struct{}

func (c *tokenListCmd) Run(cli *cmdclient.Client) error {
	all, err := cli.API.Access.ListTokens(cli.Context(), &blixardv1.ListTokensRequest{})
	if err != nil {
		return err
	}

	table := output.Table{Head: []string{"ID", "KIND", "NAME", "ROLE", "EXPIRES", "CREATOR"}}
	for _, token := range all.Tokens {
		id := fmt.Sprint(token.Id)
		kind := output.KebabCase(token.Kind.String(), "TOKEN_KIND_")
		table.AddRow(id, id, kind, tokenNameText(token), tokenRoleText(token), output.Date(token.ExpireTime), token.Creator)
	}
	return cli.Print(all, table)
}

// tokenNameText returns the name of a token or of its user, or the names of the nodes that it can still admit.
func tokenNameText(token *blixardv1.Token) string {
	return cmp.Or(token.Name, strings.Join(token.NodeNames, ","), "-")
}

// tokenRoleText returns the role that a token gives to its user or node.
func tokenRoleText(token *blixardv1.Token) string {
	switch {
	case token.Kind != blixardv1.TokenKind_TOKEN_KIND_NODE:
		return RoleText(token.Role)
	case token.NodeRole == blixardv1.NodeRole_NODE_ROLE_UNSPECIFIED:
		return "auto"
	}
	return output.KebabCase(token.NodeRole.String(), "NODE_ROLE_")
}

type tokenRevokeCmd struct {
	ID uint64 `arg:"" help:"Id in 'blixard token list'."`
}

func (c *tokenRevokeCmd) Run(cli *cmdclient.Client) error {
	return cli.RunChange(func(id string) error {
		r, err := cli.API.Access.DeleteToken(cli.Context(), &blixardv1.DeleteTokenRequest{RequestId: id, Id: c.ID})
		if err != nil {
			return err
		}
		awaitRevocation(cli)
		return cli.PrintText(r, fmt.Sprint(c.ID), fmt.Sprintf("Token %d is revoked\n", c.ID))
	})
}

// The commands that invitations begin with.
const (
	JoinCommand  = "blixard cluster join"
	loginCommand = "blixard login"
)

// findTokenLine returns the first line with a token, or else the last line. 'ssh -t' and 2>&1 add other lines.
func findTokenLine(in io.Reader) (line string) {
	const maxInputBytes = 64 << 10
	lines := bufio.NewScanner(io.LimitReader(in, maxInputBytes))
	for !strings.Contains(line, mtls.TokenPrefix) && lines.Scan() {
		line = lines.Text()
	}
	return line
}

// ReadToken returns the token in an argument, or in standard input for "-". Both may have the whole
// line of the invitation, which must then be one for command.
func ReadToken(t *output.Terminal, arg, command string) (*mtls.Token, error) {
	line := arg
	if arg == "-" {
		var err error
		line, err = t.AwaitInput(func() (string, error) { return findTokenLine(t.In), nil })
		if err != nil {
			return nil, err
		}
	}

	for _, other := range []string{JoinCommand, loginCommand} {
		if other != command && strings.Contains(line, other+" "+mtls.TokenPrefix) {
			return nil, &failure.Failure{
				Code: failure.ExitUsage,
				What: "the invitation is not for '" + command + "'",
				Next: "pass it to '" + other + "'",
			}
		}
	}

	token, err := mtls.FindToken(line)
	if err != nil {
		return nil, &failure.Failure{
			Code: failure.ExitUsage,
			What: err.Error(),
			Next: "copy the whole line of the invitation, without line breaks",
		}
	}
	return token, nil
}

// AdviseInvitation names the command that replaces an invitation which a cluster has rejected.
func AdviseInvitation(err error, invite string) error {
	awaitsReview := client.ErrorDetail(err).GetMessageKey() == text.AccessUnreviewed.Name
	if connect.CodeOf(err) != connect.CodeUnauthenticated || awaitsReview {
		return err
	}
	f := failure.AsFailure(err)
	f.Next = "let an admin of that cluster run '" + invite + "', and use the line that it prints"
	if client.ErrorDetail(err).GetMessageKey() == text.TokenExpired.Name {
		f.Next += "; if one of these times is wrong, first correct the clocks of the servers"
	}
	return f
}
