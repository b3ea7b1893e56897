package kernel

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"

	"github.com/blixard/blixard/vmm/network/links"
)

// forwarding lists where Blixard has turned forwarding on. The rules let nothing else through there.
//
// IPv4 forwards by the setting of the interface at which a packet arrives. IPv6 has one setting for the host, and
// that of an interface only chooses between the manners of a host and a router. So Blixard leaves ipv4/ip_forward and
// ipv6/conf/default/forwarding off. A program that turns one of them on wants the host to forward, as Docker
// does, and the setting is no longer Blixard's.
type forwarding struct {
	Interfaces []string // for IPv4
	IPv6       bool

	// file is overwritten in place, because the router can't create files. Like the settings, it need not survive a power cut.
	file *os.File
}

const forwardingFile = "forwarding.json"

// openForwarding returns the record of an earlier router, or an empty one.
func openForwarding(dir string) (f forwarding, err error) {
	f.file, err = os.OpenFile(filepath.Join(dir, forwardingFile), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return f, fmt.Errorf("open the record of forwarding: %w", err)
	}

	// The end of a longer, earlier record may follow the first value.
	if err := json.NewDecoder(f.file).Decode(&f); err != nil && !errors.Is(err, io.EOF) {
		return f, errors.Join(fmt.Errorf("decode %s: %w", forwardingFile, err), f.file.Close())
	}
	return f, nil
}

// claim records where forwarding is off, and forgets the settings that another program has taken over.
func (f *forwarding) claim() error {
	next := forwarding{IPv6: forwarding6("all").is("0") || f.ownsIPv6(), file: f.file}
	for _, name := range interfacesOf("ipv4") {
		isOutside := name != "default" && name != "lo" && !strings.HasPrefix(name, links.Prefix)
		if !isOutside {
			continue
		}
		if forwarding4(name).is("0") || f.ownsIPv4(name) {
			next.Interfaces = append(next.Interfaces, name)
		}
	}
	if reflect.DeepEqual(next, *f) {
		return nil
	}

	b, err := json.Marshal(next)
	if err != nil {
		return fmt.Errorf("encode the record of forwarding: %w", err)
	}
	if _, err := f.file.WriteAt(b, 0); err != nil {
		return fmt.Errorf("record where forwarding is off: %w", err)
	}
	*f = next
	return nil
}

func (f *forwarding) ownsIPv4(name string) bool {
	return slices.Contains(f.Interfaces, name) && sysctl("ipv4/ip_forward").is("0")
}

func (f *forwarding) ownsIPv6() bool { return f.IPv6 && forwarding6("default").is("0") }

// enable turns on what claim has recorded. The rules must be in place.
func (f *forwarding) enable() error {
	var errs []error
	for _, name := range f.Interfaces {
		errs = append(errs, forwarding4(name).set("1"))
	}
	if f.IPv6 {
		errs = append(errs, setForwarding6("1"))
	}

	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("turn forwarding on: %w", err)
	}
	return nil
}

// restore turns off what is still Blixard's.
func (f *forwarding) restore() error {
	var errs []error
	for _, name := range f.Interfaces {
		if f.ownsIPv4(name) {
			errs = append(errs, forwarding4(name).set("0"))
		}
	}
	if f.ownsIPv6() {
		errs = append(errs, setForwarding6("0"))
	}
	errs = append(errs, f.file.Truncate(0))

	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("turn forwarding off: %w", err)
	}
	return nil
}

// dockerBridge matches the names that Docker gives its networks. The exceptions in foreign.go would open them to guests.
var dockerBridge = regexp.MustCompile(`^(docker0|docker_gwbridge|br-[0-9a-f]{12})$`)

// contents returns the sets that keep other traffic from being forwarded. With the module br_netfilter, packets
// that a bridge passes between its ports meet the same rules.
func (f *forwarding) contents() contents {
	c := contents{guarded: {}, bridges: {}, containers: {}}

	filtersBridges := sysctl("bridge/bridge-nf-call-iptables").get() != ""
	all, _ := links.Dump(netlink.LinkList) // the next repair tries again
	for _, link := range all {
		name := nameBytes(link.Attrs().Name)
		isBridge := link.Type() == "bridge"
		if isBridge && filtersBridges {
			c[bridges][element(name, name)] = ""
		}
		if isBridge && dockerBridge.MatchString(link.Attrs().Name) {
			c[containers][element(name)] = ""
		}
	}

	for _, name := range f.Interfaces {
		c[guarded][element(nameBytes(name))] = ""
	}
	return c
}

// setForwarding6 changes the host's setting. The kernel copies that to all interfaces, so their values are put back.
func setForwarding6(value string) error {
	if forwarding6("all").is(value) {
		return nil
	}

	return keepingRouters(func() error {
		before := map[sysctl]string{}
		for _, name := range interfacesOf("ipv6") {
			before[forwarding6(name)] = forwarding6(name).get()
		}

		errs := []error{forwarding6("all").set(value)}
		for setting, oldValue := range before {
			errs = append(errs, setting.set(oldValue))
		}
		return errors.Join(errs...)
	})
}

// keepingRouters calls change, which may turn on IPv6 forwarding. The kernel then deletes the default routes
// that routers have advertised on all interfaces, except where accept_ra is 2.
func keepingRouters(change func() error) (err error) {
	for _, name := range interfacesOf("ipv6") {
		if name == "default" || strings.HasPrefix(name, links.Prefix) {
			continue
		}

		acceptRA := sysctl("ipv6/conf/" + name + "/accept_ra")
		if !acceptRA.is("1") {
			continue
		}
		if err := acceptRA.set("2"); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, acceptRA.set("1")) }() // after change
	}
	return change()
}

// sysctl is the path of a setting below /proc/sys/net.
type sysctl string

func forwarding4(name string) sysctl { return sysctl("ipv4/conf/" + name + "/forwarding") }
func forwarding6(name string) sysctl { return sysctl("ipv6/conf/" + name + "/forwarding") }

func (s sysctl) path() string { return "/proc/sys/net/" + string(s) }

// get returns "" for a missing setting.
func (s sysctl) get() string {
	b, _ := os.ReadFile(s.path())
	return strings.TrimSpace(string(b))
}

func (s sysctl) is(value string) bool { return s.get() == value }

// set writes only another value, because each write has side effects. A missing setting is skipped: its interface
// is gone, or the kernel has no IPv6.
func (s sysctl) set(value string) error {
	if now := s.get(); now == value || now == "" {
		return nil
	}
	return os.WriteFile(s.path(), []byte(value), 0)
}

// interfacesOf returns the interfaces that have settings for "ipv4" or "ipv6", and "default", sorted.
func interfacesOf(family string) (names []string) {
	entries, _ := os.ReadDir(sysctl(family + "/conf").path())
	for _, e := range entries {
		if e.Name() != "all" {
			names = append(names, e.Name())
		}
	}
	return names
}

func hasIPv6() bool { return forwarding6("all").get() != "" }
