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
	"github.com/blixard/blixard/vmm/nix"
)

// DeployCmd is 'blixard deploy'.
type DeployCmd struct {
	Flake     string            `arg:"" optional:"" default:"." help:"Directory or reference of the flake (default: this directory)." predictor:"file"`
	On        map[string]string `placeholder:"KEY=VALUE" help:"Label that the hosts of all VMs must have. Repeatable."`
	Fleet     string            `placeholder:"NAME" help:"Name of the fleet (default: blixard.fleet of the flake)."`
	Only      []string          `placeholder:"NAME" help:"Deploy only this VM, and leave the others as they are. Repeatable."`
	Skip      []string          `placeholder:"NAME" help:"Leave this VM as it is. Repeatable."`
	Prune     bool              `help:"Delete the fleet's VMs that are no longer in the flake, with their disks."`
	DryRun    bool              `help:"Show the plan, and change no VM."`
	TakeOver  string            `placeholder:"NODE[:DIR]" help:"Start new VMs on this host, with a copy of DIR/NAME (default /var/lib/microvms)."`
	BuildHere bool              `help:"Evaluate and build on this machine, and upload the results."`
	Nix       string            `env:"BLIXARD_NIX" placeholder:"FILE" help:"The program nix for --build-here (default: found in PATH)." predictor:"file"`

	BootCheck        bool          `negatable:"" default:"true" help:"Wait until each guest has reached the default target of systemd."`
	BootTimeout      time.Duration `default:"5m" placeholder:"DURATION" help:"Time for the boot of one guest (default 5m)."`
	AllowFailedUnits bool          `help:"Continue if a guest boots with units that have newly failed."`
}

func (*DeployCmd) LocalNode() local.Demand { return local.Demand{Policy: local.StartAlways} }

func (c *DeployCmd) Run(s *session.Session) (err error) {
	switch {
	case s.Flags.RequestID != "" || !s.Flags.Wait:
		return failure.Usagef("deploy makes several changes in order, so it supports neither --request-id nor --no-wait; repeating it is safe")
	case strings.Contains(c.Flake, "#"):
		return failure.Usagef("deploy takes a whole flake; use 'blixard vm create --flake %s' or 'blixard vm update' for one VM", c.Flake)
	case c.BootTimeout <= 0:
		return failure.Usagef("--boot-timeout is %s: use a positive time, or --no-boot-check", c.BootTimeout)
	case slices.Contains(c.Only, "") || c.Only != nil && len(c.Only) == 0:
		return failure.Usagef("--only needs the name of a VM")
	case slices.ContainsFunc(c.Only, func(name string) bool { return slices.Contains(c.Skip, name) }):
		return failure.Usagef("--only and --skip name the same VM: remove one of them")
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
	if err == nil {
		err = c.rehearsePlan(s, plan)
	}
	if err != nil {
		return err
	}
	out := s.Err
	if s.Format.IsTable() {
		out = s.Out
	}
	printPlan(out, plan)
	if err := firstObstacle(plan); err != nil {
		return err
	}
	switch {
	case !slices.ContainsFunc(plan, func(st *step) bool { return st.changesCluster() || st.recheck }):
		fmt.Fprintln(out, "Nothing to change.")
	case !c.DryRun:
		if err := (&rollout{c, s, out, plan}).run(local); err != nil {
			return err
		}
		return showDeployed(s, plan)
	}
	if s.Format.IsTable() {
		return nil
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
		return local.evaluateFlake(s.Context(), c.Flake, c.selection())
	}
	d := draft.New("")
	if err := d.SetFlake("deploy", c.Flake); err != nil {
		return draft.EvaluatedFlake{}, err
	}
	if err := d.ResolveImages(s); err != nil {
		return draft.EvaluatedFlake{}, err
	}
	return draft.EvaluateFlake(s, &blixardv1.EvaluateFlakeRequest{
		Flake: d.Spec.GetFlake(), Require: c.On, Selection: &blixardv1.VMSelection{Only: c.Only, Skip: c.Skip}})
}

func (c *DeployCmd) selection() nix.Selection { return nix.Selection{Only: c.Only, Skip: c.Skip} }

// checkFleet sets the name of the fleet, and checks it.
func (c *DeployCmd) checkFleet(e draft.EvaluatedFlake) error {
	switch c.Fleet = cmp.Or(c.Fleet, e.Fleet); {
	case e.Fleet != "" && e.Fleet != c.Fleet:
		return failure.Usagef("--fleet is %s, and blixard.fleet of the flake is %q: leave out --fleet", c.Fleet, e.Fleet)
	case c.Fleet != "" && vmspec.ValidateDNSLabel(c.Fleet) != nil:
		return failure.Usagef("the name of the fleet is %q: use lowercase letters, digits and hyphens", c.Fleet)
	case c.Prune && c.Fleet == "":
		return &failure.Failure{Code: failure.ExitUsage, What: "--prune needs a name for the fleet",
			Why:  "without one, a flake would delete the VMs of other flakes",
			Next: `set blixard.fleet = "NAME" in the flake, or use --fleet NAME`}
	case c.Prune && len(e.Unreadable) > 0:
		return &failure.Failure{Code: failure.ExitError, What: "--prune needs the names of all VMs in the flake",
			Why:  "nixosConfigurations." + output.OneLine(e.Unreadable[0]) + " can't be evaluated, and may contain VMs",
			Next: "correct it, or leave out --prune; nothing was changed"}
	case len(e.Vms)+len(e.Skipped)+len(e.Unreadable) == 0 && e.Fleet == "":
		return &failure.Failure{Code: failure.ExitNotFound, What: "the flake " + c.Flake + " has no VMs",
			Next: "add them to blixard.vms, to microvm.vms of a host, or to nixosConfigurations with the module of microvm.nix"}
	}
	return nil
}
