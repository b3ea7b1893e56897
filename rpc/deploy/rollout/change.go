package rollout

import (
	"cmp"
	"slices"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Change is what a deploy does with one VM, or with a container that is seen as the VM named POD/CONTAINER.
//
// A change has one action. Its reasons are the difference between the specs, and what the plan has found out about the
// VM. A reason does not imply an action: a stopped VM gets a new image without a start, and the restart of a
// dependency restarts a VM that has no reason of its own.
type Change struct {
	Name   string
	Before *blixardv1.VM // nil for a new VM
	Spec   *blixardv1.VMSpec
	// Former is the VM or the container that a new one succeeds, because its service enters or leaves a pod.
	Former *blixardv1.VM
	// Running is the generation of the last start, or nil.
	Running *blixardv1.VMGeneration

	Action Action
	// Temporary marks the extra replica of UpdateConfig.StartFirst, which is deleted after the commit. An interrupted
	// deploy may have left that VM, so its action is not always Create.
	Temporary bool

	// Diff, Retag, Pending and Down are the reasons, and each can occur with any other. A VM that the plan leaves out has none.
	Diff Diff
	// Retag means that labels or annotations differ.
	Retag bool
	// Pending means that an earlier deploy has changed the VM, and has not accepted it.
	Pending bool
	// Down means that the VM should be up, and is not.
	Down bool
	// WhyReboot may explain, as a clause, why the action of a NixOS VM is Restart instead of Switch.
	WhyReboot string

	// Replaces has the deleted VMs whose volumes or ports this one takes.
	Replaces []*Change
	// Move is the move to another host that ends the deploy, or nil. [Plan.Rehearse] sets it.
	Move *blixardv1.MigrateVMRequest
	// Outcome is the forecast of the cluster. [Plan.Rehearse] sets it.
	Outcome *blixardv1.VMOutcome
	// Ties has what keeps the VM on its host after the deploy. [Plan.Rehearse] sets it.
	Ties []*blixardv1.HostTie

	group     *Group
	record    Record               // to be stored
	target    uint32               // the generation for Options.Rollback
	container *blixardv1.Container // in the spec of the pod
}

// Action is what happens to the guest of a VM.
type Action int

// The actions of a Change.
const (
	Keep          Action = iota // the guest is neither started nor stopped, but the VM may get another spec
	Create                      // a new VM starts
	CreateStopped               // a new VM does not start
	Restart                     // an existing VM starts again, whether or not it still runs
	Switch                      // a NixOS guest activates its new system without a reboot
	Delete
)

// Diff is how the new spec of an existing VM differs from its present one.
type Diff int

// The differences. Those from NewSpec on need a new generation.
const (
	SameSpec   Diff = iota
	Adjustment      // only in fields that need no generation and no restart: see vmspec.SameGeneration
	NewSpec         // in other fields, with the same images and the same system
	NewImage        // at least in a container image
	NewSystem       // at least in the system of a flake, or in the source from which a host builds it
)

// Creates reports whether the VM is new.
func (c *Change) Creates() bool { return c.Action == Create || c.Action == CreateStopped }

// Restarts reports whether an existing VM restarts or switches.
func (c *Change) Restarts() bool { return c.Action == Restart || c.Action == Switch }

// Deletes reports whether the VM is gone after the deploy.
func (c *Change) Deletes() bool { return c.Action == Delete || c.Temporary }

// Starts reports whether the deploy creates or restarts the VM.
func (c *Change) Starts() bool { return c.Creates() || c.Restarts() }

// stops reports whether the deploy restarts or deletes the VM.
func (c *Change) stops() bool { return c.Restarts() || c.Deletes() }

// Updates reports whether an existing VM gets a new generation.
func (c *Change) Updates() bool { return c.Diff >= NewSpec }

// HasFailed reports whether the VM had failed at the time of the plan. Unlike Down, that is also true without the boot check.
func (c *Change) HasFailed() bool { return hasFailed(c.Before) }

// Amends reports whether the VM gets a change that its guest can't see. A rollback keeps such changes.
func (c *Change) Amends() bool { return c.Retag || c.Diff == Adjustment }

// isInRelease reports whether the deploy starts or updates the VM, or completes an earlier deploy of it.
func (c *Change) isInRelease() bool { return c.startsProgram() || c.Updates() || c.Pending }

// startsProgram reports whether the deploy starts or restarts the VM or one of its containers.
func (c *Change) startsProgram() bool {
	return c.Starts() || slices.ContainsFunc(c.Containers(), (*Change).Starts)
}

// requireRestart restarts a VM that has no other action yet.
func (c *Change) requireRestart() {
	if c.Action == Keep {
		c.Action = Restart
	}
}

// earlier returns the replica as it has run so far, in any VM, or nil.
func (c *Change) earlier() *blixardv1.VM { return cmp.Or(c.Before, c.Former) }

// keepsSpec reports whether the replica is skipped, surplus or not to be recreated. Otherwise it gets the spec of the source.
func (c *Change) keepsSpec() bool { return c.Spec == c.Before.GetSpec() }
func (c *Change) getsSpec() bool  { return !c.keepsSpec() }

func (c *Change) hasNewRelease() bool {
	return c.record.Number > RecordOf(c.Before.GetAnnotations()).Number
}
