package kernel

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"iter"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/network/gateway"
	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/network/router"
)

// tap is an attachment of a VM. The executor creates and deletes the interface.
type tap struct {
	// guest is the zero value unless the state has the VM on this host. The target of a live move has the tap earlier.
	guest netplan.Guest
	index int
	ready bool               // the interface is set up for guest
	stop  context.CancelFunc // ends the answers to ARP and DHCP, if they have begun
}

func (t *tap) stopServing() {
	if t.stop != nil {
		t.stop()
	}
	t.stop = nil
	t.ready = false
}

func addressesOf(g netplan.Guest) []netip.Addr { return []netip.Addr{g.Address, g.Address6} }

func macOf(g netplan.Guest) net.HardwareAddr {
	mac, _ := net.ParseMAC(g.MAC) // the executor has checked that of the attachment
	return mac
}

// groupOf returns the device group that all taps of a VM have, so that the rules count their connections together.
// It is never the default group 0, and has 31 bits because ip(8) accepts no more.
func groupOf(g netplan.Guest) uint32 { return max(crc32.ChecksumIEEE([]byte(g.UID))>>1, 1) }

// guests returns the guests that may send, with the names of their taps.
func (b *Backend) guests() iter.Seq2[string, netplan.Guest] {
	return func(yield func(string, netplan.Guest) bool) {
		for name, t := range b.taps {
			if t.guest.UID == "" {
				continue
			}
			if !yield(name, t.guest) {
				return
			}
		}
	}
}

// matchTaps pairs the attachments with the guests of the plan, and reports whether a pair has changed.
func (b *Backend) matchTaps(s router.State) (changed bool) {
	wanted := map[string]netplan.Guest{} // by tap; the zero value while the plan lacks the guest
	for _, attachment := range s.Attachments {
		wanted[attachment.Tap] = netplan.Guest{}
	}
	for guest := range s.Table.Plan.Guests.All() {
		if attachment := s.Attachments[guest.MAC]; attachment.UID == guest.UID {
			wanted[attachment.Tap] = guest
		}
	}

	for name, t := range b.taps {
		if g, attached := wanted[name]; !attached || g != t.guest {
			t.stopServing()
			delete(b.taps, name)
			changed = true
		}
	}
	for name, g := range wanted {
		if b.taps[name] == nil {
			b.taps[name] = &tap{guest: g}
			changed = true
		}
	}
	return changed
}

// setUpTaps sets up the taps that are not ready, or all for a repair. The rules must be in place.
func (b *Backend) setUpTaps(table *netplan.Table, repair bool) error {
	var errs []error
	for name, t := range b.taps {
		if t.ready && !repair {
			continue
		}
		err := b.setUpTap(table, name, t)
		t.ready = err == nil
		if err != nil {
			errs = append(errs, fmt.Errorf("set up the tap %s: %w", name, err))
		}
	}
	return errors.Join(errs...)
}

func (b *Backend) setUpTap(table *netplan.Table, name string, t *tap) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return err
	}
	if link.Attrs().Index != t.index { // the interface is new
		t.stopServing()
		t.index = link.Attrs().Index
	}

	if err := b.configureGateway(link); err != nil {
		return err
	}
	if t.guest.UID == "" { // the state does not have the VM on this host
		return nil
	}

	if group := groupOf(t.guest); link.Attrs().Group != group {
		if err := netlink.LinkSetGroup(link, int(group)); err != nil {
			return err
		}
	}
	if err := t.pinNeighbors(); err != nil {
		return err
	}

	if t.stop == nil {
		network, _ := table.Network(t.guest.Network)
		t.stop = b.serveQuestions(gateway.GuestOf(t.guest, network), t.index)
	}
	return nil
}

// pinNeighbors stores the guest's MAC address permanently. The host never asks for it, so no guest can give another one.
func (t *tap) pinNeighbors() error {
	for _, address := range addressesOf(t.guest) {
		if address.Is6() && !hasIPv6() {
			continue
		}

		err := netlink.NeighSet(&netlink.Neigh{
			LinkIndex:    t.index,
			State:        netlink.NUD_PERMANENT,
			IP:           address.AsSlice(),
			HardwareAddr: macOf(t.guest),
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// serveQuestions answers ARP and DHCP on the tap with an index, in the background.
func (b *Backend) serveQuestions(guest gateway.Guest, index int) (stop context.CancelFunc) {
	ctx, stop := context.WithCancel(b.ctx)
	go func() {
		if err := guest.ServeTap(ctx, index); err != nil && ctx.Err() == nil {
			b.env.Log.Error("failed to answer ARP and DHCP", "vm", guest.Name, "error", err)
		}
	}()
	return stop
}

// configureGateway makes a tap the gateway of a guest. A tap that is configured does not change.
func (b *Backend) configureGateway(link netlink.Link) error {
	name := link.Attrs().Name
	if !bytes.Equal(link.Attrs().HardwareAddr, gateway.MAC) {
		if err := netlink.LinkSetHardwareAddr(link, gateway.MAC); err != nil {
			return err
		}
	}

	// The kernel would store a neighbour for each address that a guest invents, in a table that the whole machine shares.
	if link.Attrs().RawFlags&unix.IFF_NOARP == 0 {
		if err := netlink.LinkSetARPOff(link); err != nil {
			return err
		}
	}

	return errors.Join(
		// The check of the reverse path must be loose: see guestContents. The kernel makes it strict on an interface without an address.
		sysctl("ipv4/conf/"+name+"/rp_filter").set("2"),
		configureLink(link, boot.RoutedMTU, only(b.self.Address)),
	)
}

// configureLink sets what taps and the tunnel have in common, and brings the link up.
func configureLink(link netlink.Link, mtu int, addresses ...netip.Prefix) error {
	name := link.Attrs().Name
	errs := []error{
		forwarding4(name).set("1"),
		sysctl("ipv4/conf/" + name + "/route_localnet").set("1"), // for published ports at 127.0.0.1
		sysctl("ipv4/conf/" + name + "/send_redirects").set("0"),
		sysctl("ipv6/conf/" + name + "/accept_ra").set("0"),
		sysctl("ipv6/conf/" + name + "/addr_gen_mode").set("1"), // none
		sysctl("ipv6/conf/" + name + "/disable_ipv6").set("0"),
	}

	if link.Attrs().MTU != mtu {
		errs = append(errs, netlink.LinkSetMTU(link, mtu))
	}
	if link.Attrs().Flags&net.FlagUp == 0 {
		errs = append(errs, netlink.LinkSetUp(link))
	}

	for _, a := range addresses {
		if a.Addr().Is6() && !hasIPv6() {
			continue
		}
		err := netlink.AddrAdd(link, &netlink.Addr{IPNet: ipNet(a), Flags: unix.IFA_F_NODAD})
		if !errors.Is(err, unix.EEXIST) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}
