package rollout

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A host builds the VM of a flake from a derivation, which it gets from Flake.source_node. A plan has no source node
// yet. So the caller provides the derivations that [Change.NeedsSource] asks for, sets that field, and plans again.

// NeedsSource reports whether a host must get the derivation of a VM. That also holds for an unchanged VM whose system
// no host has, because the cluster may have lost the derivation.
func (c *Change) NeedsSource() bool {
	if c.Spec.GetFlake() == nil || c.keepsSpec() {
		return false
	}
	return c.Diff == NewSystem || LacksSystem(c.Before)
}

// LacksSystem reports whether no host is known to have the newest system of a flake's VM.
func LacksSystem(vm *blixardv1.VM) bool {
	build := vm.GetStatus().GetBuild()
	return build.GetPath() != vm.GetSpec().GetFlake().GetStorePath() || len(build.GetNodes()) == 0
}

// SourceHosts returns the hosts that should get the derivation for an existing VM, the best first. vm may be nil, and
// a name may be empty.
func SourceHosts(vm *blixardv1.VM, wanted *blixardv1.Flake) []string {
	old := vm.GetSpec().GetFlake()
	own := vm.GetStatus().GetNode()

	// Another source node makes another generation. That restarts a failed build, and would only disturb any other.
	isSame := vmspec.SameSystem(old, wanted) && old.GetDerivation() == wanted.GetDerivation()
	if isSame && vm.GetStatus().GetBuild().GetMessage() == "" {
		return []string{old.GetSourceNode(), own}
	}
	return []string{own}
}

// needsBuild reports whether a VM must get an evaluated flake in place of its own.
func needsBuild(vm *blixardv1.VM, wanted *blixardv1.Flake) bool {
	old := vm.Spec.GetFlake()
	if !vmspec.SameSystem(old, wanted) {
		return true
	}

	hasOtherSource := wanted.SourceNode != "" && wanted.SourceNode != old.GetSourceNode()
	return LacksSystem(vm) && (hasOtherSource || wanted.Derivation != old.GetDerivation())
}

// checkSameFlake refuses to delete a VM without a project, or to give it another system, if another flake has deployed it.
// Only its name connects such a VM with the source, and many flakes have a VM named web.
func (p *Plan) checkSameFlake() error {
	for _, c := range p.Changes() {
		old := c.Before.GetSpec().GetFlake()
		if old == nil || c.Before.Project != "" || slices.Contains(p.Options.Named, c.group.Name) {
			continue
		}

		owner := RecordOf(c.Before.Annotations).Owner
		isHarmless := !c.Deletes() && old.StorePath == c.Spec.GetFlake().GetStorePath()
		if isHarmless || owner.mayHaveSourceOf(p.Options.Owner) {
			continue
		}

		next := fmt.Sprintf("if it is the same VM, deploy it once with --only %s; otherwise rename it in this flake, or add --skip %[1]s", c.group.Name)
		switch {
		case p.Options.Down:
			next = "use that source, or run 'blixard vm delete " + c.Name + "'"
		case p.Options.Rollback:
			next = "use that source, or run 'blixard vm rollback " + c.Name + " --now'"
		}
		return refuse(next, "the VM %s has no project, and was deployed from %s, which may be another flake", c.Name, owner.Source)
	}
	return nil
}

func (o Owner) mayHaveSourceOf(other Owner) bool {
	if o.Source == "" || other.Source == "" || o.Source == other.Source {
		return true
	}
	return o.Repository != "" && o.Repository == other.Repository
}
