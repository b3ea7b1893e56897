package check

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
)

// A run lasts minutes, and a retention months. So each pruning is also tried on a repository with a drawn past, and
// compared with docs/spec/backup.md#retention.

// KeepsRetention is the promise of these trials.
const KeepsRetention = "the pruning keeps exactly what the retention requires"

const day = 24 * time.Hour

// retentionTrial is a state with another retention, and a repository at some date.
type retentionTrial struct {
	*cluster.State
	config *logv1.BackupConfig
	now    time.Time
	stored []*logv1.BackupSummary // the last one of the log first
}

// BackupConfig replaces that of the state.
func (t *retentionTrial) BackupConfig() *logv1.BackupConfig { return t.config }

// tryRetention prunes a repository in which some real backups are repeated over time.
func tryRetention(w *env, r *rand.Rand, state *cluster.State, listed []*logv1.BackupSummary) {
	offset := chance.Pick(r, 0, -8, 13) * 3600
	t := &retentionTrial{State: state, config: proto.CloneOf(state.BackupConfig())}
	t.now = time.Unix(1_800_000_000+r.Int64N(40_000_000), 0).In(time.FixedZone("", offset))
	retention := &logv1.BackupRetention{Hours: chance.Pick[uint32](r, 0, 24), Daily: r.Uint32N(4), Weekly: r.Uint32N(3), Monthly: r.Uint32N(3)}
	t.config.Settings.Retention = retention
	t.drawPast(r, []*logv1.BackupSummary{chance.Pick(r, listed...), chance.Pick(r, listed...), chance.Pick(r, listed...)})

	// After a backup of another cluster, "the pruning waits for an admin, regardless of the clocks".
	foreign := proto.CloneOf(chance.Pick(r, t.stored...))
	foreign.Id = "foreign"
	foreign.ClusterId = "other"
	foreign.Time = timestamppb.New(t.now.Add(-time.Duration(r.IntN(40))*day - time.Hour))
	foreign.Revision = 1 + r.Uint64N(3)
	confirmed := &logv1.BackupWriter{ClusterId: foreign.ClusterId, Generation: foreign.Generation, Revision: r.Uint64N(6)}
	t.config.EndedWriters = []*logv1.BackupWriter{confirmed}
	isLiving := foreign.Revision > confirmed.Revision

	all := append(slices.Clone(t.stored), foreign)
	r.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	removed, other := backup.Prune(t, all, backup.Clock{Now: t.now.Unix(), Zone: func(int64) int64 { return int64(offset) }})
	if isLiving != (other != nil) {
		w.FailRun(PrunesAlone, "at %v, the other writer is {%v} among %v", t.now, other, all)
	}

	for _, b := range all {
		isKept := isLiving || b == foreign || slices.ContainsFunc(savedUIDs(b), func(uid string) bool { return t.keeps(uid, b) })
		if isKept == slices.Contains(removed, b.Id) {
			w.FailRun(KeepsRetention, "at %v with {%v}, the backup {%v} is kept: %t\nall: %v", t.now, retention, b, !isKept, t.stored)
		}
	}
}

// drawPast fills the repository. Some backups are incomplete, and some were taken with a wrong clock.
func (t *retentionTrial) drawPast(r *rand.Rand, subjects []*logv1.BackupSummary) {
	const count = 20
	at := t.now
	for i := range uint64(count) {
		at = at.Add(-time.Duration(chance.Uniform(r, time.Minute, chance.Pick(r, day/4, day, 3*day, 20*day))))

		b := proto.CloneOf(chance.Pick(r, subjects...))
		b.Id = fmt.Sprint(i)
		b.Generation = t.Meta().Generation
		b.Revision = count - i
		b.Incomplete = r.IntN(4) == 0
		b.Time = &timestamppb.Timestamp{Seconds: at.Unix()}
		if r.IntN(10) == 0 {
			b.Time.Seconds = at.Add(chance.Pick(r, -400*day, 400*day)).Unix()
		}
		t.stored = append(t.stored, b)
	}
}

func (t *retentionTrial) timeOf(b *logv1.BackupSummary) time.Time {
	return b.Time.AsTime().In(t.now.Location())
}

// keeps reports whether one of the uids of a backup keeps it.
func (t *retentionTrial) keeps(uid string, b *logv1.BackupSummary) bool {
	later := slices.Clone(t.stored[:slices.Index(t.stored, b)])
	later = slices.DeleteFunc(later, func(other *logv1.BackupSummary) bool { return !slices.Contains(savedUIDs(other), uid) })

	isLastComplete := !b.Incomplete && !slices.ContainsFunc(later, func(other *logv1.BackupSummary) bool { return !other.Incomplete })
	if (len(later) == 0 || isLastComplete) && mustKeepLast(t.State, b, uid) {
		return true
	}

	retention := t.config.Settings.Retention
	if t.now.Sub(t.timeOf(b)) < time.Duration(retention.Hours)*time.Hour {
		return true
	}

	exists := uid == backup.ClusterUID || t.VMByUID(uid) != nil || t.VolumeByUID(uid) != nil
	isLastOfPeriod := func(count uint32, periodOf func(time.Time) int) bool {
		counts := func(period int) bool {
			age := periodOf(t.now) - period
			return age >= 0 && (exists || age < int(count))
		}
		taken := map[int]bool{}
		for _, other := range later {
			if period := periodOf(t.timeOf(other)); counts(period) {
				taken[period] = true
			}
		}

		own := periodOf(t.timeOf(b))
		return counts(own) && !taken[own] && len(taken) < int(count)
	}
	return isLastOfPeriod(retention.Daily, dayOf) || isLastOfPeriod(retention.Weekly, weekOf) || isLastOfPeriod(retention.Monthly, monthOf)
}

func dayOf(t time.Time) int {
	midnight := time.Date(t.Year(), t.Month(), t.Day(), 0, 0, 0, 0, time.UTC)
	return int(midnight.Sub(time.Unix(0, 0)) / day)
}

// weekOf counts weeks that begin on Monday. Day 0 was a Thursday.
func weekOf(t time.Time) int { return (dayOf(t) + 3) / 7 }

func monthOf(t time.Time) int { return 12*t.Year() + int(t.Month()) }
