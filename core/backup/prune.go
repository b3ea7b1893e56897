package backup

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/backup/calendar"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/mark"
)

// Prune returns the ids of the backups that the retention does not keep. stored has all backups of the
// repository, in any order. If another cluster or generation has written there, Prune returns that writer instead,
// and the caller must delete nothing, not even unused data.
//
// The retention applies to each uid of a VM or a volume separately, and a backup stays if one of them keeps it. Only
// backups of this generation and of its ancestors are removed.
func Prune(s State, stored []*logv1.BackupSummary, clock Clock) (remove []string, other *logv1.BackupWriter) {
	meta := s.Meta()
	if other := otherWriter(s, stored); other != nil {
		mark.Reach("backups: pruning finds another writer in the repository")
		return nil, other
	}

	own := Lineage(meta, stored)
	kept := retained(s, own, clock)

	for _, b := range own {
		if !kept[b.Id] {
			remove = append(remove, b.Id)
		}
	}
	return remove, nil
}

// retained returns the set of the ids that the retention keeps. own is a result of Lineage.
func retained(s State, own []*logv1.BackupSummary, clock Clock) map[string]bool {
	kept := map[string]bool{}
	// any order: each series only adds to the set
	for _, series := range seriesOf(s, own) {
		series.keep(kept, s.BackupConfig().GetSettings().GetRetention(), clock)
	}
	return kept
}

// Lineage returns the backups of a cluster's generation and of its ancestors, the newest first. The log orders them, so a
// wrong clock can't make an older one the newest.
func Lineage(meta *logv1.Meta, stored []*logv1.BackupSummary) []*logv1.BackupSummary {
	own := slices.DeleteFunc(slices.Clone(stored), func(b *logv1.BackupSummary) bool { return !isOfLineage(meta, b) })
	slices.SortFunc(own, func(a, b *logv1.BackupSummary) int {
		return cmp.Or(cmp.Compare(b.Generation, a.Generation), cmp.Compare(b.Revision, a.Revision), cmp.Compare(b.Id, a.Id))
	})
	return own
}

func isOfLineage(meta *logv1.Meta, b *logv1.BackupSummary) bool {
	isAncestor := slices.ContainsFunc(meta.Known, func(k *logv1.KnownHistory) bool { return k.Generation == b.Generation })
	return b.ClusterId == record.OriginID(meta) && (b.Generation == meta.Generation || isAncestor)
}

// A series has the backups of one uid, the newest first.
type series struct {
	backups []*logv1.BackupSummary
	// exists is set while the cluster has the VM or the volume.
	exists bool
	// isLasting is set for a volume other than a writable layer. Deploys replace containers all the time, and the last
	// backup of each would keep its image and the old content of its volumes permanently.
	isLasting bool
}

func seriesOf(s State, backups []*logv1.BackupSummary) map[string]*series {
	all := map[string]*series{}
	add := func(b *logv1.BackupSummary, uid string, isLasting bool) {
		if all[uid] == nil {
			all[uid] = &series{exists: Exists(s, uid), isLasting: isLasting}
		}
		all[uid].backups = append(all[uid].backups, b)
	}

	for _, b := range backups {
		if b.Kind != logv1.SubjectKind_SUBJECT_KIND_VOLUME {
			add(b, cmp.Or(b.Uid, ClusterUID), false)
		}
		for _, volume := range b.Volumes {
			add(b, volume.Uid, volume.Disk != bootspec.WritableLayerDisk)
		}
	}
	return all
}

// Exists reports whether a uid is that of a VM or a volume of the state, ClusterUID or PruningUID.
func Exists(s State, uid string) bool {
	if uid == ClusterUID || uid == PruningUID {
		return true
	}
	return s.VMByUID(uid) != nil || s.VolumeByUID(uid) != nil
}

// keep adds the ids of the backups that the series keeps to a set.
func (s *series) keep(kept map[string]bool, retention *logv1.BackupRetention, clock Clock) {
	if s.exists || s.isLasting {
		mark.ReachIf(!s.exists, "backups: pruning finds the last backup of a deleted volume")
		kept[s.backups[0].Id] = true

		// The last complete backup may have the only copy of a secret or an image that the newer ones lack.
		if i := slices.IndexFunc(s.backups, func(b *logv1.BackupSummary) bool { return !b.Incomplete }); i >= 0 {
			mark.ReachIf(i > 0, "backups: pruning finds only incomplete backups after a complete one")
			kept[s.backups[i].Id] = true
		}
	}

	recent := clock.Now - int64(retention.GetHours())*calendar.Hour
	for _, b := range s.backups {
		if b.Time.GetSeconds() > recent {
			kept[b.Id] = true
		}
	}

	s.keepPeriods(kept, retention.GetDaily(), clock.Zone.Day, clock.Now)
	s.keepPeriods(kept, retention.GetWeekly(), clock.Zone.Week, clock.Now)
	s.keepPeriods(kept, retention.GetMonthly(), clock.Zone.Month, clock.Now)
}

// keepPeriods keeps the last backup of each of count days, weeks or months. As in restic, only periods with a backup
// count, so a long failure removes nothing. After a deletion all periods count, because no new backup displaces the old ones.
func (s *series) keepPeriods(kept map[string]bool, count uint32, periodOf func(int64) int64, now int64) {
	present := periodOf(now)
	seen := map[int64]bool{}
	for _, b := range s.backups {
		if len(seen) == int(count) {
			return
		}

		// A backup from the future is kept as a recent one, and must not take the place of another.
		period := periodOf(b.Time.GetSeconds())
		hasExpired := !s.exists && present-period >= int64(count)
		if period > present || hasExpired || seen[period] {
			continue
		}
		seen[period] = true
		kept[b.Id] = true
	}
}
