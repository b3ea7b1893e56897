package fleet

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/cli/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/cmd/blixard/local"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// startTimeout is how long a deploy waits for each VM that was built.
const startTimeout = 15 * time.Minute

// DeployCmd is 'blixard deploy'.
type DeployCmd struct {
	Flake     string            `arg:"" optional:"" default:"." help:"Directory or reference of the flake (default: this directory)." predictor:"file"`
	On        map[string]string `placeholder:"KEY=VALUE" help:"Label that the hosts of all VMs must have. Repeatable."`
	Fleet     string            `placeholder:"NAME" help:"Name of the fleet (default: blixard.fleet of the flake)."`
	Prune     bool              `help:"Delete the fleet's VMs that are no longer in the flake, with their disks."`
	DryRun    bool              `help:"Show the plan, and change no VM."`
	TakeOver  string            `placeholder:"NODE[:DIR]" help:"Start new VMs on this host, with a copy of DIR/NAME (default /var/lib/microvms)."`
	BuildHere bool              `help:"Evaluate and build on this machine, and upload the results."`
	Nix       string            `env:"BLIXARD_NIX" placeholder:"FILE" help:"The program nix for --build-here (default: found in PATH)." predictor:"file"`
}

func (*DeployCmd) LocalNode() local.Demand { return local.Demand{Policy: local.StartAlways} }

func (c *DeployCmd) Run(s *session.Session) (err error) {
	switch {
	case s.Flags.RequestID != "" || !s.Flags.Wait:
		return failure.Usagef("deploy makes several changes in order, so it supports neither --request-id nor --no-wait; repeating it is safe")
	case strings.Contains(c.Flake, "#"):
		return failure.Usagef("deploy takes a whole flake; use 'blixard vm create --flake %s' or 'blixard vm update' for one VM", c.Flake)
	}
	s.ExtendTimeout(session.BuildTimeout)
	var local *localNix
	if c.BuildHere {
		if local, err = openLocalNix(c.Nix); err != nil {
			return err
		}
		defer local.close()
	}
	e, err := c.evaluateFlake(s, local)
	if err == nil {
		err = c.checkFleet(e)
	}
	if err != nil {
		return err
	}
	plan, err := c.planDeploy(s, e)
	if err != nil {
		return err
	}
	out, isTable := s.Err, s.Format.IsTable()
	if isTable {
		out = s.Out
	}
	printPlan(out, plan)
	switch {
	case !slices.ContainsFunc(plan, (*step).changesCluster):
		fmt.Fprintln(out, "Nothing to change.")
	case !c.DryRun:
		if err := c.applyPlan(s, plan, local); err != nil {
			return err
		}
		return showDeployed(s, plan)
	case local == nil:
		err = c.validatePlan(s, plan)
	}
	if isTable || err != nil {
		return err
	}
	return showDeployed(s, plan)
}

func showDeployed(s *session.Session, plan []*step) error {
	list := &blixardv1.ListVMsResponse{}
	for _, st := range plan {
		if st.spec != nil && st.vm != nil {
			list.Vms = append(list.Vms, st.vm)
		}
	}
	return s.Print(list, vmview.Table(list.Vms...))
}

func (c *DeployCmd) evaluateFlake(s *session.Session, local *localNix) (draft.EvaluatedFlake, error) {
	if local != nil {
		return local.evaluateFlake(s.Context(), c.Flake)
	}
	d := draft.New("")
	if err := d.SetFlake("deploy", c.Flake); err != nil {
		return draft.EvaluatedFlake{}, err
	}
	if err := d.ResolveImages(s); err != nil {
		return draft.EvaluatedFlake{}, err
	}
	return draft.EvaluateFlake(s, d.Spec.GetFlake(), c.On)
}

// checkFleet sets the name of the fleet, and checks it.
func (c *DeployCmd) checkFleet(e draft.EvaluatedFlake) error {
	switch c.Fleet = cmp.Or(c.Fleet, e.Fleet); {
	case e.Fleet != "" && e.Fleet != c.Fleet:
		return failure.Usagef("--fleet is %s, and blixard.fleet of the flake is %q: leave out --fleet", c.Fleet, e.Fleet)
	case c.Fleet != "" && vmspec.ValidateName(c.Fleet) != nil:
		return failure.Usagef("the name of the fleet is %q: use lowercase letters, digits and hyphens", c.Fleet)
	case c.Prune && c.Fleet == "":
		return &failure.Failure{Code: failure.ExitUsage, What: "--prune needs a name for the fleet",
			Why:  "without one, a flake would delete the VMs of other flakes",
			Next: `set blixard.fleet = "NAME" in the flake, or use --fleet NAME`}
	case len(e.Vms) == 0 && e.Fleet == "":
		return &failure.Failure{Code: failure.ExitNotFound, What: "the flake " + c.Flake + " has no VMs",
			Next: "add them to blixard.vms, to microvm.vms of a host, or to nixosConfigurations with the module of microvm.nix"}
	}
	return nil
}

func (c *DeployCmd) applyPlan(s *session.Session, plan []*step, local *localNix) error {
	if err := s.Confirm("Deploy?"); err != nil {
		return err
	}
	for _, st := range plan {
		if local != nil && st.build {
			s.RenewTimeout(session.BuildTimeout)
			if err := local.uploadClosure(s, st.name, st.spec.GetFlake()); err != nil {
				return err
			}
		}
	}
	if err := c.validatePlan(s, plan); err != nil {
		return err
	}
	if err := c.buildAll(s, plan); err != nil {
		c.undoUpdates(s, plan)
		return err
	}
	for _, st := range plan { // VMs to prune are last
		s.RenewTimeout(startTimeout)
		if err := activateStep(s, st); err != nil {
			fmt.Fprintf(s.Err, "The deploy has stopped at %s. The VMs after it in the plan were not restarted or deleted.\n", st.name)
			return err
		}
	}
	return nil
}

// submitSpec creates or updates a VM. An update fails if a user has changed the VM since the plan.
func (c *DeployCmd) submitSpec(s *session.Session, st *step, spec *blixardv1.VMSpec, validateOnly bool) (err error) {
	annotations := map[string]string{fleetAnnotation: c.Fleet}
	var r *blixardv1.VM
	if st.create {
		r, err = s.API.VM.CreateVM(s.Context(), &blixardv1.CreateVMRequest{
			Name: st.name, Spec: spec, Annotations: annotations, TakeOver: st.takeOver, ValidateOnly: validateOnly})
	} else {
		r, err = s.API.VM.UpdateVM(s.Context(), &blixardv1.UpdateVMRequest{
			Name: st.name, Uid: st.vm.Uid, Revision: st.vm.Revision, Spec: spec, Annotations: annotations,
			UpdateMask: []string{"spec", "annotations." + fleetAnnotation}, ValidateOnly: validateOnly})
	}
	if err != nil {
		return fmt.Errorf("cannot deploy the VM %s: %w", output.OneLine(st.name), err)
	}
	if !validateOnly {
		st.vm = r
	}
	return nil
}

func (c *DeployCmd) validatePlan(s *session.Session, plan []*step) error {
	for _, st := range plan {
		if st.create || st.update {
			if err := c.submitSpec(s, st, st.spec, true); err != nil {
				return err
			}
		}
	}
	return nil
}

// buildAll has the hosts build all new specs while the VMs run. New VMs come last, because they
// start as soon as they are built.
func (c *DeployCmd) buildAll(s *session.Session, plan []*step) error {
	for _, creates := range []bool{false, true} {
		var submitted []*step
		for _, st := range plan {
			if creates && st.create || !creates && st.update {
				if err := c.submitSpec(s, st, st.spec, false); err != nil {
					return err
				}
				submitted = append(submitted, st)
			} else if !creates && st.restart && st.before.Status.GetGeneration() != 0 { // by an interrupted deploy
				submitted = append(submitted, st)
			}
		}
		for _, st := range submitted {
			s.RenewTimeout(session.BuildTimeout)
			if _, err := s.AwaitVM("build", st.vm, session.VMBuilt); err != nil {
				return err
			}
		}
	}
	return nil
}

// undoUpdates gives VMs their specs back, so that a later start doesn't run a part of a failed deploy.
func (c *DeployCmd) undoUpdates(s *session.Session, plan []*step) {
	for _, st := range plan {
		if !st.update || st.vm == st.before {
			continue
		}
		if err := c.submitSpec(s, st, st.before.Spec, false); err != nil {
			fmt.Fprintf(s.Err, "%[1]s gets its new spec at its next start; 'blixard vm rollback %[1]s' prevents that.\n", st.name)
		} else {
			fmt.Fprintf(s.Err, "%s was not restarted, and has its earlier spec again.\n", st.name)
		}
	}
}

// activateStep restarts or deletes a VM if the plan says so, and waits for the result.
func activateStep(s *session.Session, st *step) (err error) {
	what, goal, r := "start", []blixardv1.VMCondition{session.VMStarted}, st.vm
	if st.spec.GetHealth() != nil {
		goal = append(goal, blixardv1.VMCondition_VM_CONDITION_HEALTHY)
	}
	switch {
	case st.prune:
		what, goal = "delete", []blixardv1.VMCondition{session.VMDeleted}
		r, err = s.API.VM.DeleteVM(s.Context(), &blixardv1.DeleteVMRequest{Name: st.name, Uid: st.vm.Uid, Revision: st.vm.Revision})
	case st.restart:
		what = "restart"
		r, err = s.API.VM.RestartVM(s.Context(), &blixardv1.RestartVMRequest{Name: st.name, Uid: st.vm.Uid, Revision: st.vm.Revision})
	case !st.changesCluster() || st.vm.DesiredState != blixardv1.DesiredState_DESIRED_STATE_RUNNING:
		return nil
	}
	if err == nil {
		st.vm, err = s.AwaitVM(what, r, goal...)
	}
	return err
}
