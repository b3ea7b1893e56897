package resource

import (
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Address converts a floating address.
func Address(view *cluster.State, floating *logv1.FloatingAddress) *blixardv1.Address {
	host := view.Node(floating.NodeId)
	status := &blixardv1.AddressStatus{
		Phase:    blixardv1.AddressPhase_ADDRESS_PHASE_PENDING,
		Node:     host.GetName(),
		MoveTime: floating.MoveTime,
	}
	switch {
	case network.IsHeld(floating, host):
		status.Phase = blixardv1.AddressPhase_ADDRESS_PHASE_HELD
		status.Message = view.WhyApart(floating)
		if host.Drain != nil && floating.Service == "" {
			status.Message = host.Name + " is drained, but no other host can hold the address and admit its ports"
		}
	case floating.UsedBy != "":
		status.Message = text.Sentence(text.FloatingInUse.With(floating.Address, floating.UsedBy))
		status.Phase = blixardv1.AddressPhase_ADDRESS_PHASE_IN_USE
	default:
		status.Message = text.Sentence(network.WhyNotHeld(floating, host))
	}

	return &blixardv1.Address{
		Address:    floating.Address,
		Uid:        floating.Uid,
		Revision:   floating.Revision,
		CreateTime: floating.CreateTime,
		Service:    floating.Service,
		Status:     status,
	}
}
