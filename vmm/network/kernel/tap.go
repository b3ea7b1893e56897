package kernel

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/netplan"
	"github.com/blixard/blixard/vmm/network/gateway"
	"github.com/blixard/blixard/vmm/network/router"
)

// tap is the tap of a guest that may send. The runner creates and deletes it.
type tap struct {
	guest netplan.Guest
	mac   net.HardwareAddr
	index int
	stop  context.CancelFunc // ends the answers to DHCP
}

func (t *tap) addresses() []netip.Addr { return []netip.Addr{t.guest.Address, t.guest.Address6} }

// updateTaps sets up the taps of new guests, or all taps for a repair. The result reports whether b.taps has changed.
func (b *Backend) updateTaps(s router.State, repair bool) (changed bool, err error) {
	guests := map[string]netplan.Guest{}
	for g := range s.Table.Plan.Guests.All() {
		if a := s.Attachments[g.MAC]; a.UID == g.UID {
			guests[a.Tap] = g
		}
	}
	remove := func(name string) {
		b.taps[name].stop()
		delete(b.taps, name)
		changed = true
	}
	for name, t := range b.taps {
		if guests[name] != t.guest {
			remove(name)
		}
	}
	var errs []error
	for name, g := range guests {
		t := b.taps[name]
		if t != nil && !repair {
			continue
		}
		link, err := netlink.LinkByName(name)
		if t != nil && (err != nil || link.Attrs().Index != t.index) {
			remove(name)
		}
		if err == nil && b.taps[name] == nil {
			b.taps[name], changed = b.serveTap(s.Table, g, link.Attrs().Index), true
		}
		if err == nil {
			err = configureTap(link, b.taps[name])
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("set up the tap %s of the VM %s: %w", name, g.Name, err))
		}
	}
	return changed, errors.Join(errs...)
}

// serveTap answers the guest's questions for its configuration.
func (b *Backend) serveTap(table *netplan.Table, g netplan.Guest, index int) *tap {
	n, _ := table.Network(g.Network)
	guest := gateway.GuestOf(g, n)
	ctx, stop := context.WithCancel(b.ctx)
	go func() {
		if err := guest.ServeTap(ctx, index); err != nil && ctx.Err() == nil {
			b.env.Log.Error("failed to answer DHCP", "vm", g.Name, "error", err)
		}
	}()
	return &tap{guest: g, mac: guest.MAC, index: index, stop: stop}
}

// configureTap makes a tap the guest's gateway. A tap that is configured does not change.
func configureTap(link netlink.Link, t *tap) error {
	name := link.Attrs().Name
	if !bytes.Equal(link.Attrs().HardwareAddr, gateway.MAC) {
		if err := netlink.LinkSetHardwareAddr(link, gateway.MAC); err != nil {
			return err
		}
	}
	err := errors.Join(
		sysctl("ipv4/conf/"+name+"/proxy_arp").set("1"),
		sysctl("ipv4/neigh/"+name+"/proxy_delay").set("0"), // the default delays each answer by up to 0.8 s
		configureLink(link, boot.RoutedMTU, netip.PrefixFrom(boot.Router, 64)),
	)
	if err == nil && forwarding6(name).is("0") { // a guest drops a router whose neighbour advertisements lack the router flag
		err = keepingRouters(func() error { return forwarding6(name).set("1") })
	}
	for _, a := range t.addresses() { // the host never asks for a guest's MAC address, so no guest can give another one
		if err == nil && (a.Is4() || hasIPv6()) {
			err = netlink.NeighSet(&netlink.Neigh{LinkIndex: t.index, State: netlink.NUD_PERMANENT, IP: a.AsSlice(), HardwareAddr: t.mac})
		}
	}
	return err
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
		if err := netlink.AddrAdd(link, &netlink.Addr{IPNet: ipNet(a), Flags: unix.IFA_F_NODAD}); !errors.Is(err, unix.EEXIST) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}
