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
	for n := range all {
		isPlaceholder := func(i net.Interface) bool { return i.HardwareAddr.String() == boot.PlaceholderMAC(n) }
		if i := slices.IndexFunc(all, isPlaceholder); i >= 0 {
			s.placeholders = append(s.placeholders, Interface{Name: all[i].Name, index: all[i].Index})
		}
	}
}

// ReplacePlaceholders gives the interfaces of a template the MAC addresses of nets. The call must precede Configure.
func (s *Interfaces) ReplacePlaceholders(nets []boot.Net) error {
	if len(nets) != len(s.placeholders) {
		return fmt.Errorf("the template has %d interfaces, and the VM %d", len(s.placeholders), len(nets))
	}
	for i, n := range nets {
		mac, err := net.ParseMAC(n.MAC)
		if err := cmp.Or(err, setLink(s.placeholders[i].index, 0, attribute(unix.IFLA_ADDRESS, []byte(mac)))); err != nil {
			return fmt.Errorf("set the MAC address of %s: %w", n.Device, err)
		}
		s.placeholders[i].Net = n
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

	for _, n := range nets {
		i, known := s.byDevice[n.Device]
		switch {
		case known && i.Net == n:
			continue
		case known:
			i.Net = n
			err = i.reset()
		default:
			i, err = s.findInterface(n)
		}
		if err == nil {
			err = i.configure()
		}
		if err != nil {
			return changed, fmt.Errorf("configure the interface %s: %w", n.Device, err)
		}
		s.byDevice[n.Device] = i
		changed = append(changed, i)
	}
	return changed, nil
}

// findInterface waits for the interface with n's MAC address, or else its device name.
func (s *Interfaces) findInterface(n boot.Net) (Interface, error) {
	for _, i := range s.placeholders {
		if i.Net == n {
			return i, nil
		}
	}

	for wait := 5 * time.Millisecond; wait < 10*time.Second; wait *= 2 {
		all, _ := net.Interfaces()
		for _, i := range all {
			matchesMAC := n.MAC != "" && i.HardwareAddr.String() == n.MAC
			matchesName := n.MAC == "" && i.Name == n.Device
			if matchesMAC || matchesName {
				return Interface{n, i.Name, i.Index}, nil
			}
		}
		time.Sleep(wait)
	}
	return Interface{}, fmt.Errorf("no interface has the address %s", n.MAC)
}

// reset removes all addresses and routes, and sets the MAC address.
func (i Interface) reset() error {
	mac, err := net.ParseMAC(i.MAC)
	if err != nil {
		return err
	}
	err = setLink(i.index, 0, attribute(unix.IFLA_ADDRESS, mac)) // an interface that is down has only IPv4 addresses
	for err == nil {
		err = rtnetlink(unix.RTM_DELADDR, 0, unix.IfAddrmsg{Family: unix.AF_INET, Index: uint32(i.index)})
	}
	if errors.Is(err, unix.EADDRNOTAVAIL) {
		return nil
	}
	return err
}

func (i Interface) configure() error {
	var options [][]byte
	ipv6 := i.Addr6.IsValid()
	if ipv6 {
		options = append(options, attribute(unix.IFLA_MTU, uint32(boot.RoutedMTU)))
		// The routes are static, and no other machine is on the link. A kernel without IPv6 has neither file.
		dir := "/proc/sys/net/ipv6/conf/" + i.Name
		err := cmp.Or(os.WriteFile(dir+"/accept_ra", []byte("0"), 0), os.WriteFile(dir+"/accept_dad", []byte("0"), 0))
		ipv6 = !errors.Is(err, fs.ErrNotExist)
	}

	if err := cmp.Or(addAddress(i.index, i.Addr), setLink(i.index, unix.IFF_UP, options...)); err != nil {
		return err
	}
	if i.Gateway.IsValid() {
		if err := addRoute(i.index, netip.PrefixFrom(netip.IPv4Unspecified(), 0), i.Gateway); err != nil {
			return err
		}
	}

	if !ipv6 {
		return nil
	}
	reachable := i.Addr6.Masked()
	if i.Gateway.IsValid() {
		reachable = netip.PrefixFrom(netip.IPv6Unspecified(), 0)
	}
	return cmp.Or(addAddress(i.index, netip.PrefixFrom(i.Addr6.Addr(), 128)), addRoute(i.index, reachable, boot.Router))
}
