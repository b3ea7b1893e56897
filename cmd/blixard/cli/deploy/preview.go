package deploy

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

// Only a built NixOS system shows its packages, and only the running guest shows which units a switch affects.
// A deploy prints both between its builds and its first restart. A dry run needs --build-here for that.

// Preview prints what the system that a host has built changes.
func (p *progress) Preview(change *rollout.Change, vm *blixardv1.VM) error {
	generations, err := p.cli.ListGenerations(change.Name)
	if err != nil {
		return err
	}

	lines, err := describeSystem(p.cli, change, vm, vmview.FindGeneration(generations, vm.Generation).GetPackages())
	for _, line := range lines {
		p.Event(rollout.Event{VM: change.Name, Text: line})
	}
	return err
}

// previewBuilds builds the changed systems of a dry run, and adds what they change to the notes of its description.
// The first restarted replica stands for its service.
func (c *Cmd) previewBuilds(cli *cmdclient.Client, src *source, plan *rollout.Plan, description *blixardv1.DeployPlan) error {
	for _, group := range plan.Groups {
		flake := src.flakes[group.Name]
		i := slices.IndexFunc(group.VMs, (*rollout.Change).Restarts)
		if flake == nil || i < 0 {
			continue
		}
		if !c.BuildHere {
			fmt.Fprintln(textOutput(cli), "--dry-run --build-here also shows all changed packages, and the units of a switch.")
			return nil
		}

		change := group.VMs[i]
		if err := flake.Provide(cli, group.Name, group.Spec, []string{change.Before.Status.Node}); err != nil {
			return err
		}
		packages, err := flake.BuiltPackages(cli, group.Spec.GetFlake().StorePath)
		if err != nil {
			return err
		}

		lines, err := describeSystem(cli, change, change.Before, packages)
		for _, line := range lines {
			note := output.OneLine(change.Name + " " + line)
			fmt.Fprintln(textOutput(cli), note)
			description.Notes = append(description.Notes, note)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// describeSystem returns the changes of a VM's new system, which is in the store of its host and has these packages.
// Each line continues the VM's name. The lines are valid even with an error.
func describeSystem(cli *cmdclient.Client, change *rollout.Change, vm *blixardv1.VM, packages []string) (lines []string, _ error) {
	if change.Running.GetBuild() != nil && len(packages) > 0 {
		for _, difference := range vmview.DiffPackages(change.Running.Packages, packages) {
			lines = append(lines, "gets "+difference.String())
		}
	}
	if change.Action != rollout.Switch || !change.HasSameGuest(vm) {
		return lines, nil
	}

	program := change.Spec.GetFlake().Config.Activation.Program
	result, err := cli.RunProgram(cli.Context(), &blixardv1.ExecVMStart{Name: vm.Name, Uid: vm.Uid, Argv: []string{program, "preview"}})
	if err == nil && result.Code == 0 {
		return append(lines, describeUnits(result.Stderr)...), nil
	}

	why := strings.Join(lastLines(result.Stdout+result.Stderr, causeLines), "\n")
	if err != nil {
		why = failure.AsFailure(err).What
	}
	return lines, &failure.Failure{
		Code: failure.ExitError,
		What: "the guest of " + vm.Name + " can't switch to its new system",
		Why:  why,
		Next: "correct the flake, or deploy with --reboot",
	}
}

// unitsLine matches a line of 'switch-to-configuration dry-activate'.
var unitsLine = regexp.MustCompile(`(?m)^would (stop|start|restart|reload|NOT stop) the following (?:changed )?units: (.+)$`)

// describeUnits returns a line for each thing that happens to units, from the output of dry-activate.
func describeUnits(dryActivation string) (lines []string) {
	verbOf := map[string]string{}
	for _, match := range unitsLine.FindAllStringSubmatch(dryActivation, -1) {
		for unit := range strings.SplitSeq(match[2], ", ") {
			// NixOS restarts most units by a stop before the activation, and a start after it.
			if match[1] == "start" && verbOf[unit] == "stop" {
				verbOf[unit] = "restart"
			} else {
				verbOf[unit] = match[1]
			}
		}
	}
	if strings.Contains(dryActivation, "would restart systemd") {
		verbOf["systemd"] = "restart"
	}

	units := map[string][]string{}
	for unit, verb := range verbOf {
		units[verb] = append(units[verb], unit)
	}
	for _, verb := range []string{"stop", "restart", "reload", "start", "NOT stop"} {
		if list := units[verb]; len(list) > 0 {
			slices.Sort(list)
			lines = append(lines, "will "+strings.Replace(verb, "NOT stop", "not restart the changed", 1)+" "+strings.Join(list, ", "))
		}
	}
	if len(lines) == 0 {
		return []string{"will restart no unit"}
	}
	return lines
}
