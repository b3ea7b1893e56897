package deploy

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/deploy/project"
	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// Default returns the command without flags.
func Default() *Cmd { return &Cmd{BootFlags: BootFlags{BootCheck: true, BootTimeout: 5 * time.Minute}} }

// UpOptions are the choices of 'docker compose up' that 'blixard deploy' lacks.
type UpOptions struct {
	// Services are deployed with their dependencies, unless NoDeps is set (default: all).
	Services []string
	NoDeps   bool
	// ForceRecreate and RenewAnonVolumes don't apply to the dependencies.
	ForceRecreate, NoRecreate, RenewAnonVolumes bool
	Scale                                       map[string]uint32
	Images                                      project.ImageOptions
	// Wait makes any service that fails an error of the command.
	Wait bool
	// NeedsVM means that a one-off command can't run in a pod.
	NeedsVM bool

	isCompose bool
	// oneOff gets the result, if the only service is prepared instead of deployed.
	oneOff *OneOff
}

// Up deploys compose files, and also starts the services that were stopped or have ended.
func (c *Cmd) Up(ctx context.Context, flags *cmdclient.Flags, open cmdclient.Opener, o UpOptions) error {
	c.up = o
	c.up.isCompose = true
	return c.Run(ctx, flags, open)
}

// DownOptions are the flags of 'blixard project delete' that [Down] supports.
type DownOptions struct{ Volumes, Purge bool }

// Down deletes a project as Compose does, without reading its files. file is the first of them, or empty.
func Down(cli *cmdclient.Client, name, file string, o DownOptions) error {
	c := Default()
	c.down = true
	c.Volumes = o.Volumes
	c.Purge = o.Purge
	c.keepsDirectories = true
	if err := cmp.Or(c.checkFlags(cli.Flags), checkProjectName(name)); err != nil {
		return err
	}

	src := &source{project: &rollout.Project{Name: name}, confirm: c.confirm}
	if file != "" {
		src.origin = project.RealPath(file)
	}
	if err := cli.Require(access.Deploy); err != nil {
		return err
	}
	cli.ExtendTimeout(cmdclient.BuildTimeout)
	return c.deployWithLock(cli, src)
}

// OneOff is a service whose needs are deployed. The plan has its spec.
type OneOff struct {
	Plan    *rollout.Plan
	Service *specfile.Service
}

// PrepareOneOff deploys all that one service needs, but not that service.
// Standard output is left to the command that follows.
func (c *Cmd) PrepareOneOff(cli *cmdclient.Client, o UpOptions) (*OneOff, error) {
	stdout := cli.Out
	cli.Out = cli.Err
	defer func() { cli.Out = stdout }()

	o.oneOff = &OneOff{}
	err := c.Up(cli.CommandContext(), cli.Flags, func() (*cmdclient.Client, error) { return cli, nil }, o)
	return o.oneOff, err
}

// selectServices applies UpOptions.Scale, and turns UpOptions.Services into --only.
func (c *Cmd) selectServices(files *specfile.Project) error {
	if err := project.CheckServices(files, slices.AppendSeq(slices.Clone(c.up.Services), maps.Keys(c.up.Scale))); err != nil {
		return err
	}
	for name, replicas := range c.up.Scale {
		files.Service(name).Replicas = &replicas
	}

	wanted := slices.Clone(c.up.Services)
	for i := 0; i < len(wanted) && !c.up.NoDeps; i++ {
		for _, dependency := range files.Service(wanted[i]).DependsOn {
			if !slices.Contains(wanted, dependency.Service) {
				wanted = append(wanted, dependency.Service)
			}
		}
	}
	c.Only = append(c.Only, wanted...)
	return nil
}

// applyTo sets when the services of a project are recreated, and takes out that of a one-off command.
func (o UpOptions) applyTo(p *rollout.Project) {
	for _, service := range p.Services {
		isNamed := len(o.Services) == 0 || slices.Contains(o.Services, service.Name)
		switch {
		case isNamed && o.oneOff != nil:
			p.OneOff = service
			p.OneOffNeedsVM = o.NeedsVM
			p.Unselected = append(p.Unselected, service)
			p.Skipped = append(p.Skipped, service.Name)
		case isNamed && (o.ForceRecreate || o.RenewAnonVolumes):
			service.Recreate = rollout.RecreateAlways
		case o.NoRecreate:
			service.Recreate = rollout.RecreateNever
		}
	}
	p.Services = slices.DeleteFunc(p.Services, func(service *rollout.Service) bool { return service == p.OneOff })
}
