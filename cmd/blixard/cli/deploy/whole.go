package deploy

import (
	"context"
	"fmt"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// ProjectArgs select a deployed project as a whole. A source is accepted too, because a flake may give its project no name.
type ProjectArgs struct {
	Project string `arg:"" help:"Name of the project, or its directory, file or flake, such as . or ./shop."`
	DryRun  bool   `help:"Show the plan, and change no VM."`
	Nix     string `env:"BLIXARD_NIX" placeholder:"FILE" help:"The program nix for a local flake (default: found in PATH)." predictor:"file"`

	draft.NixFlags `group:"Flags of Nix, for a flake:"`
}

func (ProjectArgs) LocalNode() cmdclient.Demand {
	return cmdclient.Demand{Policy: cmdclient.StartIfExists}
}

// run runs a deletion or a rollback for the project.
func (a ProjectArgs) run(ctx context.Context, c *Cmd, flags *cmdclient.Flags, open cmdclient.Opener) error {
	switch {
	case a.Project == "": // as from an unset variable, which must not select the working directory
		return failure.Usagef("the name of the project is empty")
	case strings.Contains(a.Project, "#"):
		return failure.Usagef("the command applies to the whole flake: remove the part from # in %s", a.Project)
	case strings.ContainsAny(a.Project, "./:"): // no name has these
		c.Source = a.Project
	default:
		if err := a.CheckUnused(); err != nil {
			return err
		}
		c.Project = a.Project
	}

	c.DryRun = a.DryRun
	c.Nix = a.Nix
	c.NixFlags = a.NixFlags
	c.needsProject = true
	return c.Run(ctx, flags, open)
}

// DeleteCmd is 'blixard project delete'.
type DeleteCmd struct {
	ProjectArgs
	Volumes bool `short:"v" help:"Also delete the project's volumes, including the copies of its directories, and the disks of its VMs."`
	cmdclient.PurgeFlag
}

func (d *DeleteCmd) Run(ctx context.Context, flags *cmdclient.Flags, open cmdclient.Opener) error {
	c := Default()
	c.down = true
	c.Volumes = d.Volumes
	c.Purge = d.Purge
	return d.run(ctx, c, flags, open)
}

// RollbackCmd is 'blixard project rollback'.
type RollbackCmd struct {
	ProjectArgs
	BootFlags
	cmdclient.ReuseFlag
}

func (r *RollbackCmd) Run(ctx context.Context, flags *cmdclient.Flags, open cmdclient.Opener) error {
	c := Default()
	c.rollback = true
	c.BootFlags = r.BootFlags
	c.ReuseFlag = r.ReuseFlag
	return r.run(ctx, c, flags, open)
}

const listAdvice = "use a name from 'blixard project list'"

// adviseName replaces the advice for a source that can't be read, because that advice names the flags of a deploy.
func adviseName(err error) error {
	advised := *failure.AsFailure(err)
	advised.Next = listAdvice
	return &advised
}

// lacksProject reports whether the command requires a project, and its plan has found neither a VM nor anything else of it.
func (c *Cmd) lacksProject(plan *blixardv1.DeployPlan) bool {
	return c.needsProject && len(plan.Items) == 0 && len(plan.Notes) == 0
}

// checkHasVMs returns an error unless the cluster has a VM of the project. A flake without a name has them as its services.
func (src *source) checkHasVMs(cli *cmdclient.Client) error {
	deployed, err := deployedServices(cli, src.project.Name)
	if err != nil {
		return err
	}
	if len(deployed) == 0 && len(src.project.Services) == 0 {
		return src.noProjectError()
	}
	return nil
}

func (src *source) noProjectError() error {
	what := fmt.Sprintf("the cluster has no project %q", src.project.Name)
	if src.project.Name == "" {
		what = "the cluster has no VM from " + output.OneLine(src.origin)
	}
	return &failure.Failure{Code: failure.ExitNotFound, What: what, Next: listAdvice}
}
