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

// failedAnnotation marks a VM at which a deploy has stopped, until one succeeds. The value is the store
// path of the last system that was up, or empty.
const failedAnnotation = "blixard/deploy-failed"

// step is what a deploy does with one VM.
type step struct {
	name string
	// before is nil for a new VM. vm is the answer to the last change.
	before, vm *blixardv1.VM
	// previous is the newest generation with the system that ran before the deploy, or nil.
	previous *blixardv1.VMGeneration
	// rejected is set if an earlier deploy has stopped at that system.
	rejected bool
	// goodPath is the store path of the last system that was up, and good its newest generation. Both may be empty.
	goodPath string
	good     *blixardv1.VMGeneration
	// spec is nil for a VM that is skipped, or no longer in the flake.
	spec     *blixardv1.VMSpec
	takeOver *blixardv1.TakeOver

	create, update, build, restart, prune bool
	// skipped is set for a VM that --only or --skip leaves out.
	skipped bool
	// recheck is set for a VM that has the system of the flake, and is not up. An earlier deploy may have ended there.
	recheck bool
	changes []string
	// outcome is the forecast of the cluster; nil if the step needs none.
	outcome *blixardv1.VMOutcome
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
	for _, name := range slices.Concat(e.Skipped, e.Unreadable) {
		if existing[name] != nil || slices.Contains(e.Skipped, name) || slices.Contains(c.Skip, name) {
			plan = append(plan, &step{name: name, skipped: true})
		}
		delete(existing, name)
	}
	for _, name := range slices.Sorted(maps.Keys(existing)) {
		vm := existing[name]
		if c.Fleet != "" && vm.Annotations[fleetAnnotation] == c.Fleet && vm.DesiredState != blixardv1.DesiredState_DESIRED_STATE_DELETED {
			skipped := !c.selection().Includes(name) || len(e.Unreadable) > 0
			plan = append(plan, &step{name: name, before: vm, vm: vm, prune: c.Prune && !skipped, skipped: skipped})
		}
	}
	return plan, c.checkSelection(plan)
}

// checkSelection rejects unknown names, because a mistyped --skip would change the VM that it should protect.
func (c *DeployCmd) checkSelection(plan []*step) error {
	var names []string
	for _, st := range plan {
		names = append(names, st.name)
	}
	for _, name := range slices.Concat(c.Only, c.Skip) {
		if !slices.Contains(names, name) {
			return &failure.Failure{Code: failure.ExitNotFound, What: fmt.Sprintf("neither the flake nor its fleet has a VM named %q", name),
				Why: "the VMs are " + output.OneLine(strings.Join(names, ", ")), Next: "correct --only or --skip; nothing was changed"}
		}
	}
	return nil
}

// isDown reports whether a VM that should run has not booted, is unhealthy, or is restarted after a failure.
func isDown(vm *blixardv1.VM) bool {
	st := vm.Status
	restarts := vm.EffectiveSpec.GetRestartPolicy() != blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	return vm.DesiredState == blixardv1.DesiredState_DESIRED_STATE_RUNNING && (st.GetHealth() == blixardv1.HealthState_HEALTH_STATE_UNHEALTHY ||
		st.GetBoot() != nil && st.Boot.State != blixardv1.BootState_BOOT_STATE_BOOTED ||
		restarts && st.GetPhase() == blixardv1.VMPhase_VM_PHASE_FAILED ||
		st.GetFailureCount() > 0 && st.GetPhase() == blixardv1.VMPhase_VM_PHASE_STARTING)
}

// change returns the request that gives the VM of a step a spec. An update fails if a user has changed the VM since the plan.
func (c *DeployCmd) change(st *step, spec *blixardv1.VMSpec) *blixardv1.VMChange {
	annotations := map[string]string{fleetAnnotation: c.Fleet}
	if st.create {
		return &blixardv1.VMChange{Request: &blixardv1.VMChange_Create{Create: &blixardv1.CreateVMRequest{
			Name: st.name, Spec: spec, Annotations: annotations, TakeOver: st.takeOver}}}
	}
	return &blixardv1.VMChange{Request: &blixardv1.VMChange_Update{Update: &blixardv1.UpdateVMRequest{
		Name: st.name, Uid: st.vm.Uid, Revision: st.vm.Revision, Spec: spec, Annotations: annotations,
		UpdateMask: []string{"spec", "annotations." + fleetAnnotation}}}}
}

// selectSteps returns the steps for which keep is true, in the order of the plan.
func selectSteps(plan []*step, keep func(*step) bool) []*step {
	return slices.DeleteFunc(slices.Clone(plan), func(st *step) bool { return !keep(st) })
}

// submissions returns the steps that hosts build for, in two batches. New VMs come last, because they start
// as soon as they are built. A restart without an update completes an interrupted deploy.
func submissions(plan []*step) (existing, created []*step) {
	return selectSteps(plan, func(st *step) bool { return st.update || st.restart }), selectSteps(plan, func(st *step) bool { return st.create })
}

// rehearsePlan has the cluster try all changes together, in the order of the rollout, and sets their outcomes.
func (c *DeployCmd) rehearsePlan(s *session.Session, plan []*step) error {
	existing, created := submissions(plan)
	steps, req := slices.Concat(existing, created), &blixardv1.PlanVMsRequest{}
	for _, st := range steps {
		spec := st.spec
		if c.BuildHere && st.build { // the build is not uploaded yet, and its origin doesn't affect the placement
			spec = proto.CloneOf(spec)
			spec.GetFlake().From = &blixardv1.Flake_Ref{Ref: "https://build.invalid"}
		}
		req.Changes = append(req.Changes, c.change(st, spec))
	}
	resp, err := s.API.VM.PlanVMs(s.Context(), req)
	if err != nil {
		return err
	}
	if len(resp.Outcomes) != len(steps) {
		return fmt.Errorf("the server has planned %d changes instead of %d", len(resp.Outcomes), len(steps))
	}
	for i, st := range steps {
		st.outcome = resp.Outcomes[i]
	}
	return nil
}

// firstObstacle returns the error for a plan with a VM that the cluster refuses or has no host for.
func firstObstacle(plan []*step) error {
	blocked := selectSteps(plan, func(st *step) bool { return st.outcome.GetRefusal() != nil || st.outcome.GetNoHostReason() != "" })
	if len(blocked) == 0 {
		return nil
	}
	var names []string
	for _, st := range blocked {
		names = append(names, output.OneLine(st.name))
	}
	f := &failure.Failure{Code: failure.ExitConflict, What: "cannot deploy the VM " + names[0] + "; nothing was changed",
		Why: blocked[0].outcome.NoHostReason, Next: "change the VM or the hosts"}
	if r := blocked[0].outcome.Refusal; r != nil {
		f.Why, f.Next = strings.TrimPrefix(r.Field+": "+r.Message, ": "), cmp.Or(r.Advice, "change the VM")
		f.Code = cmp.Or(map[string]int{"Invalid": failure.ExitUsage, "PermissionDenied": failure.ExitDenied}[r.Reason], f.Code)
	}
	f.Next += "; --skip " + strings.Join(names, ",") + " deploys the others"
	return f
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
	st.spec.Copies = cmp.Or(st.spec.Copies, vm.Spec.Copies) // the cluster keeps the number
	changes := vmview.DiffSpecs(vm.Spec, st.spec)
	if vm.Annotations[fleetAnnotation] != c.Fleet {
		changes = append(changes, vmview.Difference{What: "fleet", From: "", To: c.Fleet})
	}
	st.update = st.build || len(changes) > 0

	// The running system counts, so that a deploy completes an interrupted one.
	running := vmview.FindGeneration(generations, vm.Status.GetGeneration())
	beginsCopies := st.spec.Copies > 1 && running.GetSpec().GetCopies() <= 1 && len(st.spec.GetFlake().GetConfig().GetVolumes()) > 0
	if running.GetSpec().GetFlake().GetStorePath() != path || beginsCopies {
		startsByItself := vm.Status.GetGeneration() == 0 && st.update
		st.restart = vm.DesiredState == blixardv1.DesiredState_DESIRED_STATE_RUNNING && !startsByItself
		if st.restart || st.update {
			changes = append(changes, vmview.DiffPackages(running.GetPackages(), nixflake.PredictPackages(running.GetPackages(), buildInputs))...)
		}
	}
	st.previous = cmp.Or(newestWithSystem(generations, running.GetBuild().GetPath()), running)
	st.good, st.goodPath = st.previous, running.GetBuild().GetPath()
	if good, failed := vm.Annotations[failedAnnotation]; failed && (good == "" || good != st.goodPath) {
		st.rejected, st.good, st.goodPath = true, newestWithSystem(generations, good), good
	}
	shouldRun := vm.DesiredState == blixardv1.DesiredState_DESIRED_STATE_RUNNING
	st.recheck = c.BootCheck && !st.restart && !st.build && (isDown(vm) || st.rejected && shouldRun)
	for _, d := range changes {
		st.changes = append(st.changes, d.String())
	}
	return nil
}

// newestWithSystem returns the newest generation whose build has a store path, or nil. Generations with
// one system can differ in what needs no restart, such as the priority.
func newestWithSystem(generations []*blixardv1.VMGeneration, path string) *blixardv1.VMGeneration {
	for _, g := range generations {
		if path != "" && path == g.GetBuild().GetPath() {
			return g
		}
	}
	return nil
}

// describe returns the columns of a step in the plan.
func (st *step) describe() (state, changes, effect string) {
	state, changes, effect = st.describeChange()
	switch o := st.outcome; {
	case o.GetRefusal() != nil:
		effect = "refused: " + o.Refusal.Message
	case o.GetNoHostReason() != "":
		effect = o.NoHostReason
	}
	return state, changes, effect
}

func (st *step) describeChange() (state, changes, effect string) {
	start := "start on " + st.outcome.GetNode()
	const maxChanges = 3
	changes = strings.Join(st.changes[:min(len(st.changes), maxChanges)], ", ")
	if more := len(st.changes) - maxChanges; more > 0 {
		changes += fmt.Sprintf(" and %d more", more)
	}
	switch {
	case st.skipped:
		return "skipped", "", ""
	case st.prune:
		return "no longer in the flake", "", "delete, with its disks"
	case st.spec == nil:
		return "no longer in the flake", "", "kept; --prune deletes it"
	case st.create:
		if config := st.spec.GetFlake().GetConfig(); config != nil {
			changes = fmt.Sprintf("%d vCPU, %d MiB", config.Vcpus, config.MemoryBytes>>20)
		}
		if st.spec.Copies > 1 {
			changes += fmt.Sprintf(", %d copies", st.spec.Copies)
		}
		if t := st.takeOver; t != nil {
			return "new", changes, start + " with a copy of " + t.Directory
		}
		return "new", changes, start
	case st.restart && st.before.Status.GetGeneration() == 0:
		return "not started yet", "", start
	case st.restart:
		return "changed", cmp.Or(changes, "configuration"), "restart"
	case st.recheck:
		return "not up", cmp.Or(changes, vmview.Phase(st.before)), "wait for it"
	case st.update:
		return "changed", cmp.Or(changes, "configuration"), "no restart"
	}
	if units := st.before.Status.GetBoot().GetFailedUnits(); len(units) > 0 {
		return "unchanged", "failed units: " + strings.Join(units, ", "), ""
	}
	return "unchanged", "", ""
}

func printPlan(w io.Writer, plan []*step) {
	var text strings.Builder
	columns := tabwriter.NewWriter(&text, 0, 0, 3, ' ', 0)
	for _, st := range plan {
		state, changes, effect := st.describe()
		fmt.Fprintf(columns, "  %s\t%s\t%s\t%s\n", output.OneLine(st.name), state, output.OneLine(changes), output.OneLine(effect))
	}
	columns.Flush()
	for line := range strings.Lines(text.String()) {
		fmt.Fprintln(w, strings.TrimRight(line, " \n"))
	}
}
