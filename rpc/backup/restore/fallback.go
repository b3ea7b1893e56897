package restore

import (
	"fmt"
	"slices"
	"strings"

	corebackup "github.com/blixard/blixard/core/backup"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// Invariant: an older backup replaces a missing or unreadable one only if the request has its id.
//
// Suppose that a request names Wednesday's backup of a VM, which has skipped a share. The share falls back to the newest
// earlier backup. If Tuesday's is missing, that is Monday's, and the user would lose a day of files without having chosen that.

// parts returns the data that the plan has chosen. A VM is a content without a volume. It stands for all data of its
// backup, because those take precedence over other backups.
func (p *plan) parts() (parts []content) {
	var ofVMs candidates
	for _, vm := range p.vms {
		ofVMs = append(ofVMs, vm.backup)
		parts = append(parts, content{backup: vm.backup})
	}
	for _, volume := range p.volumes {
		if !slices.Contains(ofVMs, volume.backup) {
			parts = append(parts, volume.content)
		}
	}
	for _, share := range p.shares {
		if !slices.Contains(ofVMs, share.backup) {
			parts = append(parts, share.content)
		}
	}
	return parts
}

// checkFallbacks refuses a request with ids if a part comes from a backup that the request doesn't name, and a newer
// backup of that part is missing, or may be unreadable.
func (p *plan) checkFallbacks(parts []content) error {
	fallbacks := slices.DeleteFunc(slices.Clone(parts), func(part content) bool { return p.isNamed(part.backup) })
	if len(p.req.BackupIds) == 0 || len(fallbacks) == 0 {
		return nil
	}

	// The advice has the backups of all parts, because a named backup takes precedence for everything that it contains.
	var ids []string
	for _, backup := range p.backups {
		id := fmt.Sprintf("%.8s", backup.Id)
		isUsed := slices.ContainsFunc(parts, func(part content) bool { return part.backup == backup })
		if (isUsed || p.isNamed(backup)) && !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	accept := "to use the backups that exist, run the command again with --at " + strings.Join(ids, " --at ")

	if skipped := p.missingBetween(fallbacks); len(skipped) > 0 {
		return apierr.FailedPrecondition("a part of the restore would get older data, because "+corebackup.DescribeMissing(skipped...),
			"put the missing files back; or, "+accept)
	}

	// An unreadable backup that is not in the inventory may contain anything.
	if damage := p.listing.Unreadable; damage != nil {
		return apierr.FailedPrecondition("a backup can't be read, and may have newer data for a part of the restore: "+damage.Error(), accept)
	}
	return nil
}

// isNamed reports whether the request has the id of a backup.
func (p *plan) isNamed(backup *logv1.BackupSummary) bool {
	return slices.ContainsFunc(p.req.BackupIds, func(prefix string) bool { return strings.HasPrefix(backup.Id, prefix) })
}

// missingBetween returns the missing backups that have newer data of some parts, and are older than the newest named backup.
func (p *plan) missingBetween(parts []content) candidates {
	lineage := candidates(corebackup.Lineage(p.state.Meta(), slices.Concat(p.listing.Backups, p.missing)))
	return lineage.before(p.backups[0]).where(func(backup *logv1.BackupSummary) bool {
		return slices.Contains(p.missing, backup) && slices.ContainsFunc(parts, func(part content) bool {
			return part.isAlsoIn(backup) && slices.Contains(lineage.before(backup), part.backup)
		})
	})
}

// isAlsoIn reports whether another backup has the same volume or share, or the same VM for a content without a volume.
func (c content) isAlsoIn(other *logv1.BackupSummary) bool {
	if c.saved == nil {
		return candidates{other}.find(kindVM, c.backup.Name) != nil
	}
	return candidates{other}.contentOf(c.saved.Uid).saved != nil
}
