//go:build linux && amd64

package pid1

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/boot"
)

// Loopback is the configuration of the loopback interface.
var Loopback = boot.Net{Device: "lo", Addr: netip.MustParsePrefix("127.0.0.1/8")}

// Interface is an interface that has been configured.
type Interface struct {
	boot.Net
	Name  string // the kernel's
	index int
}

// Interfaces configures the interfaces of a guest. The zero value is ready for use.
type Interfaces struct {
	mu       sync.Mutex
	byDevice map[string]Interface
	// placeholders are the interfaces of a template, in the order of the host.
	placeholders []Interface
}

// FindPlaceholders notes the interfaces of a template.
func (s *Interfaces) FindPlaceholders() {
	all, _ := net.Interfaces() // ReplacePlaceholders reports missing ones
	for position := range len(all) {
		mac := boot.PlaceholderMAC(position)
		hasMAC := func(link net.Interface) bool { return link.HardwareAddr.String() == mac }
		if i := slices.IndexFunc(all, hasMAC); i >= 0 {
			s.placeholders = append(s.placeholders, Interface{Name: all[i].Name, index: all[i].Index})
		}
	}
}

// ReplacePlaceholders gives the interfaces of a template the MAC addresses of nets. The call must precede Configure.
func (s *Interfaces) ReplacePlaceholders(nets []boot.Net) error {
	if len(nets) != len(s.placeholders) {
		return fmt.Errorf("the template has %d interfaces, and the VM %d", len(s.placeholders), len(nets))
	}

	for i, wanted := range nets {
		if err := setDownWithMAC(s.placeholders[i].index, wanted.MAC); err != nil {
			return fmt.Errorf("set the MAC address of %s: %w", wanted.Device, err)
		}
		s.placeholders[i].Net = wanted
	}
	return nil
}

// setDownWithMAC sets an interface down, and gives it a MAC address.
func setDownWithMAC(index int, address string) error {
	mac, err := net.ParseMAC(address)
	if err != nil {
		return err
	}
	return setLink(index, linkDown, attribute(unix.IFLA_ADDRESS, []byte(mac)))
}

// MoveTo waits for an interface, moves it to a network namespace, and names it like its Device there.
func (s *Interfaces) MoveTo(namespace *os.File, wanted boot.Net) error {
	found, err := s.findInterface(wanted)
	if err != nil {
		return err
	}

	name := attribute(unix.IFLA_IFNAME, []byte(wanted.Device+"\x00"))
	if err := setLink(found.index, linkDown, attribute(unix.IFLA_NET_NS_FD, uint32(namespace.Fd())), name); err != nil {
		return fmt.Errorf("move the interface %s to its container: %w", wanted.Device, err)
	}
	return nil
}

// Configure waits for interfaces, gives them their addresses and routes, and returns those that it has changed.
// A later call replaces the configuration of a device, including its MAC address.
func (s *Interfaces) Configure(nets []boot.Net) (changed []Interface, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byDevice == nil {
		s.byDevice = map[string]Interface{}
	}

	for _, wanted := range nets {
		if current, known := s.byDevice[wanted.Device]; known && current.Net == wanted {
			continue
		}

		configured, err := s.configureDevice(wanted)
		if err != nil {
			return changed, fmt.Errorf("configure the interface %s: %w", wanted.Device, err)
		}
		s.byDevice[wanted.Device] = configured
		changed = append(changed, configured)
	}
	return changed, nil
}

// configureDevice configures a new interface, or replaces the configuration of a known one.
func (s *Interfaces) configureDevice(wanted boot.Net) (Interface, error) {
	if known, ok := s.byDevice[wanted.Device]; ok {
		known.Net = wanted
		if err := known.reset(); err != nil {
			return Interface{}, err
		}
		return known, known.configure()
	}

	found, err := s.findInterface(wanted)
	if err != nil {
		return Interface{}, err
	}
	return found, found.configure()
}

// findInterface waits for the interface with the wanted MAC address, or else with the device name.
func (s *Interfaces) findInterface(wanted boot.Net) (Interface, error) {
	for _, placeholder := range s.placeholders {
		if placeholder.Net == wanted {
			return placeholder, nil
		}
	}

	for wait := 5 * time.Millisecond; wait < 10*time.Second; wait *= 2 {
		links, _ := net.Interfaces() // the next round tries again
		for _, link := range links {
			matchesMAC := wanted.MAC != "" && link.HardwareAddr.String() == wanted.MAC
			matchesName := wanted.MAC == "" && link.Name == wanted.Device
			if matchesMAC || matchesName {
				return Interface{Net: wanted, Name: link.Name, index: link.Index}, nil
			}
		}
		time.Sleep(wait)
	}
	return Interface{}, fmt.Errorf("no interface has the address %s", wanted.MAC)
}

// reset removes all addresses and routes, and sets the MAC address.
func (i Interface) reset() error {
	// An interface that is down has only IPv4 addresses. Each request deletes one, until none is available.
	err := setDownWithMAC(i.index, i.MAC)
	for err == nil {
		err = rtnetlink(unix.RTM_DELADDR, 0, unix.IfAddrmsg{Family: unix.AF_INET, Index: uint32(i.index)})
	}
	if errors.Is(err, unix.EADDRNOTAVAIL) {
		return nil
	}
	return err
}

// configure sets the interface up, with its addresses and routes.
func (i Interface) configure() error {
	var linkOptions [][]byte
	usesIPv6 := false
	if i.Addr6.IsValid() {
		linkOptions = append(linkOptions, attribute(unix.IFLA_MTU, uint32(boot.RoutedMTU)))
		err := i.disableIPv6Discovery()
		usesIPv6 = !errors.Is(err, fs.ErrNotExist) // a kernel without IPv6 lacks the settings
	}

	addressErr := addAddress(i.index, i.Addr)
	linkErr := setLink(i.index, linkUp, linkOptions...)
	if err := cmp.Or(addressErr, linkErr); err != nil {
		return err
	}
	if i.Gateway.IsValid() {
		everything := netip.PrefixFrom(netip.IPv4Unspecified(), 0)
		if err := addRoute(i.index, everything, i.Gateway); err != nil {
			return err
		}
	}

	if !usesIPv6 {
		return nil
	}
	return i.configureIPv6()
}

// disableIPv6Discovery turns off router advertisements and the detection of duplicate addresses. The routes are
// static, and no other machine is on the link.
func (i Interface) disableIPv6Discovery() error {
	dir := "/proc/sys/net/ipv6/conf/" + i.Name
	routersErr := os.WriteFile(dir+"/accept_ra", []byte("0"), 0)
	duplicatesErr := os.WriteFile(dir+"/accept_dad", []byte("0"), 0)
	return cmp.Or(routersErr, duplicatesErr)
}

// configureIPv6 adds the address, and a route through the host. Without a gateway, that leads only to the own network.
func (i Interface) configureIPv6() error {
	reachable := i.Addr6.Masked()
	if i.Gateway.IsValid() {
		reachable = netip.PrefixFrom(netip.IPv6Unspecified(), 0)
	}

	addressErr := addAddress(i.index, netip.PrefixFrom(i.Addr6.Addr(), 128))
	routeErr := addRoute(i.index, reachable, boot.Router)
	return cmp.Or(addressErr, routeErr)
}
