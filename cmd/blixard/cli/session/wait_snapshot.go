package session

import (
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// SnapshotWait returns a wait that ends when a snapshot has left a phase. The result is nil if the
// snapshot was deleted.
func (s *Session) SnapshotWait(snapshot *blixardv1.Snapshot, what string, phase blixardv1.SnapshotPhase) *Wait[*blixardv1.Snapshot] {
	return NewWait(what+" "+snapshot.GetName(), "blixard snapshot get "+snapshot.GetName(), func() (*blixardv1.Snapshot, error) {
		r, err := s.API.Snapshot.GetSnapshot(s.ctx, &blixardv1.GetSnapshotRequest{Name: snapshot.GetName()})
		if err != nil || r.GetUid() != snapshot.GetUid() {
			return nil, err
		}
		return r, nil
	}, func(now *blixardv1.Snapshot) (string, bool, error) {
		return "on " + snapshot.GetStatus().GetNode(), now == nil || now.GetStatus().GetPhase() != phase, nil
	})
}
