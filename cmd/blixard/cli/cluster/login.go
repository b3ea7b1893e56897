package cluster

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient/contexts"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
)

// LoginCmd is 'blixard login', which spends the invitation of a user, or logs in to a registry as Docker does.
type LoginCmd struct {
	Target string `arg:"" optional:"" name:"token-or-registry" help:"Token from 'blixard user invite', or - for standard input. With -u: a registry (default docker.io)."`
	Name   string `placeholder:"NAME" help:"Name of the new context (default USER@CLUSTER)."`
	registryFlags
}

func (c *LoginCmd) Run(ctx context.Context, g *cmdclient.Flags, t *output.Terminal) error {
	// A flag selects the registry, so that a damaged token is never taken for the name of one.
	if c.registryFlags != (registryFlags{}) {
		return c.logInToRegistry(ctx, g, t)
	}
	if c.Target != "-" && !mtls.HasToken(c.Target) {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "the command needs the token of an invitation, or a user name for a registry",
			Next: "copy the whole line of the invitation; for a registry, run 'blixard login REGISTRY -u USER'",
		}
	}
	return c.useInvitation(ctx, g, t)
}

func (c *LoginCmd) useInvitation(ctx context.Context, g *cmdclient.Flags, t *output.Terminal) error {
	token, err := ReadToken(t, c.Target, loginCommand)
	if err != nil {
		return err
	}
	if c.Name != "" {
		if err := contexts.CheckName(c.Name); err != nil {
			return err
		}
	}

	login := contexts.Login{Servers: token.Addresses, Invitation: token.Hash()}
	if len(g.Server) > 0 && !strings.HasPrefix(g.Server[0], client.UnixScheme) {
		login.Given, err = cmdclient.ParseServers(g.Server)
		if err != nil {
			return err
		}
		login.Servers = login.Given
	}

	// A repeated command must show the same key, so its directory follows from the invitation.
	store := contexts.Open()
	earlierName := store.FindByInvitation(token.Hash())
	keyDir := store.Path(cmp.Or(earlierName, ".login-"+token.Hash()[:16]))
	key, err := mtls.Open(keyDir)
	if err != nil {
		return err
	}

	limited, cancel := context.WithTimeout(ctx, g.TimeLimit())
	defer cancel()
	remote := client.Dial(login.Servers, key.WithToken(token))
	defer remote.Close()
	remote.FollowServers(login.Given...)
	remote.OnServers(func(servers []string) { login.Servers = servers })
	granted, err := remote.API.Access.Login(limited, &blixardv1.LoginRequest{})
	if err != nil {
		return AdviseInvitation(err, "blixard user invite NAME")
	}

	login.User = granted.GetUser().GetName()
	login.Cluster = granted.ClusterId
	login.Keys = contactsOf(granted.ServerKeys)
	name := cmp.Or(c.Name, earlierName, fmt.Sprintf("%s@%.8s", login.User, login.Cluster))
	if err := key.Install([]byte(granted.Certificates)); err != nil {
		return err
	}
	if err := store.Add(name, keyDir, login); err != nil {
		return err
	}
	return printLogin(t, name, granted.User, login.Servers)
}

// printLogin prints the result of a login. name is the context that stores it.
func printLogin(t *output.Terminal, name string, user *blixardv1.User, servers []string) error {
	if len(servers) == 1 {
		fmt.Fprintln(t.Err, "The cluster has one server. After others have joined, run any command here, so that this context stores their addresses.")
	}
	text := fmt.Sprintf("Logged in as %s, with the role %s. %s\n", output.OneLine(user.GetName()), RoleText(user.GetRole()), describeCurrent(name))
	return t.PrintText(user, name, text)
}

// describeCurrent returns a sentence about whether later commands use the current context. Variables have precedence.
func describeCurrent(name string) string {
	for _, variable := range []string{"BLIXARD_CONTEXT", "BLIXARD_TOKEN"} {
		value := os.Getenv(variable)
		if value == name {
			break // the variable selects this context
		}
		if value != "" {
			return fmt.Sprintf("Commands use the context %s only after 'unset %s'.", name, advice.Word(variable))
		}
	}
	return "Commands now go to this cluster, which is saved as the context " + name + "."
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
	table := output.Table{Head: []string{"NAME", "CURRENT", "USER", "SERVERS"}}
	row := func(name, user, servers string) {
		table.AddRow(name, name, yesOrNo(name == store.Current()), user, servers)
	}
	row(contexts.Local, "-", "this machine")
	for name, login := range store.All() {
		row(name, login.User, strings.Join(login.Servers, ","))
	}
	return t.Print(nil, table)
}

type contextUseCmd struct {
	Name string `arg:"" help:"Name of the context, or local for the node of this machine."`
}

func (c *contextUseCmd) Run(t *output.Terminal) error {
	store := contexts.Open()
	if c.Name != contexts.Local {
		if _, err := store.Read(c.Name); err != nil {
			return err
		}
	}

	if os.Getenv("BLIXARD_CONTEXT") != "" || os.Getenv("BLIXARD_TOKEN") != "" {
		fmt.Fprintln(t.Err, describeCurrent(c.Name))
	}
	return store.Use(c.Name)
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
