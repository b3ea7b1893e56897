package deploy

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

// withLock calls do while it holds the lock of a project. held ends with that lock, and lock is the id of its session.
func withLock(cli *cmdclient.Client, src *source, do func(held context.Context, lock uint64) error) error {
	return cli.WithLock(rollout.Lock(src.project.Name), do)
}

// apply carries out a confirmed plan, and reports the result. Backups and moves of volumes come first, and each makes
// the plan stale, so it is proposed again.
func (d *deployment) apply(held context.Context, lock uint64, p proposal) (err error) {
	if d.Backup {
		p, err = d.backUp(p)
		if err != nil {
			return err
		}
	}
	p, err = d.gatherVolumes(held, lock, p)
	if err != nil {
		return err
	}
	if d.src.builtIn != nil && d.mayChange(p) {
		if err := d.src.builtIn.BeforeChange(); err != nil {
			return err
		}
	}

	run := rollout.New(p.plan)
	if err := execute(held, d.cli, lock, p.plan, run); err != nil {
		if run.KeepsNewVersion() {
			if f := recordFiles(d.cli, d.src, lock); f != nil {
				fmt.Fprintf(d.cli.Err, "Warning: %s.\n", f)
			}
		}
		return err
	}

	recordErr := cmp.Or(recordFiles(d.cli, d.src, lock), d.src.settleEdits(d.cli, lock))
	return cmp.Or(d.report(p), recordErr)
}

// gatherVolumes carries out a plan that only moves VMs, so that their volumes share a host, and returns the next plan,
// which can form their pod. Any other plan is returned as it is.
func (d *deployment) gatherVolumes(held context.Context, lock uint64, p proposal) (proposal, error) {
	if !p.plan.OnlyMovesVolumes() {
		return p, nil
	}
	if err := execute(held, d.cli, lock, p.plan, rollout.New(p.plan)); err != nil {
		return proposal{}, err
	}

	next, err := d.propose(p.description)
	if err != nil {
		return proposal{}, err
	}
	if next.plan.OnlyMovesVolumes() {
		what := "the volumes of " + strings.Join(next.plan.GatheredVMs(), ", ") + " are not on the host of their new pod yet"
		return proposal{}, &failure.Failure{Code: failure.ExitConflict, What: output.OneLine(what), Next: "repeat the command"}
	}
	return next, nil
}

// report prints the VMs of an applied plan, and returns an error if they lack something that the user has asked for.
func (d *deployment) report(p proposal) error {
	if err := p.printDeployed(d.cli); err != nil {
		return err
	}
	if err := checkCopies(p.plan, p.description.Vms); err != nil {
		return err
	}
	if err := d.awaitDomains(p.plan); err != nil {
		return err
	}
	if shortfall := d.src.shortfall(p.plan); shortfall != nil {
		return shortfall
	}
	return nil
}

// checkCopies returns an error if a deployed VM lacks the copies that --copies or its source asks for. The default number
// is only a wish.
func checkCopies(plan *rollout.Plan, deployed []*blixardv1.VM) error {
	if tied := plan.TiedInSpiteOfCopies(); tied != nil {
		return &failure.Failure{
			Code: failure.ExitPartial,
			What: "the change is applied, but " + tied.Name + " would not survive the loss of its host in spite of --copies",
			Why:  output.OneLine("it is tied to its host by " + vmspec.DescribeTies(tied.Ties[:1])),
			Next: output.OneLine(tied.Ties[0].Advice) + "; or leave the service out of the deploy with --copies",
		}
	}

	hasFlag := plan.Options.CopyCount > 1
	needsCopies := map[string]bool{}
	for _, group := range plan.Groups {
		isSelected := group.Spec != nil
		for _, change := range group.VMs {
			needsCopies[change.Name] = isSelected && (hasFlag || group.Spec.Copies > 1)
		}
	}

	for _, vm := range deployed {
		if !needsCopies[vm.Name] {
			continue
		}
		if err := cmdclient.CheckCopies(vm); err != nil {
			return err
		}

		// Without the flag, a host that is cordoned for a while would fail each deploy.
		if hasFlag && vmview.HasCopies(vm) && vm.Status.HostLossRisk == string(copies.NoHostFits) {
			return cmdclient.CopiesFailure(vm.Name, strings.Join(vm.Status.CopyNodes, " or ")+" has its data, but could not run it now")
		}
	}
	return nil
}

// awaitDomains waits until the selected services that run have their certificates, and answer.
func (d *deployment) awaitDomains(plan *rollout.Plan) error {
	var names []string
	for _, service := range plan.Services() {
		for _, change := range service.VMs {
			runs := change.Starts() || change.Before.GetStatus().GetPhase() == blixardv1.VMPhase_VM_PHASE_RUNNING
			if runs && !change.Deletes() && d.selects(service.Name) {
				for _, domain := range vmspec.AllDomains(change.Spec) {
					names = append(names, domain.Address())
				}
			}
		}
	}
	return d.cli.AwaitDomains(textOutput(d.cli), names)
}
