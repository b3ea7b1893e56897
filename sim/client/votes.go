package client

import (
	"time"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Promote gives the machine's node a vote, and calls then once that is refused or the machine is a server.
// The request is repeated while the node does not respond.
func (o *Operator) Promote(then func()) {
	o.m.TrustAsServer()
	retry := func() { o.Promote(then) }

	o.RunOp(&Operation{Verb: Promote, Name: o.m.NodeName}, func(op *Operation) {
		isUnresponsive := op.Error.GetReason() == text.PromoteSilent.Name
		isUnderWay := op.Error == nil && !o.m.Server
		switch {
		case isUnresponsive && o.awaitsRebootConfirmation():
			o.ConfirmOff(o.m.ID, retry)
		case op.Unknown, isUnresponsive, isUnderWay:
			o.RunAfter(2*time.Second, retry)
		default:
			then()
		}
	})
}

// Demote tries once to take the vote of the machine's node, and calls then.
func (o *Operator) Demote(then func()) {
	o.RunOp(&Operation{Verb: Demote, Name: o.m.NodeName}, func(*Operation) { then() })
}

// JoinInPlaceOf joins with an invitation that has no role, once a server is absent or after half a minute.
func (o *Operator) JoinInPlaceOf(server uint64) {
	o.joinWhenAbsent(server, o.w.Now+int64(30*time.Second))
}

func (o *Operator) joinWhenAbsent(server uint64, deadline int64) {
	isAbsent := o.w.Newest.Nodes[server].GetAbsence() != nil
	if !isAbsent && o.w.Now < deadline {
		o.RunAfter(time.Second, func() { o.joinWhenAbsent(server, deadline) })
		return
	}

	o.m.Server = true // the cluster decides
	o.inviteAs(logv1.NodeRole_NODE_ROLE_UNSPECIFIED, nil, func(invitation string) { o.joinWith(o.freshName(), invitation) })
}
