package deploy

import (
	"cmp"
	"context"
	"fmt"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/deploy/project"
	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

// DeleteCmd is 'blixard project delete'.
type DeleteCmd struct {
	ProjectArgs
	Volumes bool `short:"v" help:"Also delete the project's volumes, including the copies of its directories, and the disks of its VMs."`
	cmdclient.PurgeFlag
}

func (c *DeleteCmd) Run(ctx context.Context, flags *cmdclient.Flags, open cmdclient.Opener) error {
	cli, src, err := c.open(ctx, flags, open, defaultBootFlags())
	if err != nil {
		return err
	}

	d := newDeletion(cli, src, DownOptions{Volumes: c.Volumes, Purge: c.Purge})
	if c.DryRun {
		return d.dryRun()
	}
	return withLock(cli, src, func(held context.Context, lock uint64) error {
		p, err := d.plan()
		if err != nil {
			return err
		}
		if p.findsNothing() {
			_ = deleteFiles(cli, src, lock) // an interrupted deletion may have left only those
			return src.noProjectError()
		}
		return d.confirmAndApply(held, lock, p)
	})
}

// DownOptions are the flags of 'blixard project delete' that [Down] supports.
type DownOptions struct{ Volumes, Purge bool }

// Down deletes a project as Compose does, without reading its files. file is the first of them, or empty.
// The volumes of local directories stay, and an unknown project is not an error.
func Down(cli *cmdclient.Client, name, file string, o DownOptions) error {
	if err := cmp.Or(Default().checkFlags(cli.Flags), checkProjectName(name)); err != nil {
		return err
	}

	src := sourceWithName(name)
	if file != "" {
		src.origin = project.RealPath(file)
	}
	if err := cli.Require(access.Deploy); err != nil {
		return err
	}
	cli.ExtendTimeout(cmdclient.BuildTimeout)

	d := newDeletion(cli, src, o)
	d.options.KeepDirectories = true
	return withLock(cli, src, func(held context.Context, lock uint64) error {
		p, err := d.plan()
		if err != nil {
			return err
		}
		if len(p.description.Items) == 0 {
			fmt.Fprintf(textOutput(cli), "The cluster has no project %q.\n", name)
		}
		return d.confirmAndApply(held, lock, p)
	})
}

// A deletion deletes a project.
type deletion struct {
	cli     *cmdclient.Client
	src     *source
	options rollout.Options
}

func newDeletion(cli *cmdclient.Client, src *source, o DownOptions) *deletion {
	options := defaultBootFlags().options(src)
	options.Down = true
	options.DeleteData = o.Volumes
	options.Purge = o.Purge
	return &deletion{cli: cli, src: src, options: options}
}

func (d *deletion) dryRun() error {
	d.cli.RenewTimeout(cmdclient.BuildTimeout)
	plan, err := planNow(d.cli, d.src.project, d.options)
	if err != nil {
		return err
	}

	p := describeWhole(d.cli, plan)
	if p.findsNothing() {
		return d.src.noProjectError()
	}
	if err := p.show(d.cli, d.src); err != nil {
		return err
	}
	return p.printDryRun(d.cli)
}

func (d *deletion) plan() (proposal, error) {
	plan, err := planWhenIdle(d.cli, d.src.project, d.options)
	if err != nil {
		return proposal{}, err
	}
	return describeWhole(d.cli, plan), nil
}

func (d *deletion) confirmAndApply(held context.Context, lock uint64, p proposal) error {
	name := d.src.project.Name
	question := cmdclient.PurgeFlag{Purge: d.options.Purge}.DeletionQuestion("the project " + name)
	if err := p.offer(d.cli, d.src, ask(question)); err != nil {
		return err
	}
	if err := execute(held, d.cli, lock, p.plan, rollout.New(p.plan)); err != nil {
		return err
	}

	filesErr := deleteFiles(d.cli, d.src, lock)
	d.cli.RenewTimeout(cmdclient.BuildTimeout)
	return cmp.Or(p.printAsData(d.cli, name), filesErr)
}

// findsNothing reports whether the plan of a deletion has found neither a VM nor anything else of the project.
func (p proposal) findsNothing() bool {
	return len(p.description.Items) == 0 && len(p.description.Notes) == 0
}
