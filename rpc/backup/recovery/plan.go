package recovery

import (
	"fmt"
	"slices"

	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backup/restic"
	"github.com/blixard/blixard/rpc/resource"
)

// plan is the data with which a cluster continues.
type plan struct {
	// state is that of saved, or else the present one of an unfinished restore.
	state *cluster.State
	// saved is nil if this node has restored a state already.
	saved   *savedCluster
	volumes []volumePlan
	// missing has the backups that volumes would get, if the repository still had them.
	missing []*logv1.BackupSummary
	// warnings are for RecoveryPlan.warnings.
	warnings []string
}

// savedCluster is the backup of a cluster's state.
type savedCluster struct {
	id      string
	header  *logv1.BackupHeader
	keyring []string
}

// volumePlan is the source of one volume, unless the volume has survived on a host.
type volumePlan struct {
	volume *logv1.ClusterVolume
	// choice is nil if the volume is left to 'cluster accept-disks'.
	choice *logv1.VolumeChoice
	// backup is set with choice.PopulateFrom.
	backup *logv1.BackupSummary
}

// planVolumes chooses among those of the backups that belong to the history of the state.
func (p *plan) planVolumes(backups []*logv1.BackupSummary) {
	byName := map[string][]savedVersion{}
	for _, backup := range corebackup.Lineage(p.state.Meta(), backups) {
		for _, saved := range backup.Volumes {
			byName[saved.Name] = append(byName[saved.Name], savedVersion{backup, saved})
		}
	}

	for volume := range p.state.Volumes {
		isDropped := volume.IsDeleting() || volume.IsReplaced() || volume.IsStaged()
		isDecided := p.saved == nil && volume.GetLocating() == nil
		if isDropped || isDecided {
			continue
		}

		if p.hasSurvived(volume) {
			p.warnings = append(p.warnings, survivorWarning(p.state, volume))
		}
		p.volumes = append(p.volumes, planVolume(volume, p.state.Meta().GetGeneration(), byName[volume.Name]))
	}
}

// warnOfMissing names those of the missing backups that planVolumes would have preferred to the listed ones.
func (p *plan) warnOfMissing(listed, missing []*logv1.BackupSummary) {
	complete := &plan{state: p.state, saved: p.saved}
	complete.planVolumes(slices.Concat(listed, missing))

	for _, planned := range complete.volumes {
		if slices.Contains(missing, planned.backup) && !p.hasSurvived(planned.volume) {
			p.missing = append(p.missing, planned.backup)
			p.warnings = append(p.warnings, fmt.Sprintf("%s, so %s gets older data or none",
				corebackup.DescribeMissing(planned.backup), p.state.ShownVolumeName(planned.volume)))
		}
	}
}

// hasSurvived reports whether a host has a complete file of a planned volume. That file is probably newer than any backup.
func (p *plan) hasSurvived(volume *logv1.ClusterVolume) bool {
	return p.saved == nil && copies.Newest(volume) != nil
}

func survivorWarning(state *cluster.State, volume *logv1.ClusterVolume) string {
	return "a host still has a disk of " + state.ShownVolumeName(volume) + ", so no backup is used: 'blixard cluster accept-disks' shows the disk"
}

// warnOfShares names the VMs that have used directories of an old machine.
func (p *plan) warnOfShares() {
	p.state.VMs("", func(vm *logv1.VM) bool {
		hasRejoined := p.saved == nil && !slices.ContainsFunc(p.oldMachines(), func(n *logv1.Node) bool { return n.Id == vm.ShareNodeId })
		if record.IsTiedByShare(vm) && !hasRejoined {
			p.warnings = append(p.warnings, fmt.Sprintf("%s has used directories of its host, which this restore doesn't write. "+
				"It waits until you provide them, as with 'blixard backup restore vm/%[1]s --to DIRECTORY', and run 'blixard vm restart %[1]s'", vm.Name))
		}
		return true
	})
}

// warnOfDirectory names the new place of backups that were in a directory of an old server.
func (p *plan) warnOfDirectory(location string) {
	if target, err := restic.ParseTarget(location); err == nil && target.Kind == restic.Directory {
		p.warnings = append(p.warnings, "the next backups go to the directory "+target.String()+" of this machine. "+
			"If that is only a copy on its own disk, move them with 'blixard backup enable TARGET'")
	}
}

func (p *plan) oldMachines() []*logv1.Node {
	if p.saved != nil {
		return slices.Collect(p.state.Nodes)
	}
	return p.state.Meta().GetRecovery().GetOldMachines()
}

// savedVersion is a volume in one backup.
type savedVersion struct {
	backup *logv1.BackupSummary
	saved  *logv1.SavedVolume
}

// planVolume chooses among the versions with the name of a volume, of which the newest is the first.
func planVolume(volume *logv1.ClusterVolume, generation uint64, versions []savedVersion) volumePlan {
	for _, version := range versions {
		if version.isOf(volume, generation) {
			source := &logv1.PopulateSource{BackupId: version.backup.Id, SavedUid: version.saved.Uid, SizeMib: version.saved.SizeMib}
			return volumePlan{volume: volume, choice: &logv1.VolumeChoice{Name: volume.Name, PopulateFrom: source}, backup: version.backup}
		}
	}

	if !mayHaveData(volume) {
		return volumePlan{volume: volume, choice: &logv1.VolumeChoice{Name: volume.Name, Empty: true}}
	}
	return volumePlan{volume: volume}
}

// isOf reports whether a version with the name of a volume has its data. generation is that of the volume's state.
func (v savedVersion) isOf(volume *logv1.ClusterVolume, generation uint64) bool {
	if v.saved.Uid == volume.Uid {
		return true
	}

	// The user of an unfinished recovery may have rejected the newer backups.
	if volume.GetPending().GetPopulateFrom() != nil {
		return v.backup.Id == volume.GetPending().GetPopulateFrom().BackupId
	}

	// An earlier recovery has changed the uid, and the cluster may have been lost again before the volume's next
	// backup. A backup from before the creation is that of a deleted namesake.
	isAfterCreation := v.backup.Time.AsTime().After(volume.CreateTime.AsTime())
	return v.backup.Generation < generation && isAfterCreation
}

// mayHaveData reports whether a volume has had a file, or was about to get one with content.
func mayHaveData(volume *logv1.ClusterVolume) bool {
	if volume.GetLocating() != nil || volume.GetPending().GetPopulateFrom() != nil {
		return true
	}

	// The report of a first start may have been under way.
	return volume.NodeId != 0 || volume.IsCreated()
}

// describe returns the plan for the user.
func (p *plan) describe() *blixardv1.RecoveryPlan {
	out := &blixardv1.RecoveryPlan{Warnings: p.warnings}
	if p.saved != nil {
		out.Cluster = resource.ClusterBackup(p.saved.header)
		out.BackupIds = append(out.BackupIds, p.saved.id)
	}
	for _, node := range p.oldMachines() {
		out.OldMachines = append(out.OldMachines, &blixardv1.OldMachine{Uid: cluster.UIDOf(node), Name: node.Name, Address: node.Address})
	}

	for _, planned := range p.volumes {
		if p.hasSurvived(planned.volume) {
			planned.backup = nil
		}

		out.Volumes = append(out.Volumes, &blixardv1.RecoveredVolume{
			Name:       p.state.ShownVolumeName(planned.volume),
			SizeBytes:  planned.volume.Spec.GetSizeMib() << 20,
			BackupTime: planned.backup.GetTime(),
			Empty:      planned.choice.GetEmpty(),
		})
		if planned.backup != nil {
			out.BackupIds = append(out.BackupIds, planned.backup.Id)
		}
	}

	// Local users end with their nodes, and invitations with the restore.
	for _, user := range p.state.Users() {
		if user.Key != "" {
			out.Users = append(out.Users, user.Name)
		}
	}
	for _, token := range p.state.Tokens() {
		if token.Kind == logv1.TokenKind_TOKEN_KIND_API {
			out.Tokens = append(out.Tokens, token.Name)
		}
	}
	return out
}
