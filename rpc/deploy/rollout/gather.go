package rollout

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/text"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A pod needs its volumes on one host, and a volume moves only with its VM. So unless copies suffice, the old VMs
// move first. The cluster can try the pod only afterwards, and no VM is deleted until a second plan has passed.

// OnlyMovesVolumes reports whether a rollout would only make those moves. The caller must then plan again.
func (p *Plan) OnlyMovesVolumes() bool { return len(p.gathered) > 0 }

// GatheredVMs returns the names of the VMs that such a plan moves.
func (p *Plan) GatheredVMs() (names []string) {
	for _, c := range p.gathered {
		names = append(names, c.Name)
	}
	return names
}

// planGathering replaces the refusal of a pod whose volumes are on several hosts by the moves that end it.
func (p *Plan) planGathering(pod *Change) {
	// The cluster compares only volumes. A host that a share or the pod's own disk requires leaves it without any.
	isTied := pod.Before != nil || len(flatten(pod.Spec).Shares) > 0
	refusal := pod.Outcome.GetRefusal().GetMessageKey()
	hasNoHost := pod.Outcome.GetNoHostReason() != "" || refusal == text.UpdateDoesNotFit.Name
	isApart := refusal == text.VolumesApart.Name || (isTied && hasNoHost)
	if !isApart || !pod.group.IsPod() {
		return
	}

	holders := filter(pod.Replaces, func(old *Change) bool { return hasDataFor(old, pod) })
	if pod.Before != nil {
		holders = slices.Insert(holders, 0, pod)
	}
	suitable := filter(holders, func(c *Change) bool {
		return !lacksLabels(named(p.cluster.Nodes, c.Before.Status.GetNode()).GetLabels(), pod.Spec.Require)
	})
	if len(suitable) == 0 {
		return
	}
	target := cmp.Or(find(suitable, hasShares), suitable[0]).Before.Status.GetNode()
	movers := reject(holders, func(c *Change) bool { return c.Before.Status.GetNode() == target })
	if len(movers) == 0 || target == "" || slices.ContainsFunc(movers, hasShares) {
		return
	}

	for _, c := range movers {
		// The VM is about to be replaced, and only an offline move works for all.
		c.Move = &blixardv1.MigrateVMRequest{Node: target, Offline: true}
		p.gathered = append(p.gathered, c)
		addOnce(&p.Notes, "%s first moves to %s with a restart, because %s needs its volumes on one host. Only then can the cluster check that pod.",
			c.Name, target, pod.Name)
	}
	pod.Outcome = &blixardv1.VMOutcome{Node: target}
}

func hasShares(c *Change) bool { return len(flatten(c.Before.Spec).Shares) > 0 }

// hasDataFor reports whether an old VM has shares, or a volume of a pod.
func hasDataFor(old, pod *Change) bool {
	return hasShares(old) || slices.ContainsFunc(flatten(old.Spec).Volumes, func(mount *blixardv1.VolumeMount) bool {
		return mounts(pod.Spec, mount.Volume)
	})
}

func (p *Plan) gatheringTasks() []task {
	s := &schedule{tasks: []task{{verb: commit}}}
	for _, c := range p.gathered {
		s.addOne(c, awaitSettled, move, awaitMoved)
	}
	return s.tasks
}
