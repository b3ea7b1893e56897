package deploy

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/access"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy"
	"github.com/blixard/blixard/rpc/deploy/rollout"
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

// open finds the project, and connects to the cluster.
func (a ProjectArgs) open(ctx context.Context, flags *cmdclient.Flags, open cmdclient.Opener, boot BootFlags) (*cmdclient.Client, *source, error) {
	c, err := a.asDeployFlags(boot)
	if err != nil {
		return nil, nil, err
	}
	if err := cmp.Or(c.checkArgument(), c.checkFlags(flags)); err != nil {
		return nil, nil, err
	}

	src := sourceWithName(c.Project)
	if c.Source != "" {
		src, err = c.openSource(ctx, nil)
		if err != nil {
			return nil, nil, adviseName(err)
		}
	}

	cli, err := open()
	if err != nil {
		return nil, nil, err
	}
	if err := cli.Require(access.Deploy); err != nil {
		return nil, nil, err
	}

	cli.ExtendTimeout(cmdclient.BuildTimeout)
	if src.flake != "" {
		if err := c.outlineFlake(cli, src); err != nil {
			return nil, nil, err
		}
	}
	return cli, src, checkProjectName(src.project.Name)
}

// asDeployFlags returns the flags with which a deploy would find the same project.
func (a ProjectArgs) asDeployFlags(boot BootFlags) (*Cmd, error) {
	c := &Cmd{Nix: a.Nix, NixFlags: a.NixFlags, BootFlags: boot}
	switch {
	case a.Project == "": // as from an unset variable, which must not select the working directory
		return nil, failure.Usagef("the name of the project is empty")
	case strings.Contains(a.Project, "#"):
		return nil, failure.Usagef("the command applies to the whole flake: remove the part from # in %s", a.Project)
	case strings.ContainsAny(a.Project, "./:"): // no name has these
		c.Source = a.Project
		return c, nil
	}

	c.Project = a.Project
	return c, a.CheckUnused()
}

// sourceWithName returns the source of a project whose files are not read.
func sourceWithName(name string) *source { return &source{project: &rollout.Project{Name: name}} }

// describeWhole describes the plan of a deletion or a rollback, for which the contents of the source don't matter.
func describeWhole(cli *cmdclient.Client, plan *rollout.Plan) proposal {
	description := deploy.Describe(plan)
	warnOfFullTrash(cli, plan, description)
	if !cli.NoLocalFiles {
		warnOfDocker(cli.Context(), plan, description)
	}
	return proposal{plan, description}
}

// warnOfFullTrash adds a warning for each disk that the plan deletes, and that the trash can't keep. A warning requires a confirmation.
func warnOfFullTrash(cli *cmdclient.Client, plan *rollout.Plan, description *blixardv1.DeployPlan) {
	forecast, err := cli.ForecastTrash(plan.TrashForecast())
	if err != nil {
		description.Warnings = append(description.Warnings, "Whether the trash can keep the deleted data is unknown: "+failure.AsFailure(err).What+".")
	}
	description.Warnings = append(description.Warnings, forecast.Warnings()...)
}

// offer prints the plan of a deletion or a rollback, and has the user confirm its changes.
func (p proposal) offer(cli *cmdclient.Client, src *source, confirm confirmer) error {
	if err := p.show(cli, src); err != nil {
		return err
	}
	if !p.description.Changes {
		return nil
	}
	return confirm(cli, p.description)
}

const listAdvice = "use a name from 'blixard project list'"

// adviseName replaces the advice for a source that can't be read, because that advice names the flags of a deploy.
func adviseName(err error) error {
	advised := *failure.AsFailure(err)
	advised.Next = listAdvice
	return &advised
}

func (src *source) noProjectError() error {
	what := fmt.Sprintf("the cluster has no project %q", src.project.Name)
	if src.project.Name == "" {
		what = "the cluster has no VM from " + output.OneLine(src.origin)
	}
	return &failure.Failure{Code: failure.ExitNotFound, What: what, Next: listAdvice}
}
