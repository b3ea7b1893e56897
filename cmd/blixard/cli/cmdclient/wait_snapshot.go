package cmdclient

import (
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// SnapshotWait returns a wait that ends when a snapshot has left a phase. The result is nil if the
// snapshot was deleted.
func (cli *Client) SnapshotWait(snapshot *blixardv1.Snapshot, what string, phase blixardv1.SnapshotPhase) *Wait[*blixardv1.Snapshot] {
	name := snapshot.GetName()
	get := func() (*blixardv1.Snapshot, error) {
		now, err := cli.API.Snapshot.GetSnapshot(cli.ctx, &blixardv1.GetSnapshotRequest{Name: name})
		if err != nil {
			return nil, err
		}
		if now.GetUid() != snapshot.GetUid() { // another snapshot has the name now
			return nil, nil
		}
		return now, nil
	}

	done := func(now *blixardv1.Snapshot) (string, bool, error) {
		hasLeftPhase := now == nil || now.GetStatus().GetPhase() != phase
		return "on " + snapshot.GetStatus().GetNode(), hasLeftPhase, nil
	}
	return NewWait(what+" "+name, "blixard snapshot get "+name, get, done)
}
