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
	group := tx.Voting()
	group.Tokens = tx.Tokens()
	return group
}

// putServer stores a server with the event of its change.
func (tx *tx) putServer(server *logv1.Node, event member.VoteEvent) {
	tx.putRecord(nodeKey(server.Id), server)
	if event.Type != "" {
		tx.addEvent(event.Type, "", server.Name, event.Message)
	}
}

func (tx *tx) setVote(op *logv1.SetVoterOp) *logv1.Response {
	old := tx.NodeByName(op.GetName())
	if old == nil {
		return noNode(op.GetName())
	}

	server := copyNode(old)
	event, err := tx.editVoting().SetVote(server, op.Vote, tx.index)
	if err != nil {
		return &logv1.Response{Error: err}
	}
	isUnchanged := event.Type == ""
	if isUnchanged {
		return nodeResponse(old)
	}

	tx.putServer(server, event)
	return nodeResponse(server)
}

// setAbsence records that a server has stopped responding to the leader, or that it has returned.
func (tx *tx) setAbsence(op *logv1.AbsenceOp) {
	old := tx.Node(op.GetNodeId())
	if !IsServer(old) {
		return
	}
	wasAbsent := old.Absence != nil
	if op.Absent == wasAbsent {
		return
	}

	server := copyNode(old)
	if !op.Absent {
		server.Absence = nil
		tx.putServer(server, member.VoteEvent{Type: vocab.EventServerReturned, Message: text.ServerReturned.With()})
		return
	}

	silentSince := tx.timeBefore(member.VoterSilence(tx.meta.Settings))
	server.Absence = &logv1.Absence{LoggedTime: tx.meta.LoggedTime, Time: silentSince}
	tx.putServer(server, member.VoteEvent{Type: vocab.EventServerAbsent, Message: text.ServerAbsent.With()})
}
