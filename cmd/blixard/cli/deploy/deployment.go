package deploy

import (
	"context"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

// A deployment gives a project the state that its source describes.
type deployment struct {
	*Cmd
	up      UpOptions
	cli     *cmdclient.Client
	src     *source
	options rollout.Options
	confirm confirmer
	// shareNotes is nil until describeShares has measured the shares.
	shareNotes []string
}

func (c *Cmd) newDeployment(cli *cmdclient.Client, src *source, up UpOptions) *deployment {
	options := c.BootFlags.options(src)
	options.Named = c.Only
	options.Backup = c.Backup
	options.Prune = c.Prune
	options.DeleteData = c.Volumes
	options.Purge = c.Purge
	options.ReuseOriginals = c.Originals()
	if c.Copies != nil {
		options.CopyCount = *c.Copies
	}
	if c.DefaultMemory != nil {
		options.DefaultMemory = rollout.MemoryRange(*c.DefaultMemory)
	}

	question := "Deploy?"
	if c.Purge {
		question = "Deploy? The data that the plan deletes are lost permanently."
	}
	return &deployment{Cmd: c, up: up, cli: cli, src: src, options: options, confirm: ask(question)}
}

// run is a dry run or a deploy, as the flags choose.
func (d *deployment) run() error {
	if d.DryRun {
		return d.dryRun()
	}
	return d.deploy()
}

// dryRun prints the plan. It takes no lock, does not wait for a busy VM, and asks nothing.
func (d *deployment) dryRun() error {
	if err := d.resolve(); err != nil {
		return err
	}
	d.cli.RenewTimeout(cmdclient.BuildTimeout)
	plan, err := planNow(d.cli, d.src.project, d.options)
	if err != nil {
		return err
	}

	p := d.describe(plan)
	if err := p.show(d.cli, d.src); err != nil {
		return err
	}
	if err := d.previewBuilds(d.cli, d.src, p.plan, p.description); err != nil {
		return err
	}
	if err := p.printDryRun(d.cli); err != nil {
		return err
	}

	if !d.ExitCode {
		return nil
	}
	if shortfall := d.src.shortfall(plan); shortfall != nil {
		shortfall.Code = failure.ExitWouldChange
		return shortfall
	}
	if p.description.Changes {
		return failure.ProgramExit(failure.ExitWouldChange)
	}
	return nil
}

// deploy makes a plan and applies it.
func (d *deployment) deploy() error {
	return withLock(d.cli, d.src, func(held context.Context, lock uint64) error {
		if err := d.resolve(); err != nil {
			return err
		}
		p, err := d.plan()
		if err != nil {
			return err
		}
		return d.apply(held, lock, p)
	})
}

// plan returns a plan that the user has confirmed, and whose images and derivations the cluster has. It changes no VM.
func (d *deployment) plan() (proposal, error) {
	p, err := d.propose(nil)
	if err != nil {
		return proposal{}, err
	}

	// A plan without changes may have a VM whose derivation the cluster has lost.
	repairsSource := slices.ContainsFunc(p.plan.Changes(), (*rollout.Change).NeedsSource)
	if !d.mayChange(p) && !repairsSource {
		return p, nil
	}
	if err := d.provide(p.plan); err != nil {
		return proposal{}, err
	}

	// The new images may declare volumes, and the cluster may have changed during the question and the builds.
	return d.propose(p.description)
}

// mayChange reports whether the command may change the cluster. Even a plan without changes may get
// some, if an image is pulled or built again.
func (d *deployment) mayChange(p proposal) bool {
	return p.description.Changes || len(d.refreshedLater()) > 0 || p.plan.Project.OneOff != nil
}

// propose makes a plan, prints it, and asks. A plan after a confirmed one is printed only if it differs,
// and needs another confirmation only if its warnings differ.
func (d *deployment) propose(confirmed *blixardv1.DeployPlan) (proposal, error) {
	plan, err := planWhenIdle(d.cli, d.src.project, d.options)
	if err != nil {
		return proposal{}, err
	}

	p := d.describe(plan)
	onlyRunsCommand := plan.Project.OneOff != nil && !p.description.Changes && len(p.description.Warnings) == 0

	// The plan would have this as a note. A refusal would stop the jobs of each checkout that is older than the deploy.
	if unsent := d.src.edits.Err(); unsent != nil && onlyRunsCommand && confirmed == nil {
		fmt.Fprintf(d.cli.Err, "Warning: the command gets the files of the volumes: %s. 'blixard deploy' shows how to send them.\n", unsent.What)
	}
	if proto.Equal(p.description, confirmed) || onlyRunsCommand {
		return p, nil
	}

	if confirmed != nil {
		fmt.Fprintln(textOutput(d.cli), "The plan, now that the cluster has all "+d.src.uploadsNoun()+":")
	}
	if err := p.show(d.cli, d.src); err != nil {
		return proposal{}, err
	}

	isConfirmed := confirmed != nil && slices.Equal(p.description.Warnings, confirmed.Warnings)
	if d.mayChange(p) && !isConfirmed {
		if err := d.confirm(d.cli, p.description); err != nil {
			return proposal{}, err
		}
	}
	return p, nil
}

// describe returns a plan with a description that also has the notes and warnings of its source.
func (d *deployment) describe(plan *rollout.Plan) proposal {
	description := deploy.Describe(plan)
	warnOfFullTrash(d.cli, plan, description)
	if files := d.src.files; files != nil {
		description.Paths = files.Paths
		description.Notes = append(description.Notes, files.Notes...)
		description.Warnings = append(description.Warnings, files.Warnings...)
	}
	if description.Changes || d.DryRun {
		description.Notes = append(description.Notes, d.describeShares(plan)...)
	}
	if unsent := d.src.edits.Err(); unsent != nil {
		description.Notes = append(description.Notes, "No deploy sends this: "+unsent.What+".")
	}
	if d.src.restartsBuiltIn(plan) {
		description.Warnings = append(description.Warnings, d.src.builtIn.RestartWarning)
	}
	if !d.cli.NoLocalFiles {
		warnOfDocker(d.cli.Context(), plan, description)
	}
	for _, name := range d.refreshedLater() {
		note := "The deploy pulls or builds the image of " + name + " again, and updates the service if the image differs."
		description.Notes = append(description.Notes, note)
	}
	return proposal{plan, description}
}
