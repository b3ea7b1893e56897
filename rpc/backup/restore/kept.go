package restore

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// setKeys lets the volumes of a plan survive an interruption, and reuse those of an earlier attempt. A check of a backup
// gets no keys, because it must read all data, and leave nothing behind.
func (p *plan) setKeys() {
	if p.req.Isolated {
		return
	}

	for _, volume := range p.volumes {
		volume.key = &logv1.RestoreKey{Target: volume.op.Name, Content: volume.saved.IndexSha256}
	}
	for _, vm := range p.vms {
		for _, disk := range vm.disks {
			disk.key = &logv1.RestoreKey{Target: vm.op.Name + "/" + disk.op.Name, Content: disk.saved.IndexSha256}
		}
	}
}

// hostWithKeptVolume returns a host that has a volume of a group from an earlier attempt, or "".
func (g *group) hostWithKeptVolume(state *cluster.State) string {
	for _, volume := range g.allVolumes() {
		if kept := state.KeptVolumesFor(volume.staged()); len(kept) > 0 {
			return kept[0].Node
		}
	}
	return ""
}

// noteKeptVolumes tells the user which volumes of earlier attempts a rehearsed plan reuses.
func (p *plan) noteKeptVolumes() {
	for volume, key := range p.state.KeptVolumes {
		isReused := slices.ContainsFunc(p.allVolumes(), func(planned *plannedVolume) bool { return planned.op.StagedUid == volume.Uid })
		if isReused {
			p.note("An interrupted restore has read %s, so it is not read again. To give that copy up: blixard volume delete %s", key.Target, volume.Name)
		}
	}
}

// withKeptVolumes adds the volumes of interrupted restores to the advice of a refusal for lack of space.
func (p *plan) withKeptVolumes(refusal error) error {
	var names []string
	for volume := range p.state.KeptVolumes {
		names = append(names, volume.Name)
	}

	detail := detailOf(refusal)
	lacksSpace := detail.Reason == text.NoRoomForRestore.Name || detail.Reason == text.NotEnoughDisk.Name
	if len(names) == 0 || !lacksSpace {
		return refusal
	}
	return apierr.FailedPrecondition(detail.Message, detail.Advice+"; "+advice.Blixard("volume", "delete").With(names...).Quoted()+" frees what interrupted restores have read")
}
