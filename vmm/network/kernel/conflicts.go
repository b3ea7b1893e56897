package kernel

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/network/listeners"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// maxConflicts is the limit of HostNetwork.port_conflicts.
const maxConflicts = 64

// conflict is a published port that a program of the host uses.
type conflict struct {
	forward  netplan.Forward
	listener listeners.Listener
}

// findConflicts returns the conflicts at the addresses that this host has.
func findConflicts(plan *netplan.Plan, self netip.Addr) (found []conflict, err error) {
	if plan.Forwards.Len() == 0 {
		return nil, nil
	}

	all, err := listeners.List()
	if err != nil {
		return nil, err
	}
	isNameServer := func(l listeners.Listener) bool { return l.Address.Addr() == self }
	all = slices.DeleteFunc(all, isNameServer)
	byPort := func(l listeners.Listener, port uint16) int { return cmp.Compare(l.Address.Port(), port) }
	slices.SortFunc(all, func(a, b listeners.Listener) int { return byPort(a, b.Address.Port()) })

	for forward := range plan.Forwards.All() {
		first, _ := slices.BinarySearchFunc(all, forward.First, byPort)
		for _, listener := range all[first:] {
			if listener.Address.Port() > forward.Last {
				break
			}
			if listener.Protocol != forward.Protocol || !listener.Overlaps(forward.Listen) {
				continue
			}
			// A floating address belongs to the cluster, so no program keeps a port there.
			if !plan.Floating.Has(forward.Listen) && isOwnAddress(forward.Listen) {
				found = append(found, conflict{forward: forward, listener: listener})
			}
		}
	}

	slices.SortFunc(found, compareConflicts)
	return found, nil
}

func compareConflicts(a, b conflict) int {
	return cmp.Or(
		cmp.Compare(a.listener.Address.Port(), b.listener.Address.Port()),
		cmp.Compare(a.forward.Protocol, b.forward.Protocol),
		cmp.Compare(a.forward.UID, b.forward.UID),
		cmp.Compare(a.listener.Inode, b.listener.Inode),
	)
}

func isOwnAddress(a netip.Addr) bool {
	if a.IsUnspecified() || a.IsLoopback() {
		return true
	}
	found, err := netlink.RouteGet(a.AsSlice())
	return err == nil && len(found) > 0 && found[0].Type == unix.RTN_LOCAL
}

func conflictContents(conflicts []conflict) contents {
	c := newContents(busy, busyAt)
	for _, x := range conflicts {
		s, key := portKey(busy, busyAt, x.forward.Listen, x.forward.Protocol, x.listener.Address.Port())
		c[s][key] = ""
	}
	return c
}

// reportConflicts returns one conflict for each port of a VM.
func (b *Backend) reportConflicts() (list []*logv1.PortConflict) {
	for _, c := range b.conflicts {
		if len(list) == maxConflicts {
			break
		}

		report := &logv1.PortConflict{
			VmUid:       c.forward.UID,
			Port:        uint32(c.listener.Address.Port()),
			Protocol:    blixardv1.Protocol_PROTOCOL_TCP,
			Program:     listeners.Unknown,
			SocketInode: c.listener.Inode,
		}
		if c.forward.Protocol == netplan.UDP {
			report.Protocol = blixardv1.Protocol_PROTOCOL_UDP
		}
		if len(list) > 0 && isSamePort(list[len(list)-1], report) { // the conflicts are sorted
			continue
		}
		list = append(list, report)
	}
	return list
}

func isSamePort(a, b *logv1.PortConflict) bool {
	return a.VmUid == b.VmUid && a.Port == b.Port && a.Protocol == b.Protocol
}
