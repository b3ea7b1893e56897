package backups

import (
	"cmp"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// Deleted has the backups that a server has removed on request, after it has found those in Listed.
type Deleted struct {
	world.External
	State           *cluster.State
	Listed, Removed []*logv1.BackupSummary
	// LockSession is the server's session, whose end that server may not have noticed.
	LockSession uint64
}

// getsDeletion reports whether an admin asks this server to delete backups now.
func (k *worker) getsDeletion() bool {
	state := k.daemon.Node.State()
	if state == nil || len(k.repositories[repositoryOf(state)]) == 0 {
		return false
	}

	self := k.daemon.Node.Status().Identity.Name
	hasRepository := cmp.Or(state.BackupConfig().GetSettings().GetServer(), self) == self
	return hasRepository && k.strikes("DeletionRequested", 60)
}

// deleteBackups takes the steps of rpc/backup.Deletion, under the lock.
func (k *worker) deleteBackups() {
	k.request(nil, func(reply core.Reply) {
		state := reply.View
		if state == nil || len(k.repositories[repositoryOf(state)]) == 0 {
			k.endRound()
			return
		}

		listed := k.repositories[repositoryOf(state)]
		example := chance.Pick(k.rand, listed...)
		name := chance.Pick(k.rand, example.Id, example.Name)
		chosen, refusal := backup.ChooseForDeletion(state, listed, []string{name}, k.clock())
		if refusal != nil {
			k.endRound()
			return
		}

		k.recordInventory(backup.Withdraw(chosen, "backup admin"), func() {
			k.daemon.RunLater(chance.Uniform(k.rand, 0, 2*time.Second), func() {
				k.forget(Deleted{State: state, Listed: listed}, chosen)
				k.endRound()
			})
		})
	})
}

// forget removes backups from their repository, unless the target prevents that.
func (k *worker) forget(deleted Deleted, chosen []*logv1.BackupSummary) {
	if k.w.Now < k.outageEnd || k.strikes("DeletionRefused", 10) {
		return
	}
	deleted.LockSession = k.lockSession

	id := repositoryOf(deleted.State)
	var left []*logv1.BackupSummary
	for _, stored := range k.repositories[id] {
		if slices.Contains(chosen, stored) {
			k.w.CountEvent("BackupDeleted")
			deleted.Removed = append(deleted.Removed, stored)
		} else {
			left = append(left, stored)
		}
	}
	k.repositories[id] = left
	world.Emit(k.w, deleted)
}
