package deploy

import (
	"context"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

// RollbackCmd is 'blixard project rollback'.
type RollbackCmd struct {
	ProjectArgs
	BootFlags
	cmdclient.ReuseFlag
}

func (c *RollbackCmd) Run(ctx context.Context, flags *cmdclient.Flags, open cmdclient.Opener) error {
	cli, src, err := c.open(ctx, flags, open, c.BootFlags)
	if err != nil {
		return err
	}

	r := newRollback(cli, src, c.BootFlags)
	r.options.ReuseOriginals = c.Originals()
	if c.DryRun {
		return r.dryRun()
	}
	return r.run(ask("Roll back?"))
}

// A rollback undoes the last deploy of a project.
type rollback struct {
	cli     *cmdclient.Client
	src     *source
	options rollout.Options
}

func newRollback(cli *cmdclient.Client, src *source, boot BootFlags) *rollback {
	options := boot.options(src)
	options.Rollback = true
	return &rollback{cli: cli, src: src, options: options}
}

func (r *rollback) dryRun() error {
	if err := r.src.checkHasVMs(r.cli); err != nil {
		return err
	}
	r.cli.RenewTimeout(cmdclient.BuildTimeout)
	plan, err := planNow(r.cli, r.src.project, r.options)
	if err != nil {
		return err
	}

	p := describeWhole(r.cli, plan)
	if err := p.show(r.cli, r.src); err != nil {
		return err
	}
	return p.printDryRun(r.cli)
}

// run makes a plan and applies it.
func (r *rollback) run(confirm confirmer) error {
	return withLock(r.cli, r.src, func(held context.Context, lock uint64) error {
		p, err := r.plan()
		if err != nil {
			return err
		}
		if err := p.offer(r.cli, r.src, confirm); err != nil {
			return err
		}
		return r.apply(held, lock, p)
	})
}

func (r *rollback) plan() (proposal, error) {
	if err := r.src.checkHasVMs(r.cli); err != nil {
		return proposal{}, err
	}
	plan, err := planWhenIdle(r.cli, r.src.project, r.options)
	if err != nil {
		return proposal{}, err
	}
	return describeWhole(r.cli, plan), nil
}

// apply carries out a confirmed plan, and reports the result.
func (r *rollback) apply(held context.Context, lock uint64, p proposal) error {
	if err := execute(held, r.cli, lock, p.plan, rollout.New(p.plan)); err != nil {
		return err
	}

	filesErr := revertFiles(r.cli, r.src, lock)
	r.cli.RenewTimeout(cmdclient.BuildTimeout)
	if err := p.printDeployed(r.cli); err != nil {
		return err
	}
	if shortfall := r.src.shortfall(p.plan); shortfall != nil {
		return shortfall
	}
	return filesErr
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
