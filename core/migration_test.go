package core

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestLeaderSwitchesOrCancelsMigration(t *testing.T) {
	const timeout = 5 * second
	switchOp := &logv1.SwitchoverOp{Name: "web", Id: 170, Term: leaderTerm, SourceEpoch: rigEpoch, TargetEpoch: 21}
	cancelOp := &logv1.CancelMigrationOp{Name: "web", Id: 170, Expired: true}
	type migration struct {
		state           logv1.MigrationState
		loaded, suspect bool
		want            any
	}
	runCases(t, map[string]migration{
		"preparing":      {logv1.MigrationState_MIGRATION_STATE_PREPARING, false, false, cancelOp},
		"sending":        {logv1.MigrationState_MIGRATION_STATE_SENDING, true, false, cancelOp},
		"not loaded":     {logv1.MigrationState_MIGRATION_STATE_HANDED_OVER, false, false, cancelOp},
		"suspect target": {logv1.MigrationState_MIGRATION_STATE_HANDED_OVER, true, true, cancelOp},
		"loaded":         {logv1.MigrationState_MIGRATION_STATE_HANDED_OVER, true, false, switchOp},
		"switched":       {logv1.MigrationState_MIGRATION_STATE_SWITCHED, true, false, nil},
	}, func(r *rig, c migration) {
		r.with(isNew).peer.Host = &logv1.HostState{Suspect: c.suspect}
		r.addVM("web", 150).Migration = &logv1.Migration{
			Id: 170, State: c.state, Loaded: c.loaded, Deadline: diskTime + timeout, Other: &logv1.Placement{NodeId: peerID, Epoch: 21},
		}
		r.open().discardCommands().campaign()
		if c.want == switchOp {
			r.expect(r.proposals(), c.want)
		} else {
			r.expectAfter(timeout, r.tickProposals, c.want)
		}
		r.expectAfter(hostProposalRetry, r.tickProposals, c.want)
	})
}

func TestLeaderForgetsEndedMigrations(t *testing.T) {
	r := newRig(t).lead()
	proposed := r.node.server.leading.migrationProposedAt
	proposed[170] = r.now
	r.tick().expect(len(proposed), 0)
}
