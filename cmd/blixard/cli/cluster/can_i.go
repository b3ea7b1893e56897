package cluster

import (
	"fmt"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type userCanICmd struct {
	Verb string `arg:"" help:"view, operate, edit, exec, deploy, reach-host or administer."`
}

func (c *userCanICmd) Run(cli *cmdclient.Client) error {
	access, err := cli.API.Access.CheckAccess(cli.Context(), &blixardv1.CheckAccessRequest{Verb: c.Verb})
	if err != nil {
		return err
	}

	answer := yesOrNo(access.Allowed)
	text := fmt.Sprintf("%s: %s has the role %s, and '%s' requires at least %s\n",
		answer, access.Principal, RoleText(access.Role), c.Verb, RoleText(access.RequiredRole))
	if err := cli.PrintText(access, answer, text); err != nil {
		return err
	}

	if !access.Allowed {
		return failure.ProgramExit(failure.ExitDenied)
	}
	return nil
}

func yesOrNo(yes bool) string {
	if yes {
		return "yes"
	}
	return "no"
}
