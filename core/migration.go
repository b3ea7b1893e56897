package core

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// advanceMigrations proposes the switch of live migrations that are handed over and loaded, and cancels expired ones.
// The result is true if anything was proposed. Step calls it every time, because the guest is paused until the switch.
// The call visits the VMs that have changed, and after a tick all that migrate.
func (l *leader) advanceMigrations() (proposed bool) {
	names := l.dueMigrations
	l.dueMigrations = nil

	for _, name := range names {
		vm := l.state.VM(name)
		migration := vm.GetMigration()
		if migration.GetOther() == nil {
			continue
		}
		if proposedAt, wasProposed := l.migrationProposedAt[migration.Id]; wasProposed && !l.mayProposeAgain(proposedAt) {
			continue
		}

		if cmd := l.nextMigrationCommand(vm); cmd != nil {
			l.migrationProposedAt[migration.Id] = l.now.Boot
			l.propose(cmd)
			proposed = true
		}
	}
	return proposed
}

// revisitMigrations makes advanceMigrations look at each live migration.
func (l *leader) revisitMigrations() {
	for vm := range l.state.Migrating {
		l.dueMigrations = append(l.dueMigrations, vm.Name)
	}
	if len(l.dueMigrations) == 0 {
		clear(l.migrationProposedAt)
	}
}

// nextMigrationCommand returns the command that the VM's migration needs now, or nil.
func (l *leader) nextMigrationCommand(vm *logv1.VM) *logv1.Command {
	migration := vm.Migration
	switch migration.State {
	case logv1.MigrationState_MIGRATION_STATE_PREPARING, logv1.MigrationState_MIGRATION_STATE_SENDING:
	case logv1.MigrationState_MIGRATION_STATE_HANDED_OVER:
		// A suspect target would probably not receive the switch.
		if migration.Loaded && !l.state.Node(migration.Other.NodeId).GetHost().GetSuspect() {
			return l.switchCommand(vm)
		}
	default:
		return nil
	}

	if l.loggedTime() < migration.Deadline {
		return nil
	}
	op := &logv1.CancelMigrationOp{Name: vm.Name, Id: migration.Id, Expired: true}
	return &logv1.Command{Op: &logv1.Command_CancelMigration{CancelMigration: op}}
}

func (l *leader) switchCommand(vm *logv1.VM) *logv1.Command {
	op := &logv1.SwitchoverOp{
		Name:        vm.Name,
		Id:          vm.Migration.Id,
		Term:        l.term,
		SourceEpoch: vm.Placement.GetEpoch(),
		TargetEpoch: vm.Migration.Other.GetEpoch(),
	}
	return &logv1.Command{Op: &logv1.Command_Switchover{Switchover: op}}
}
