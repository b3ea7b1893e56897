package resource

import (
	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Address converts a floating address. host is the node that the address is assigned to, or nil.
func Address(f *logv1.FloatingAddress, host *logv1.Node) *blixardv1.Address {
	st := &blixardv1.AddressStatus{Phase: blixardv1.AddressPhase_ADDRESS_PHASE_PENDING, Node: host.GetName(), MoveTime: f.MoveTime}
	switch {
	case network.IsHeld(f, host):
		st.Phase = blixardv1.AddressPhase_ADDRESS_PHASE_HELD
	case f.UsedBy != "":
		st.Message = text.Sentence(text.FloatingInUse.With(f.Address, f.UsedBy))
		st.Phase = blixardv1.AddressPhase_ADDRESS_PHASE_IN_USE
	default:
		st.Message = text.Sentence(network.WhyNotHeld(f, host))
	}
	return &blixardv1.Address{Address: f.Address, Uid: f.Uid, Revision: f.Revision, CreateTime: f.CreateTime, Status: st}
}
