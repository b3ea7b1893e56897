package deploy

import (
	"slices"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/rpc/deploy"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// BuiltIn is a project that another command describes.
type BuiltIn struct {
	// Origin is that command.
	Origin  string
	Project *specfile.Project
	// RestartWarning needs a confirmation, if the plan restarts a VM.
	RestartWarning string
	// BeforeChange is called when the cluster has the images of a confirmed plan. An error ends the deploy.
	BeforeChange func() error
}

// RunBuiltIn deploys a project that has no files, and starts those of its VMs that are stopped.
func (c *Cmd) RunBuiltIn(cli *cmdclient.Client, b BuiltIn) error {
	if err := c.checkFlags(cli.Flags); err != nil {
		return err
	}
	if err := cli.Require(access.Deploy); err != nil {
		return err
	}

	cli.ExtendTimeout(cmdclient.BuildTimeout)
	src := &source{project: deploy.ProjectOf(b.Project), files: b.Project, origin: b.Origin, builtIn: &b}
	d := c.newDeployment(cli, src, UpOptions{})
	d.options.StartEnded = true
	return d.run()
}

func (src *source) restartsBuiltIn(plan *rollout.Plan) bool {
	restarts := func(change *rollout.Change) bool { return change.Updates() && change.Starts() }
	return src.builtIn != nil && slices.ContainsFunc(plan.Changes(), restarts)
}
