package fleet

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/cli/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/nixflake"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// fleetAnnotation marks the VMs that a deploy has created. The value is the name of the fleet, or empty.
const fleetAnnotation = "blixard/fleet"

// step is what a deploy does with one VM.
type step struct {
	name string
	// before is nil for a new VM. vm is the answer to the last change.
	before, vm *blixardv1.VM
	// spec is nil for a VM that is no longer in the flake.
	spec     *blixardv1.VMSpec
	takeOver *blixardv1.TakeOver

	create, update, build, restart, prune bool
	changes                               []string
}

func (st *step) changesCluster() bool { return st.create || st.update || st.restart || st.prune }

// planDeploy compares the VMs of a flake with those of the cluster.
func (c *DeployCmd) planDeploy(s *session.Session, e draft.EvaluatedFlake) (plan []*step, err error) {
	all, err := s.ListVMs(nil, false)
	if err != nil {
		return nil, err
	}
	existing := map[string]*blixardv1.VM{}
	for _, vm := range all.GetVms() {
		existing[vm.Name] = vm
	}
	for _, vm := range e.Vms {
		proto.Merge(vm.Spec, &blixardv1.VMSpec{Require: c.On})
		st := &step{name: vm.Name, before: existing[vm.Name], vm: existing[vm.Name], spec: vm.Spec}
		delete(existing, vm.Name)
		if st.before == nil {
			st.create, st.build, st.takeOver = true, true, draft.ParseTakeOver(c.TakeOver, vm.Name)
		} else if err := c.planUpdate(s, st, vm.BuildInputs); err != nil {
			return nil, err
		}
		plan = append(plan, st)
	}
	for _, name := range slices.Sorted(maps.Keys(existing)) {
		vm := existing[name]
		if c.Fleet != "" && vm.Annotations[fleetAnnotation] == c.Fleet && vm.DesiredState != blixardv1.DesiredState_DESIRED_STATE_DELETED {
			plan = append(plan, &step{name: name, before: vm, vm: vm, prune: c.Prune})
		}
	}
	return plan, nil
}

// checkOwner refuses to change a VM that does not belong to the fleet. A fleet without a name can get one.
func (c *DeployCmd) checkOwner(vm *blixardv1.VM) error {
	f := &failure.Failure{Code: failure.ExitConflict, Next: "rename the VM in the flake; nothing was changed"}
	switch fleet, deployed := vm.Annotations[fleetAnnotation]; {
	case !deployed:
		f.What = fmt.Sprintf("the VM %s exists, and no deploy has created it", vm.Name)
	case fleet != "" && fleet != c.Fleet:
		f.What, f.Next = fmt.Sprintf("the VM %s belongs to the fleet %s", vm.Name, output.OneLine(fleet)), "use --fleet "+output.OneLine(fleet)+", or "+f.Next
	case vm.DesiredState == blixardv1.DesiredState_DESIRED_STATE_DELETED:
		f.What, f.Next = fmt.Sprintf("the VM %s is being deleted", vm.Name), "deploy again when it is gone"
	default:
		return nil
	}
	return f
}

func (c *DeployCmd) planUpdate(s *session.Session, st *step, buildInputs []string) error {
	vm, path := st.before, st.spec.GetFlake().GetStorePath()
	if err := c.checkOwner(vm); err != nil {
		return err
	}
	generations, err := s.ListGenerations(vm.Name)
	if err != nil {
		return err
	}
	old := vm.Spec.GetFlake()
	st.build = old.GetStorePath() != path || !proto.Equal(old.GetConfig(), st.spec.GetFlake().GetConfig()) ||
		c.BuildHere && old.GetClosure() == nil && vm.Status.GetBuild().GetPath() == ""
	if !st.build { // other parts of the flake may have changed
		st.spec.Source = vm.Spec.Source
	}
	changes := vmview.DiffSpecs(vm.Spec, st.spec)
	if vm.Annotations[fleetAnnotation] != c.Fleet {
		changes = append(changes, vmview.Difference{What: "fleet", From: "", To: c.Fleet})
	}
	st.update = st.build || len(changes) > 0

	// The running system counts, so that a deploy completes an interrupted one.
	running := vmview.FindGeneration(generations, vm.Status.GetGeneration())
	if running.GetSpec().GetFlake().GetStorePath() != path {
		startsByItself := vm.Status.GetGeneration() == 0 && st.update
		st.restart = vm.DesiredState == blixardv1.DesiredState_DESIRED_STATE_RUNNING && !startsByItself
		if st.restart || st.update {
			changes = append(changes, vmview.DiffPackages(running.GetPackages(), nixflake.PredictPackages(running.GetPackages(), buildInputs))...)
		}
	}
	for _, d := range changes {
		st.changes = append(st.changes, d.String())
	}
	return nil
}

// describe returns the columns of a step in the plan.
func (st *step) describe() (state, changes, effect string) {
	const maxChanges = 3
	changes = strings.Join(st.changes[:min(len(st.changes), maxChanges)], ", ")
	if more := len(st.changes) - maxChanges; more > 0 {
		changes += fmt.Sprintf(" and %d more", more)
	}
	switch {
	case st.prune:
		return "no longer in the flake", "", "delete, with its disks"
	case st.spec == nil:
		return "no longer in the flake", "", "kept; --prune deletes it"
	case st.create:
		if config := st.spec.GetFlake().GetConfig(); config != nil {
			changes = fmt.Sprintf("%d vCPU, %d MiB", config.Vcpus, config.MemoryBytes>>20)
		}
		if t := st.takeOver; t != nil {
			return "new", changes, "start with a copy of " + t.Node + ":" + t.Directory
		}
		return "new", changes, "start"
	case st.restart && st.before.Status.GetGeneration() == 0:
		return "not started yet", "", "start"
	case st.restart:
		return "changed", cmp.Or(changes, "configuration"), "restart"
	case st.update:
		return "changed", cmp.Or(changes, "configuration"), "no restart"
	}
	return "unchanged", "", ""
}

func printPlan(w io.Writer, plan []*step) {
	var text strings.Builder
	columns := tabwriter.NewWriter(&text, 0, 0, 3, ' ', 0)
	for _, st := range plan {
		state, changes, effect := st.describe()
		fmt.Fprintf(columns, "  %s\t%s\t%s\t%s\n", output.OneLine(st.name), state, output.OneLine(changes), effect)
	}
	columns.Flush()
	for line := range strings.Lines(text.String()) {
		fmt.Fprintln(w, strings.TrimRight(line, " \n"))
	}
}
