package backups

import (
	"cmp"
	"fmt"
	"slices"

	corebackup "github.com/blixard/blixard/core/backup"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup"
	"github.com/blixard/blixard/sim/seed/chance"
)

// This file has the work under the lock of the backups. It leaves out the timers of backup.Worker.

// work continues the process that has the lock, or else lets the leader begin a round.
func (t *trial) work() {
	if holder := t.lockHolder(); holder != nil {
		holder.resume()
		return
	}

	if t.Random.IntN(4) > 0 {
		t.do(`request_backups { read_all: %t }`, t.Random.IntN(8) == 0)
	}
	t.start(t.leader, "round", (*process).runTasks)
}

// runRound saves all subjects and prunes, and returns the first failure. Nothing may interrupt it.
func (t *trial) runRound() (failure error) {
	t.do(`request_backups {}`)
	t.start(t.leader, "round", func(p *process) error {
		failure = p.runTasks()
		return failure
	})
	return failure
}

func (p *process) takeLock() {
	p.lockSession = p.do(`session_op { lock: %q }`, corebackup.Lock).GetSession().GetId()
}

func (p *process) clock() corebackup.Clock { return backup.ClockAt(p.state, p.now(p.server)) }

// runTasks runs the tasks that are due, and returns the first failure.
func (p *process) runTasks() (failure error) {
	round := corebackup.NewRound(p.state, corebackup.Server{Name: p.server.name, IsLeader: true}, p.clock())
	if round == nil {
		return nil
	}
	p.takeLock()

	saver := &backup.Saver{
		Repository: p.openRepository(),
		Hosts:      source{p},
		Images:     source{p},
		Keyring:    source{p},
		Report:     backup.Reporter{Progress: func(uint64) {}, Inventory: p.recordInventory},
		Server:     p.server.name,
	}
	for {
		view := p.view()
		task, isDue := round.Next(view, p.clock())
		if !isDue {
			return failure
		}

		p.Tracef("%s begins %v", p.name, task.Subject)
		p.removes = task.Kind == corebackup.KindPruning
		p.saving = newRecord(view, task)
		if err := p.record(task.Progress(0)); err != nil {
			return err
		}

		p.releaseAtListing(view)
		result, err := saver.Run(p.ctx, view, task)
		if err != nil {
			p.Tracef("%s fails: %v", p.name, err)
			failure = cmp.Or(failure, fmt.Errorf("%v: %w", task.Subject, err))
			result = &logv1.BackupResult{Error: err.Error()}
		}
		if err := p.record(task.Finish(result, p.clock().Now)); err != nil {
			return err
		}
		p.judgeSuccess(result.BackupId)
	}
}

// recordInventory implements backup.Reporter.Inventory.
func (p *process) recordInventory(change *logv1.InventoryChange) error {
	if err := p.record(&logv1.RecordBackupOp{Inventory: change}); err != nil {
		return err
	}

	isOwn := func(found *logv1.BackupSummary) bool { return p.saving != nil && found.Id == p.saving.id }
	if slices.ContainsFunc(change.Found, isOwn) {
		p.CountEvent("BackupReported")
		p.saving.isReported = true
	}
	return nil
}

// deleteBackups deletes the backups with a name or an id, on any server.
func (t *trial) deleteBackups() {
	if t.lockHolder() != nil || len(t.records) == 0 {
		return
	}
	example := t.drawRecent()
	name := chance.Pick(t.Random, example.id, cmp.Or(example.subject.Name, project), t.drawName())

	t.start(chance.Pick(t.Random, t.servers[:]...), fmt.Sprintf("deletion of %.9s", name), func(p *process) error {
		p.takeLock()
		p.removes = true
		view := p.view()
		p.releaseAtListing(view)

		deletion := &backup.Deletion{Names: []string{name}, Principal: "admin", Step: func(string) {}}
		deleted, _, err := deletion.RunLocked(p.ctx, p.openRepository(), view, func(change *logv1.InventoryChange) error {
			err := p.recordInventory(change)
			if err == nil {
				p.releaseDeleted(change.Deleted, name)
			}
			return err
		})
		if len(deleted) > 0 {
			p.CountEvent("BackupsDeletedOnRequest")
		}
		return err
	})
}

// drawRecent returns one of the last backups. There must be one.
func (t *trial) drawRecent() *record {
	return chance.Pick(t.Random, t.records[max(len(t.records)-5, 0):]...)
}

func (t *trial) drawName() string {
	return chance.Pick(t.Random, slices.Concat(volumeNames, vmNames, []string{project})...)
}
