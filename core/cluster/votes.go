package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// Voting returns the servers of a state, for the queries of package member.
func (s *State) Voting() member.Group {
	return member.Group{Meta: s.meta, Servers: slices.Collect(s.Servers)}
}

// editVoting returns the servers for an entry that changes one of them.
func (tx *tx) editVoting() member.Group {
	g := tx.Voting()
	g.Tokens = tx.Tokens()
	return g
}

// putServer stores a server with the event of its change.
func (tx *tx) putServer(n *logv1.Node, e member.VoteEvent) {
	tx.putRecord(nodeKey(n.Id), n)
	if e.Type != "" {
		tx.addEvent(e.Type, "", n.Name, e.Message)
	}
}

func (tx *tx) setVote(op *logv1.SetVoteOp) *logv1.Response {
	old := tx.NodeByName(op.GetName())
	if old == nil {
		return noNode(op.GetName())
	}

	n := copyNode(old)
	e, err := tx.editVoting().SetVote(n, op.Vote, tx.index)
	switch {
	case err != nil:
		return &logv1.Response{Error: err}
	case e.Type == "":
		return nodeResponse(old)
	}
	tx.putServer(n, e)
	return nodeResponse(n)
}

func (tx *tx) setAbsence(op *logv1.AbsenceOp) {
	old := tx.Node(op.GetNodeId())
	if !IsServer(old) || op.Absent == (old.Absence != nil) {
		return
	}

	n := copyNode(old)
	if op.Absent {
		n.Absence = &logv1.Absence{LoggedTime: tx.meta.LoggedTime, Time: tx.timeBefore(member.VoterSilence(tx.meta.Settings))}
		tx.putServer(n, member.VoteEvent{Type: vocab.EventServerAbsent, Message: text.ServerAbsent.With()})
	} else {
		n.Absence = nil
		tx.putServer(n, member.VoteEvent{Type: vocab.EventServerReturned, Message: text.ServerReturned.With()})
	}
}
