package cluster

import (
	"fmt"

	"github.com/blixard/blixard/core/floating"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// FloatingAddress returns the record of an address in canonical form, or nil.
func FloatingAddress(s *State, address string) *logv1.FloatingAddress {
	return getRecord[*logv1.FloatingAddress](s, floatingPrefix+address)
}

// FloatingAddresses returns all floating addresses, sorted as strings.
func FloatingAddresses(s *State) (list []*logv1.FloatingAddress) {
	ascendRecords(s, floatingPrefix, "", func(f *logv1.FloatingAddress) bool {
		list = append(list, f)
		return true
	})
	return list
}

func floatingSite(s *State) floating.Site {
	return floating.Site{Addresses: FloatingAddresses(s), Owners: &s.addresses, Index: &s.holders, Node: s.Node, IsHeldBack: s.Earlier}
}

func floatingResponse(f *logv1.FloatingAddress) *logv1.Response {
	return &logv1.Response{Result: &logv1.Response_FloatingAddress{FloatingAddress: f}}
}

func addFloatingAddress(tx *tx, address string) *logv1.Response {
	if err := floatingSite(tx.State).CheckAdd(address); err != nil {
		return &logv1.Response{Error: err}
	}
	uid := fmt.Sprintf("%d-%d", tx.meta.Generation, tx.index)
	tx.putRecord(floatingPrefix+address, &logv1.FloatingAddress{Address: address, Uid: uid, CreateTime: tx.wallTime()})
	tx.addEvent("AddressAdded", "", "", text.FloatingAdded.With(address))
	placeFloatingAddresses(tx)
	return floatingResponse(FloatingAddress(tx.State, address))
}

func deleteFloatingAddress(tx *tx, address string) *logv1.Response {
	if err := floatingSite(tx.State).CheckDelete(address, tx.cmd.IfUid); err != nil {
		return &logv1.Response{Error: err}
	}
	f := FloatingAddress(tx.State, address)
	tx.deleteRecord(floatingPrefix + address)
	tx.addTombstone(&logv1.Removed{Kind: logv1.Kind_KIND_FLOATING_ADDRESS, Uid: f.Uid, Name: address})
	tx.addEvent("AddressDeleted", "", "", text.FloatingDeleted.With(address))
	return floatingResponse(f)
}

func placeFloatingAddresses(tx *tx) {
	for _, c := range floatingSite(tx.State).Place(tx.wallTime()) {
		tx.putRecord(floatingPrefix+c.Address.Address, c.Address)
		tx.addEvent(c.Type, "", c.Node, c.Message)
	}
}
