package cluster

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// UserCmd is 'blixard user'.
type UserCmd struct {
	Invite userInviteCmd `cmd:"" help:"Print the command with which a user logs in."`
	List   userListCmd   `cmd:"" aliases:"ls" help:"List users."`
	Update userUpdateCmd `cmd:"" help:"Change the role of a user."`
	Remove userRemoveCmd `cmd:"" aliases:"rm" help:"Remove a user, and revoke the tokens that the user has created."`
	CanI   userCanICmd   `cmd:"" name:"can-i" help:"Show whether you have a right, and why."`
}

type userInviteCmd struct {
	Name string        `arg:"" help:"Name of the user. The login replaces the key of an existing user."`
	Role *string       `enum:"viewer,operator,editor,admin" help:"viewer, operator, editor or admin (default: viewer, or the role of an existing user)."`
	TTL  time.Duration `name:"ttl" default:"24h" help:"How long the invitation is valid."`
	AdvertiseFlag
}

func (*userInviteCmd) Help() string {
	return "A viewer reads resources, logs and events, but no commands or variables. An operator also starts, stops and moves VMs. " +
		"An editor also creates, changes and enters VMs that belong to no project. An admin may do everything, including deploys.\n\n" +
		"A role applies to the whole cluster, and can't be limited to one project."
}

func (c *userInviteCmd) Run(cli *cmdclient.Client) error {
	all, err := cli.API.Access.ListUsers(cli.Context(), &blixardv1.ListUsersRequest{})
	if err != nil {
		return err
	}

	role := blixardv1.Role_ROLE_VIEWER
	note := ""
	for _, user := range all.Users {
		if user.Name == c.Name {
			role = user.Role
			note = "The user exists: the login replaces the key, and keeps the role " + RoleText(user.Role) + ". "
		}
	}
	if c.Role != nil {
		role = parseRole(*c.Role)
	}

	request := &blixardv1.CreateTokenRequest{
		Kind:      blixardv1.TokenKind_TOKEN_KIND_USER,
		Name:      c.Name,
		Role:      role,
		Lifetime:  durationpb.New(c.TTL),
		Advertise: c.Advertise,
	}
	return printToken(cli, request, note+"Send this line to "+c.Name+", who can use it once:", loginCommand+" ")
}

type userListCmd struct{}

func (c *userListCmd) Run(cli *cmdclient.Client) error {
	r, err := cli.API.Access.ListUsers(cli.Context(), &blixardv1.ListUsersRequest{})
	if err != nil {
		return err
	}
	return cli.Print(r, userTable(r.Users...))
}

type userUpdateCmd struct {
	Name string `arg:"" help:"Name of the user, or local/NODE or local/NODE/UID for users at the Unix socket of a node."`
	Role string `required:"" placeholder:"ROLE" enum:"none,viewer,operator,editor,admin" help:"none, viewer, operator, editor or admin."`
}

func (c *userUpdateCmd) Run(cli *cmdclient.Client) error {
	return cli.RunChange(func(id string) error {
		r, err := cli.API.Access.SetUserRole(cli.Context(), &blixardv1.SetUserRoleRequest{RequestId: id, Name: c.Name, Role: parseRole(c.Role)})
		if err != nil {
			return err
		}
		if r.Role != blixardv1.Role_ROLE_ADMIN { // the role may be lower than before
			awaitRevocation(cli)
		}
		return cli.Print(r, userTable(r))
	})
}

type userRemoveCmd struct {
	Name string `arg:"" help:"Name of the user."`
}

func (c *userRemoveCmd) Run(cli *cmdclient.Client) error {
	if err := cli.Confirm(fmt.Sprintf("Remove %s, and revoke the tokens that this user has created?", c.Name)); err != nil {
		return err
	}
	return cli.RunChange(func(id string) error {
		r, err := cli.API.Access.DeleteUser(cli.Context(), &blixardv1.DeleteUserRequest{RequestId: id, Name: c.Name})
		if err != nil {
			return err
		}
		awaitRevocation(cli)
		return cli.PrintText(r, c.Name, "User "+c.Name+" is removed\n")
	})
}

func userTable(users ...*blixardv1.User) output.Table {
	tab := output.Table{Head: []string{"NAME", "ROLE", "AGE"}, Wide: []string{"KEY"}}
	for _, u := range users {
		tab.AddRow(u.Name, u.Name, RoleText(u.Role), output.Age(u.CreateTime), cmp.Or(u.Key, "-"))
	}
	return tab
}

func parseRole(name string) blixardv1.Role {
	return blixardv1.Role(blixardv1.Role_value["ROLE_"+strings.ToUpper(name)])
}

// RoleText returns the name of a role on the command line.
func RoleText(r blixardv1.Role) string { return output.KebabCase(r.String(), "ROLE_") }
