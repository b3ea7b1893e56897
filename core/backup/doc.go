// Package backup decides what is backed up and when, which backups are kept, and what is reported.
//
// # The model
//
//	VMs, volumes ──► Coverage ──► subjects ──► Round ──► tasks ──► a server saves or prunes
//	                    │             │          ▲                         │
//	                    ▼             ▼          │                         ▼
//	                   gaps        Problems ◄────┴─── statuses ◄──── RecordBackupOp
//
// A subject is what one backup saves: a VM with the volumes and the shares that it writes, any other volume, or the
// cluster's state. The pruning is scheduled, repeated and reported in the same way, so it is a subject too.
//
// The state has no queue and no timer. It stores when each VM and volume was last saved, and when a user last
// requested a backup. All else follows from that and a [Clock]. So each server finds the same work after any failure,
// an idle cluster writes nothing, and a backup is reported as overdue even if no server has tried it.
//
// The state also has an inventory of the backups that the retention keeps. Each task compares it with the repository, because
// a repository that has lost a backup looks like one that never had it. See [Compare].
//
// A server works only while it holds the lock [Lock]. A server may lose it without noticing, so it confirms the lock
// before it stores a manifest or removes a snapshot: see rpc/backup/repository/prune.go.
//
// The head of core/cluster/restore.go describes how a cluster, a VM or a volume returns from a backup.
package backup

import (
	"iter"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/backup/calendar"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Lock is the lock of the session in which a server saves and prunes. Only servers can take it.
const Lock = "blixard.backups"

// State has the queries of cluster.State that the decisions need.
type State interface {
	Meta() *logv1.Meta
	AwaitsConfirmation() bool
	BackupConfig() *logv1.BackupConfig
	BackupStatus(uid string) *logv1.BackupStatus
	ExpectedBackups(yield func(*logv1.ExpectedBackup) bool)

	VMs(after string, yield func(*logv1.VM) bool)
	VMByUID(uid string) *logv1.VM
	Volumes(yield func(*logv1.ClusterVolume) bool)
	VolumeByUID(uid string) *logv1.ClusterVolume
	VolumeUses(uid string) iter.Seq2[*logv1.VM, bool]
	Snapshots(yield func(*logv1.VMSnapshot) bool)
	Nodes(yield func(*logv1.Node) bool)
	Node(id uint64) *logv1.Node
	NodeByName(name string) *logv1.Node
	Sessions(yield func(*logv1.Session) bool)
	Session(id uint64) *logv1.Session
}

// Clock is a reading of a server's clock.
type Clock struct {
	// Now is in Unix seconds, as is each time of this package.
	Now int64
	// Zone is the zone of BackupSettings.time_zone.
	Zone calendar.Zone
}

// maxClockLead is how far the clock of another server may be ahead.
const maxClockLead = calendar.Hour

// past returns a stored time, or 0 if it is unset or far in the future. Otherwise a clock that was once
// set to the wrong year would end all backups and all reports.
func (c Clock) past(stored *timestamppb.Timestamp) int64 {
	if stored.GetSeconds() > c.Now+maxClockLead {
		return 0
	}
	return stored.GetSeconds()
}
