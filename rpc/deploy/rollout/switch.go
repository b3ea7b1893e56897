package rollout

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// A switch is a restart that a NixOS guest makes without a reboot (vmm/switch.go). It has the same turn, checks and
// recovery. The way back is always a reboot, because the new system may have broken the means to switch.

// planSwitch decides whether a running NixOS guest switches to another spec, or why it reboots for that.
func (p *Plan) planSwitch(c *Change) {
	vm := c.Before
	if p.Options.Reboot {
		hasFailedCheck := isNix(c.Spec) && c.Pending && (isDown(vm) || len(vm.Status.GetBoot().GetFailedUnits()) > 0)
		if shouldRun(vm) && (hasIncompleteSwitch(vm) || hasFailedCheck) {
			c.requireRestart()
		}
		return
	}

	getsOtherSpec := c.Updates() || vm.Status.GetGeneration() != vm.Generation
	if !c.Restarts() || !getsOtherSpec || !isNix(c.Spec) || !isRunning(vm) {
		return
	}

	why := vmspec.WhyNoSwitch(c.Running.GetSpec(), c.Spec)
	switch {
	case why != "":
		c.WhyReboot = text.Sentence(why)
	case hasIncompleteSwitch(vm): // NixOS would not repeat the steps that have failed
		c.WhyReboot = "its last switch is not complete"
	case vm.Status.Boot.GetState() != blixardv1.BootState_BOOT_STATE_BOOTED:
		c.WhyReboot = "the guest has not reported a complete boot"
	case takesAway(vm.Spec, c.Spec):
		c.WhyReboot = "an earlier update has added a disk or a secret"
	default:
		c.Action = Switch
	}
}

// hasIncompleteSwitch reports whether a guest still switches, or has a failed unit of nixflake/modules/core/switch.nix.
func hasIncompleteSwitch(vm *blixardv1.VM) bool {
	isOfSwitch := func(unit string) bool { return strings.HasPrefix(unit, "blixard-switch-") }
	return vocab.ReasonOf(vm.Status) == vocab.Switching || slices.ContainsFunc(vm.Status.GetBoot().GetFailedUnits(), isOfSwitch)
}

// mayFailOver reports whether a NixOS VM is meant to start elsewhere after the loss of its host.
func (c *Change) mayFailOver() bool { return c.copyCount() > 1 || !vmspec.WaitsForHost(c.Spec) }

// needsStandby reports whether the standbys must have a new system before it runs. A rollback has no source, and does not wait.
func (c *Change) needsStandby() bool {
	return c.Action == Switch || (c.Restarts() && c.group.Spec != nil && c.mayFailOver())
}

// awaitBuilds appends the waits for the builds of some NixOS VMs, and then shows what their systems change.
func (s *schedule) awaitBuilds(vms []*Change) {
	s.add(vms, awaitBuilt)
	isUpdate := func(c *Change) bool { return c.Restarts() && c.target == 0 } // a rollback must depend on nothing more
	s.add(filter(vms, isUpdate), preview)

	// A system that has run is never replaced by an older one. So the VM survives its host only if a standby has it.
	s.add(filter(vms, (*Change).needsStandby), awaitPrebuilt)
}

// reportMissingStandbys names the hosts for which the wait for the standbys has not waited, because they don't respond.
func (r *Rollout) reportMissingStandbys(c *Change, now *blixardv1.VM) {
	build := now.Status.GetBuild()
	holders := reject(build.GetNodes(), func(node string) bool { return node == now.Status.Node })
	missing := reject(build.GetPrebuildNodes(), func(node string) bool { return slices.Contains(holders, node) })

	var line string
	switch {
	case len(missing) > 0:
		line = "gets its new system without waiting for " + listNames(missing) + ", which can't receive it now."
	case len(holders) == 0 && c.mayFailOver() && r.plan.countHosts(nil) > 1:
		line = "gets its new system although no other host can receive it now, so it would not survive the loss of its host."
	default:
		return
	}
	r.events = append(r.events, Event{VM: c.Name, Text: line, Problem: true})
}

// HasSameGuest reports whether a VM still runs the guest that it had at the time of the plan.
func (c *Change) HasSameGuest(now *blixardv1.VM) bool {
	before := c.Before.GetStatus()
	return isRunning(now) && now.Status.Node == before.GetNode() && now.Status.StartCount == before.GetStartCount()
}

// bootVerb returns how a NixOS guest has got its system, as a participle.
func (c *Change) bootVerb(now *blixardv1.VM) string {
	if c.Action == Switch && c.HasSameGuest(now) {
		return "switched"
	}
	return "booted"
}

// reportFailedSwitch tells the user why a VM has restarted, although the plan had a switch.
func (r *Rollout) reportFailedSwitch(c *Change, now *blixardv1.VM) {
	failure := now.Status.LastFailure
	isNew := !proto.Equal(failure, c.Before.GetStatus().GetLastFailure())
	if c.Action == Switch && isNew && vocab.ReasonOf(failure) == vocab.SwitchFailed {
		r.report(c, "has not switched: %s", failure.Message)
	}
}
