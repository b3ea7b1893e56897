package cluster

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/cli/session/contexts"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
)

// LoginCmd is 'blixard login', which spends the invitation of a user.
type LoginCmd struct {
	Token string `arg:"" help:"Token from 'blixard user invite', or - for standard input."`
	Name  string `help:"Name of the new context (default USER@CLUSTER)."`
}

func (c *LoginCmd) Run(ctx context.Context, g *session.Flags, t *output.Terminal) error {
	token, err := ReadToken(t, c.Token, loginCommand)
	if err != nil {
		return err
	}
	store := contexts.Open()
	servers := token.Addresses
	if err := contexts.CheckName(c.Name); err != nil && c.Name != "" {
		return err
	}
	var given []string
	if len(g.Server) > 0 && !strings.HasPrefix(g.Server[0], client.UnixScheme) {
		if servers, err = session.ParseServers(g.Server); err != nil {
			return err
		}
		given = servers
	}
	earlier := store.FindByInvitation(token.Hash())
	pending := store.Path(cmp.Or(earlier, ".login-"+token.Hash()[:16])) // a repeated command must show the same key
	key, err := mtls.Open(pending)
	if err != nil {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, g.TimeLimit())
	defer cancel()
	remote := client.Dial(servers, key.WithToken(token))
	defer remote.Close()
	remote.FollowServers(given...)
	remote.OnServers(func(list []string) { servers = list })
	r, err := remote.API.Access.Login(limited, &blixardv1.LoginRequest{})
	if err != nil {
		return AdviseInvitation(err, "blixard user invite NAME")
	}
	l := contexts.Login{User: r.GetUser().GetName(), Cluster: r.ClusterId, Servers: servers, Given: given, Invitation: token.Hash()}
	l.Keys = contactsOf(r.ServerKeys)
	name := cmp.Or(c.Name, earlier, fmt.Sprintf("%s@%.8s", l.User, l.Cluster))
	if err := key.Install([]byte(r.Certificates)); err != nil {
		return err
	}
	if err := store.Add(name, pending, l); err != nil {
		return err
	}
	if len(servers) == 1 {
		fmt.Fprintln(t.Err, "The cluster has one server. After others have joined, run any command here, so that this context stores their addresses.")
	}
	return t.PrintText(r.User, name, fmt.Sprintf("Logged in as %s, with the role %s. %s\n", output.OneLine(l.User),
		RoleText(r.User.GetRole()), describeCurrent(name)))
}

// describeCurrent returns whether later commands use the current context. Variables have precedence.
func describeCurrent(name string) string {
	for _, variable := range []string{"BLIXARD_CONTEXT", "BLIXARD_TOKEN"} {
		if value := os.Getenv(variable); value == name {
			break
		} else if value != "" {
			return fmt.Sprintf("Commands use the context %s only after 'unset %s'.", name, variable)
		}
	}
	return "Commands now use the context " + name + "."
}

// ContextCmd manages the user's logins.
type ContextCmd struct {
	List   contextListCmd   `cmd:"" aliases:"ls" help:"List contexts."`
	Use    contextUseCmd    `cmd:"" help:"Choose the context for later commands."`
	Trust  contextTrustCmd  `cmd:"" help:"Trust the new CA of the context's cluster."`
	Delete contextDeleteCmd `cmd:"" aliases:"rm" help:"Delete a context and its key."`
}

type contextListCmd struct{}

func (c *contextListCmd) Run(t *output.Terminal) error {
	if t.Format.IsData() {
		return failure.Usagef("--output %s is not available for contexts: use table or name", t.Format)
	}
	store := contexts.Open()
	tab := output.Table{Head: []string{"NAME", "CURRENT", "USER", "SERVERS"}}
	row := func(name, user, servers string) {
		tab.AddRow(name, name, map[bool]string{true: "yes", false: "no"}[name == store.Current()], user, servers)
	}
	row(contexts.Local, "-", "this machine")
	for name, l := range store.All() {
		row(name, l.User, strings.Join(l.Servers, ","))
	}
	return t.Print(nil, tab)
}

type contextUseCmd struct {
	Name string `arg:"" help:"Name of the context, or local for the node of this machine."`
}

func (c *contextUseCmd) Run(t *output.Terminal) error {
	if _, err := contexts.Open().Read(c.Name); err != nil && c.Name != contexts.Local {
		return err
	}
	if os.Getenv("BLIXARD_CONTEXT")+os.Getenv("BLIXARD_TOKEN") != "" {
		fmt.Fprintln(t.Err, describeCurrent(c.Name))
	}
	return contexts.Open().Use(c.Name)
}

type contextDeleteCmd struct {
	Name string `arg:"" help:"Name of the context."`
}

func (c *contextDeleteCmd) Run(t *output.Terminal) error {
	store := contexts.Open()
	if _, err := store.Read(c.Name); err != nil {
		return err
	}
	if err := t.Confirm(fmt.Sprintf("Delete the context %s? Another login needs a new invitation.", c.Name)); err != nil {
		return err
	}
	return store.Delete(c.Name)
}
