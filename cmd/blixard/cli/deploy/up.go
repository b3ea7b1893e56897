package deploy

import (
	"context"
	"maps"
	"slices"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/deploy/project"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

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
}

// Up deploys compose files, and also starts the services that were stopped or have ended.
func (c *Cmd) Up(ctx context.Context, flags *cmdclient.Flags, open cmdclient.Opener, o UpOptions) error {
	d, err := c.openCompose(ctx, flags, open, o)
	if err != nil {
		return err
	}
	return d.run()
}

// openCompose returns a deployment that follows the rules of Compose.
func (c *Cmd) openCompose(ctx context.Context, flags *cmdclient.Flags, open cmdclient.Opener, o UpOptions) (*deployment, error) {
	d, err := c.open(ctx, flags, open, o)
	if err != nil {
		return nil, err
	}

	d.options.StartEnded = true
	d.options.AllowFailedPrograms = !o.Wait
	d.options.NoDependencies = o.NoDeps
	d.options.RenewUnnamed = o.RenewAnonVolumes
	return d, nil
}

// selectServices applies UpOptions.Scale, and turns UpOptions.Services into --only.
func (c *Cmd) selectServices(files *specfile.Project, o UpOptions) error {
	if err := project.CheckServices(files, slices.AppendSeq(slices.Clone(o.Services), maps.Keys(o.Scale))); err != nil {
		return err
	}
	for name, replicas := range o.Scale {
		files.Service(name).Replicas = &replicas
	}

	wanted := slices.Clone(o.Services)
	for i := 0; i < len(wanted) && !o.NoDeps; i++ {
		for _, dependency := range files.Service(wanted[i]).DependsOn {
			if !slices.Contains(wanted, dependency.Service) {
				wanted = append(wanted, dependency.Service)
			}
		}
	}
	c.Only = append(c.Only, wanted...)
	return nil
}

// applyTo sets when the services of a project are recreated.
func (o UpOptions) applyTo(p *rollout.Project) {
	for _, service := range p.Services {
		isNamed := len(o.Services) == 0 || slices.Contains(o.Services, service.Name)
		switch {
		case isNamed && (o.ForceRecreate || o.RenewAnonVolumes):
			service.Recreate = rollout.RecreateAlways
		case o.NoRecreate:
			service.Recreate = rollout.RecreateNever
		}
	}
}
