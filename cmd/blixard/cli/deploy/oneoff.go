package deploy

import (
	"context"
	"slices"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// OneOff is a service whose needs are deployed. The plan has its spec.
type OneOff struct {
	Plan    *rollout.Plan
	Service *specfile.Service
}

// PrepareOneOff deploys all that the one service in o needs, but not that service.
// Standard output is left to the command that follows.
func (c *Cmd) PrepareOneOff(cli *cmdclient.Client, o UpOptions) (*OneOff, error) {
	stdout := cli.Out
	cli.Out = cli.Err
	defer func() { cli.Out = stdout }()

	d, err := c.openCompose(cli.CommandContext(), cli.Flags, func() (*cmdclient.Client, error) { return cli, nil }, o)
	if err != nil {
		return nil, err
	}
	if d.src.files == nil {
		return nil, failure.Usagef("a one-off command needs a compose file, and the source is %s", d.src.origin)
	}

	var prepared *OneOff
	err = withLock(cli, d.src, func(held context.Context, lock uint64) error {
		if err := d.resolve(); err != nil {
			return err
		}
		takeOutOneOff(d.src.project, o)
		p, err := d.plan()
		if err != nil {
			return err
		}
		prepared, err = d.applyForOneOff(held, lock, p)
		return err
	})
	return prepared, err
}

// takeOutOneOff skips the service of a one-off command, and makes it Project.OneOff.
func takeOutOneOff(p *rollout.Project, o UpOptions) {
	for _, service := range p.Services {
		if slices.Contains(o.Services, service.Name) {
			p.OneOff = service
			p.OneOffNeedsVM = o.NeedsVM
			p.Unselected = append(p.Unselected, service)
			p.Skipped = append(p.Skipped, service.Name)
		}
	}
	p.Services = slices.DeleteFunc(p.Services, func(service *rollout.Service) bool { return service == p.OneOff })
}

// applyForOneOff carries out a confirmed plan. Unlike a deploy, it stores no files of the project, and prints no result.
func (d *deployment) applyForOneOff(held context.Context, lock uint64, p proposal) (*OneOff, error) {
	p, err := d.gatherVolumes(held, lock, p)
	if err != nil {
		return nil, err
	}
	if err := execute(held, d.cli, lock, p.plan, rollout.New(p.plan)); err != nil {
		return nil, err
	}

	_ = d.src.settleEdits(d.cli, lock) // the command runs anyway, and the next deploy compares the edits again
	return &OneOff{Plan: p.plan, Service: d.src.files.Service(p.plan.Project.OneOff.Name)}, nil
}
