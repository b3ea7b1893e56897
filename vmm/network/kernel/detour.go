package kernel

import (
	"errors"
	"net/netip"

	"github.com/vishvananda/netlink/nl"

	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/network/router"
)

// A guest sees the address of an outside client that has connected to the guest's own host. The tunnel carries no such
// address, so after a live move the connection takes a detour, with one entry of conntrack at each end:
//
//	client ──► the first host ════ tunnel ════► the guest's new host ──► guest
//	           client → Flow.Detour             Flow.Detour → client
//
// A further move takes the second entry along, and a move back to the first host ends the detour.

// firstDetourPort is below the ports that clients usually have, and that the kernel keeps when it translates their address.
const firstDetourPort = 1024

// outsideFlows returns the connections in which a guest sees an outside client, each with its present or a free detour.
func (b *Backend) outsideFlows(t *netplan.Table, all []router.Flow) (list []router.Flow) {
	detours := detourPorts{used: map[guestSide]bool{}, last: map[netip.AddrPort]uint16{}}
	for _, f := range all {
		detours.used[guestSide{f.Source, f.Replica}] = true
	}

	for _, f := range all {
		_, toGuest := t.NICAt(f.Replica.Addr())
		isAnswered := f.State > nl.TCP_CONNTRACK_SYN_SENT // a client repeats its first packet
		if !toGuest || !isAnswered || !isOpen(f) {
			continue
		}
		if t.IsRouted(f.Source.Addr()) {
			continue
		}

		if t.IsRouted(f.Client.Addr()) { // the end of a detour
			f.Detour = f.Client
			f.Client = f.Source
		} else {
			f.Detour = detours.next(b.self, f.Replica)
		}
		if f.Detour.IsValid() {
			list = append(list, f)
		}
	}
	return list
}

// guestSide identifies an entry of conntrack by its ends after the translation.
type guestSide struct{ source, guest netip.AddrPort }

// detourPorts gives out the free ports of the host's tunnel addresses.
type detourPorts struct {
	used map[guestSide]bool
	last map[netip.AddrPort]uint16 // by the address and port of a guest
}

// next returns a source that no connection to a port of a guest has, or the zero value.
func (d detourPorts) next(self netplan.Peer, guest netip.AddrPort) netip.AddrPort {
	address := self.Address6
	if guest.Addr().Is4() {
		address = self.Address
	}

	for port := max(d.last[guest], firstDetourPort); port != 0; port++ {
		d.last[guest] = port
		side := guestSide{netip.AddrPortFrom(address, port), guest}
		if !d.used[side] {
			d.used[side] = true
			return side.source
		}
	}
	return netip.AddrPort{}
}

// isOwnDetour reports whether the outside client of a flow has connected to this host.
func (b *Backend) isOwnDetour(f router.Flow) bool {
	return f.Detour.IsValid() && (f.Detour.Addr() == b.self.Address || f.Detour.Addr() == b.self.Address6)
}

// startOfDetour returns the entry for the host to which the client has connected.
func startOfDetour(f router.Flow) router.Flow {
	f.Source = f.Detour
	return f
}

// endOfDetour returns the entry for the host of the guest.
func endOfDetour(f router.Flow) router.Flow {
	f.Client = f.Detour
	f.Service = f.Replica
	return f
}

// removeDetours leads clients of this host directly to a guest that has returned. The flows come from another host,
// so they only select among the entries that this host has.
func removeDetours(returned []router.Flow) error {
	if len(returned) == 0 {
		return nil
	}
	seenAs := map[guestSide]netip.AddrPort{}
	for _, f := range returned {
		seenAs[guestSide{f.Detour, f.Replica}] = f.Source
	}

	all, err := listTCPFlows()
	errs := []error{err}
	for _, entry := range all {
		direct := entry
		direct.Source = seenAs[guestSide{entry.Source, entry.Replica}]
		if direct.Source.Addr() == entry.Client.Addr() {
			errs = append(errs, replaceFlow(entry, direct))
		}
	}
	return errors.Join(errs...)
}
