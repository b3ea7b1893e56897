package cluster

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// FloatingAddress returns the record of an address in canonical form, or nil.
func (s *State) FloatingAddress(address string) *logv1.FloatingAddress {
	return getRecord[*logv1.FloatingAddress](s, floatingPrefix+address)
}

// FloatingAddresses returns all floating addresses, sorted as strings.
func (s *State) FloatingAddresses() (list []*logv1.FloatingAddress) {
	ascendRecords(s, floatingPrefix, "", func(f *logv1.FloatingAddress) bool {
		list = append(list, f)
		return true
	})
	return list
}

func (s *State) floatingView() network.FloatingView {
	return network.FloatingView{
		Addresses:          s.FloatingAddresses(),
		Owners:             &s.addresses,
		Index:              &s.holders,
		Node:               s.Node,
		Replicas:           func(service string) []*logv1.VM { return s.replicasOf(service, "") },
		IsBlockedByRestore: s.mayRunOldVMs,
	}
}

// WhyApart returns why the holder of an address has no healthy replica of the service that it follows, or "".
func (s *State) WhyApart(f *logv1.FloatingAddress) string { return s.floatingView().WhyApart(f) }

// PortsClosedByMove returns the ports of an address that the firewall of a host blocks, and that of its holder does not.
func (s *State) PortsClosedByMove(f *logv1.FloatingAddress, next *logv1.Node) []string {
	return s.floatingView().PortsClosedByMove(f, next)
}

func floatingResponse(f *logv1.FloatingAddress) *logv1.Response {
	return &logv1.Response{Result: &logv1.Response_FloatingAddress{FloatingAddress: f}}
}

func (tx *tx) addFloatingAddress(address, service string) *logv1.Response {
	if refusal := tx.refuseInTrial(text.TrialRefusesAddress); refusal != nil {
		return refusal
	}
	if err := vmspec.ValidateService("service", service); err != nil {
		return &logv1.Response{Error: err}
	}
	if err := tx.floatingView().CheckAdd(address); err != nil {
		return &logv1.Response{Error: err}
	}

	uid := fmt.Sprintf("%d-%d", tx.meta.Generation, tx.index)
	tx.putRecord(floatingPrefix+address, &logv1.FloatingAddress{Address: address, Uid: uid, Service: service, CreateTime: tx.wallTime()})
	tx.addEvent(vocab.EventAddressAdded, "", "", text.FloatingAdded.With(address))

	tx.placeFloatingAddresses()
	return floatingResponse(tx.FloatingAddress(address))
}

func (tx *tx) updateFloatingAddress(address, service string) *logv1.Response {
	if err := vmspec.ValidateService("service", service); err != nil {
		return &logv1.Response{Error: err}
	}
	if err := tx.floatingView().CheckExists(address, tx.cmd.IfUid); err != nil {
		return &logv1.Response{Error: err}
	}

	next := proto.CloneOf(tx.FloatingAddress(address))
	next.Service = service
	tx.putRecord(floatingPrefix+address, next)

	message := text.FloatingFollows.With(address, service)
	if service == "" {
		message = text.FloatingFollowsNone.With(address)
	}
	tx.addEvent(vocab.EventAddressUpdated, "", "", message)

	tx.placeFloatingAddresses()
	return floatingResponse(tx.FloatingAddress(address))
}

func (tx *tx) deleteFloatingAddress(address string) *logv1.Response {
	if err := tx.floatingView().CheckDelete(address, tx.cmd.IfUid); err != nil {
		return &logv1.Response{Error: err}
	}

	floating := tx.FloatingAddress(address)
	tx.deleteRecord(floatingPrefix + address)
	tx.addTombstone(&logv1.Removed{Kind: logv1.Kind_KIND_FLOATING_ADDRESS, Uid: floating.Uid, Name: address})
	tx.addEvent(vocab.EventAddressDeleted, "", "", text.FloatingDeleted.With(address))
	return floatingResponse(floating)
}

// placeFloatingAddresses stores the changes of holders that package network decides on.
func (tx *tx) placeFloatingAddresses() {
	for _, change := range tx.floatingView().Place(tx.wallTime()) {
		tx.putRecord(floatingPrefix+change.Address.Address, change.Address)
		tx.addEvent(change.Type, "", change.Node, change.Message)
	}
}
