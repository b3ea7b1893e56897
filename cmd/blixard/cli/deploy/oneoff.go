package deploy

import (
	"context"
	"fmt"
	"slices"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// OneOff is a service whose dependencies are up. The plan has its spec.
type OneOff struct {
	Plan    *rollout.Plan
	Service *specfile.Service
}

// PrepareOneOff creates or starts all that the one service in o needs, but not that service. It changes nothing that is deployed.
// The source must be compose files. Standard output is left to the command that follows.
func (c *Cmd) PrepareOneOff(cli *cmdclient.Client, o UpOptions) (*OneOff, error) {
	stdout := cli.Out
	cli.Out = cli.Err
	defer func() { cli.Out = stdout }()

	d, err := c.openCompose(cli.CommandContext(), cli.Flags, func() (*cmdclient.Client, error) { return cli, nil }, o)
	if err != nil {
		return nil, err
	}
	d.confirm = askFor("the command", "Run the command?")

	var prepared *OneOff
	err = withLock(cli, d.src, func(held context.Context, lock uint64) error {
		if err := d.skipDeployedDependencies(); err != nil {
			return err
		}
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

// skipDeployedDependencies leaves out the dependencies that have VMs, so that their files are not read, and their images
// are neither pulled nor built.
func (d *deployment) skipDeployedDependencies() error {
	existing, err := deployedServices(d.cli, d.src.project.Name)
	if err != nil {
		return err
	}

	for _, name := range d.Only {
		vm := existing[name]
		isDeployed := vm != nil && vm.DesiredState != blixardv1.DesiredState_DESIRED_STATE_DELETED
		if isDeployed && !slices.Contains(d.up.Services, name) {
			d.Skip = append(d.Skip, name)
		}
	}
	return nil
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

// applyForOneOff carries out a confirmed plan. Unlike a deploy, it records neither the files of the project nor their
// edits, and prints no result.
func (d *deployment) applyForOneOff(held context.Context, lock uint64, p proposal) (*OneOff, error) {
	p, err := d.startDependencies(p)
	if err != nil {
		return nil, err
	}
	p, err = d.gatherVolumes(held, lock, p)
	if err != nil {
		return nil, err
	}
	if err := execute(held, d.cli, lock, p.plan, rollout.New(p.plan)); err != nil {
		return nil, err
	}

	for _, note := range p.plan.OneOffNotes {
		fmt.Fprintln(d.cli.Err, output.OneLine(note))
	}
	return &OneOff{Plan: p.plan, Service: d.src.files.Service(p.plan.Project.OneOff.Name)}, nil
}

// startDependencies starts the deployed dependencies that have ended, and returns the next plan, which waits for them.
// A rollout would record each start as a deploy, and undo the last real one after a failure.
func (d *deployment) startDependencies(p proposal) (proposal, error) {
	if len(p.plan.OneOffStarts) == 0 {
		return p, nil
	}

	for _, c := range p.plan.OneOffStarts {
		fmt.Fprintf(d.cli.Err, "Starting %s as it was deployed.\n", c.Name)
		if _, err := d.cli.API.VM.StartVM(d.cli.Context(), &blixardv1.StartVMRequest{Name: c.Name, Uid: c.Before.Uid}); err != nil {
			return proposal{}, err
		}
	}
	return d.propose(p.description)
}
