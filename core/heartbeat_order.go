package core

import (
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A heartbeat can arrive after a later one. It then still shows that its boot has run, but its content would undo that of
// the later one: the address of the host, its lapse, its shutdown, or the silence of a machine that it has probed.
//
// A daemon counts its nonces up from a random number, which orders its own heartbeats. The daemons of one boot are ordered by
// their last complete list of assignments, because a daemon gets one with its first Grant, after its predecessor has ended.
// Suppose that n2 restarts its daemon at another address, while a heartbeat of the old daemon waits for a retransmission.
// That heartbeat names an older list than the new daemon does, so it doesn't move n2 back.
//
// The heartbeats of a daemon without a list have no order against those of other daemons, and all of them count. Neither
// have those of two boots, which may be a machine and its clone.

// maxOvertaken is the largest distance between two nonces that count as those of one daemon.
const maxOvertaken = 1 << 16

// heartbeatOrder has the position of the newest heartbeat of each boot of a host. The zero value is ready.
type heartbeatOrder struct {
	newest map[string]heartbeatPosition
}

// heartbeatPosition has the fields of a heartbeat that order it.
type heartbeatPosition struct {
	nonce, listTerm, listTime uint64
}

// isOvertaken reports whether a later heartbeat of the same boot has arrived already.
func (o *heartbeatOrder) isOvertaken(heartbeat *logv1.Heartbeat) bool {
	newest, isKnown := o.newest[heartbeat.BootId]
	if !isKnown {
		return false
	}

	// The differences wrap around.
	switch {
	case heartbeat.Nonce-newest.nonce < maxOvertaken:
		return false
	case newest.nonce-heartbeat.Nonce < maxOvertaken:
		return true
	}

	// The heartbeat is from another daemon.
	switch {
	case heartbeat.ListTerm == 0:
		return false
	case heartbeat.ListTerm == newest.listTerm:
		return heartbeat.ListTime < newest.listTime
	}
	return heartbeat.ListTerm < newest.listTerm
}

// isNewest reports whether a heartbeat repeats the newest one of its boot.
func (o *heartbeatOrder) isNewest(heartbeat *logv1.Heartbeat) bool {
	newest, isKnown := o.newest[heartbeat.BootId]
	return isKnown && newest.nonce == heartbeat.Nonce
}

// setNewest records a heartbeat that is not overtaken. Hosts are not trusted, so the number of boots is limited.
func (o *heartbeatOrder) setNewest(heartbeat *logv1.Heartbeat) {
	if o.newest == nil || len(o.newest) > record.CurrentLimits().OtherBoots {
		o.newest = map[string]heartbeatPosition{}
	}
	o.newest[heartbeat.BootId] = heartbeatPosition{heartbeat.Nonce, heartbeat.ListTerm, heartbeat.ListTime}
}

// hasOvertakenHeartbeat reports whether an envelope has a heartbeat that a later one has overtaken.
func (l *leader) hasOvertakenHeartbeat(envelope *logv1.Envelope) bool {
	heartbeat := envelope.GetHeartbeat()
	if heartbeat == nil {
		return false
	}
	view := l.hosts[envelope.From]
	return view != nil && view.order.isOvertaken(heartbeat)
}
