// Package links creates the host's side of VM networks: a tap for each interface, and the bridges
// for the taps.
//
// # The model
//
//	guest ── hypervisor ── tap ── bridge ── the host, and what the operator plugs in
//
// The tap of a routed network has no bridge, and the router sets it up. rate.go limits the bandwidth of a tap.
//
// The name of a tap identifies its owner: blx, four characters for the daemon, seven for the VM and the tens
// of the interface's index, and its last digit. So links that a crash leaves behind are found without any records.
// Links of the operator are never changed, except that floating.go adds the floating addresses to them.
//
// An existing bridge of the operator is used unchanged. A bridge that this package creates is
// marked by its alias, and is removed with its last tap. A new bridge has a temporary name until it
// is marked, so that a crash can't leave an unmarked bridge with the final name.
//
// Daemons on one machine share its bridges, and use a lock for changes.
//
// The package also lists the addresses and routes of the machine (addresses.go, node_address.go).
package links

import (
	"crypto/sha256"
	"encoding/base32"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
)

// Links makes and removes links for one daemon.
type Links struct {
	dir  string
	host string // four characters
}

// New returns the links of the daemon with an identity. dir must be the same for all daemons of
// this machine.
func New(dir, identity string) *Links {
	return &Links{dir: dir, host: shortHash(4, "host", identity)}
}

// TapConfig is one interface of a VM.
type TapConfig struct {
	// Index of the interface, below MaxTaps.
	Index int
	// Bridge is the bridge to attach to. Without one, the tap stays down until the router sets it up.
	// Address is the host's address with its prefix length, for a bridge that this package creates.
	Bridge, Address string
	// Receive and Send limit the traffic to and from the guest.
	Receive, Send Rate
}

const (
	// Prefix begins the name of each tap and of the tunnel, so that a firewall needs one pattern for them.
	Prefix       = "blx"
	tapPrefix    = Prefix
	bridgePrefix = "bb"
	ifbPrefix    = "blf"
	mark         = "blixard" // a bridge's alias
	// tapNameLength includes the last digit of the index of the interface.
	tapNameLength = 15
	// MaxTaps is the largest number of interfaces of a VM.
	MaxTaps = 200
	// groupSize is the number of taps whose names differ only in that digit.
	groupSize = 10
)

// shortHash returns the first characters of a hash of some strings.
func shortHash(digits int, words ...string) string {
	h := sha256.New()
	for _, w := range words {
		fmt.Fprintf(h, "%d:%s", len(w), w)
	}
	return strings.ToLower(base32.StdEncoding.EncodeToString(h.Sum(nil)))[:digits]
}

// Tap returns the name of a VM's tap.
func (l *Links) Tap(uid string, index int) string {
	return fmt.Sprintf("%s%d", l.tapNamePrefix(uid, index/groupSize), index%groupSize)
}

func (l *Links) tapNamePrefix(uid string, group int) string {
	return tapPrefix + l.host + shortHash(7, "vm", uid, fmt.Sprint(group))
}

// stepHook is called between any two steps; tests end the process there.
var stepHook = func(string) {}

// Plug creates the taps and bridges of a VM that is not running, after removing those of an earlier
// start. The taps belong to owner, or to the daemon if owner is nil.
func (l *Links) Plug(uid string, tapConfigs []TapConfig, owner *shim.User) error {
	return l.withLock(func() error {
		if err := l.removeTaps(uid, tapConfigs...); err != nil {
			return err
		}

		for _, p := range tapConfigs {
			stepHook("bridge")
			bridge, err := l.ensureBridge(p)
			if err != nil {
				return fmt.Errorf("bridge %s: %w", p.Bridge, err)
			}

			stepHook("tap")
			name := l.Tap(uid, p.Index)
			if err := l.createTap(name, uid, bridge, owner); err != nil {
				return fmt.Errorf("tap %s: %w", name, err)
			}
			if err := limitTap(name, uid, p); err != nil {
				return fmt.Errorf("limit the traffic of tap %s: %w", name, err)
			}
		}
		return nil
	})
}

// Unplug removes the taps of a VM, if it has any, and the bridges that become unused.
func (l *Links) Unplug(uid string) error {
	if _, err := os.Stat(l.lockFile()); errors.Is(err, os.ErrNotExist) {
		return nil // no link was ever created
	}
	return l.withLock(func() error { return l.removeTaps(uid) })
}

// Sweep removes the unused bridges, and the taps of this daemon except those of the given VMs.
func (l *Links) Sweep(uids []string) error {
	if _, err := os.Stat(l.lockFile()); errors.Is(err, os.ErrNotExist) {
		return nil // no link was ever created
	}
	return l.withLock(func() error { return l.sweep(uids) })
}

func (l *Links) sweep(uids []string) error {
	kept := map[string]bool{} // the names of taps without their index
	for _, uid := range uids {
		for group := range MaxTaps / groupSize {
			kept[l.tapNamePrefix(uid, group)] = true
		}
	}

	all, err := Dump(netlink.LinkList)
	if err != nil {
		return fmt.Errorf("list the interfaces: %w", err)
	}

	var errs []error
	for _, link := range all {
		tap := tapOf(link)
		ofThisDaemon := strings.HasPrefix(tap, tapPrefix+l.host) && len(link.Attrs().Name) == tapNameLength
		if !ofThisDaemon {
			continue
		}
		withoutIndex := tap[:tapNameLength-1]
		if !kept[withoutIndex] {
			errs = append(errs, removeLink(link))
		}
	}
	errs = append(errs, l.removeUnusedBridges())
	return errors.Join(errs...)
}

// Check returns an error unless the daemon can create a tap and a bridge.
func (l *Links) Check() error {
	const uid = "able" // stands for a VM in the name of the tap
	return l.withLock(func() error {
		if err := l.createTap(l.Tap(uid, 0), uid, nil, nil); err != nil {
			return fmt.Errorf("create a tap: %w", err)
		}
		removeErr := l.removeTaps(uid)

		bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: l.temporaryBridgeName()}}
		if err := netlink.LinkAdd(bridge); err != nil {
			return fmt.Errorf("create a bridge: %w", err)
		}
		return errors.Join(removeErr, removeLink(bridge))
	})
}

func exists(name string) bool {
	_, err := netlink.LinkByName(name)
	return err == nil
}

// IsUp reports whether an interface exists and is up.
func IsUp(name string) bool {
	link, err := netlink.LinkByName(name)
	return err == nil && link.Attrs().Flags&net.FlagUp != 0
}

// Traffic returns the bytes that a guest has received and sent. taps is the number of its taps.
func (l *Links) Traffic(uid string, taps int) (received, sent uint64) {
	for i := 0; i < MaxTaps && taps > 0; i++ {
		link, err := netlink.LinkByName(l.Tap(uid, i))
		if err != nil {
			continue // another kind of interface has that number
		}
		taps--
		if s := link.Attrs().Statistics; s != nil { // what the host sends, the guest receives
			received += s.TxBytes
			sent += s.RxBytes
		}
	}
	return received, sent
}

// temporaryBridgeName returns the name of a new bridge until it is marked.
func (l *Links) temporaryBridgeName() string { return bridgePrefix + l.host + "new" }

func (l *Links) lockFile() string { return filepath.Join(l.dir, "links.lock") }

// withLock runs do under a lock on the network namespace, which excludes daemons with any directory.
// The lock file also shows that a link may exist.
func (l *Links) withLock(do func() error) error {
	if err := os.MkdirAll(l.dir, 0o700); err != nil {
		return fmt.Errorf("create the directory of the lock for interfaces: %w", err)
	}
	f, err := os.OpenFile(l.lockFile(), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return fmt.Errorf("open the lock for interfaces: %w", err)
	}
	defer f.Close()

	network, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return fmt.Errorf("open the network namespace to lock it: %w", err)
	}
	defer network.Close()

	for _, lock := range []*os.File{f, network} {
		if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX); err != nil {
			return &os.PathError{Op: "lock", Path: lock.Name(), Err: err}
		}
	}
	return do()
}

// ensureBridge returns the bridge of p, and creates it if necessary. The result is nil for a routed tap.
func (l *Links) ensureBridge(p TapConfig) (netlink.Link, error) {
	if p.Bridge == "" {
		return nil, nil
	}
	link, err := netlink.LinkByName(p.Bridge)
	if errors.As(err, new(netlink.LinkNotFoundError)) {
		return l.createBridge(p)
	}
	if err != nil {
		return nil, err
	}

	if link.Type() != "bridge" {
		return nil, fmt.Errorf("the interface exists, and is not a bridge (%s): use another name for the network's bridge", link.Type())
	}
	if isMarked(link) {
		if err := addAddress(link, p.Address); err != nil {
			return nil, err
		}
	}
	return link, netlink.LinkSetUp(link)
}

// createBridge marks the bridge before it gets its name. After a crash, an unmarked bridge would count as the operator's.
func (l *Links) createBridge(p TapConfig) (netlink.Link, error) {
	if err := l.removeTemporaryBridge(); err != nil {
		return nil, err
	}

	// A bridge without a hardware address of its own takes a port's, and loses it
	// with the port.
	const locallyAdministered = 0x02
	hash := sha256.Sum256([]byte(p.Bridge + l.host))
	mac := append(net.HardwareAddr{locallyAdministered}, hash[:5]...)
	attrs := netlink.LinkAttrs{Name: l.temporaryBridgeName(), HardwareAddr: mac}
	link := &netlink.Bridge{LinkAttrs: attrs}
	if err := netlink.LinkAdd(link); err != nil {
		return nil, err
	}

	steps := []func() error{
		func() error { return netlink.LinkSetAlias(link, mark) },
		func() error { return netlink.LinkSetName(link, p.Bridge) },
		func() error { return addAddress(link, p.Address) },
		func() error { return netlink.LinkSetUp(link) },
	}
	for _, step := range steps {
		stepHook("bridge step")
		if err := step(); err != nil {
			return nil, errors.Join(err, netlink.LinkDel(link))
		}
	}
	return link, nil
}

func isMarked(link netlink.Link) bool { return link.Attrs().Alias == mark }

// addAddress adds the host's address to a bridge that this package created. Two networks may share a
// bridge.
func addAddress(link netlink.Link, text string) error {
	address, err := netlink.ParseAddr(text)
	if err != nil {
		return err
	}

	all, err := allAddresses(netlink.FAMILY_V4)
	if err != nil {
		return err
	}
	for _, other := range all {
		overlaps := other.Contains(address.IP) || address.Contains(other.IP)
		if other.LinkIndex != link.Attrs().Index && overlaps {
			return fmt.Errorf("this host has %s on %s, which overlaps the network %s: create the network with other addresses, or change those of the host",
				other.IPNet, linkName(other.LinkIndex), text)
		}
	}

	if err := netlink.AddrAdd(link, address); err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("address %s: %w", text, err)
	}
	return nil
}

// linkName returns the name of an interface, for an error.
func linkName(index int) string {
	link, err := netlink.LinkByIndex(index)
	if err != nil {
		return "another interface"
	}
	return link.Attrs().Name
}

// createTap creates a persistent tap.
func (l *Links) createTap(name, uid string, bridge netlink.Link, owner *shim.User) error {
	tap := &netlink.Tuntap{
		LinkAttrs: netlink.LinkAttrs{Name: name},
		Mode:      netlink.TUNTAP_MODE_TAP,
		Flags:     netlink.TUNTAP_NO_PI | netlink.TUNTAP_VNET_HDR,
	}
	if owner != nil {
		tap.Owner = owner.UID
		tap.Group = owner.GID
	}
	if err := netlink.LinkAdd(tap); err != nil {
		return err
	}

	stepHook("tap made")
	if err := netlink.LinkSetAlias(tap, mark+" "+uid); err != nil {
		return err
	}
	if bridge == nil { // the router sets up a routed tap
		return nil
	}

	stepHook("tap marked")
	if err := netlink.LinkSetMaster(tap, bridge); err != nil {
		return err
	}
	stepHook("tap plugged")
	return netlink.LinkSetUp(tap)
}

// removeTaps removes the taps of a VM, and the bridges that become unused. next has those that it is about to get.
func (l *Links) removeTaps(uid string, next ...TapConfig) error {
	// Few VMs have a second group, so the search ends with the first one that is not full.
	count := groupSize
	for count < MaxTaps && exists(l.Tap(uid, count-1)) {
		count += groupSize
	}
	for _, plug := range next {
		count = max(count, plug.Index+1)
	}

	// The last tap goes first, so that the search finds the others after a crash.
	var names []string
	for i := count - 1; i >= 0; i-- {
		tap := l.Tap(uid, i)
		names = append(names, tap, ifbName(tap)) // the tap goes first, because it leads to its ifb device
	}

	removed := false
	for _, name := range names {
		link, err := netlink.LinkByName(name)
		if errors.As(err, new(netlink.LinkNotFoundError)) {
			continue
		}
		if err != nil {
			return fmt.Errorf("look up the interface %s: %w", name, err)
		}
		if tapOf(link) == "" {
			return fmt.Errorf("%s is not a tap: another interface has this name", link.Attrs().Name)
		}

		if err := removeLink(link); err != nil {
			return err
		}
		removed = true
		stepHook("tap removed")
	}

	if !removed {
		return nil
	}
	return l.removeUnusedBridges()
}

// removeUnusedBridges removes the marked bridges that have no ports.
func (l *Links) removeUnusedBridges() error {
	all, err := Dump(netlink.LinkList)
	if err != nil {
		return fmt.Errorf("list the interfaces: %w", err)
	}
	used := map[int]bool{}
	for _, link := range all {
		used[link.Attrs().MasterIndex] = true
	}

	errs := []error{l.removeTemporaryBridge()}
	for _, link := range all {
		if link.Attrs().Name == l.temporaryBridgeName() { // removed above
			continue
		}
		isOwnBridge := link.Type() == "bridge" && isMarked(link)
		if isOwnBridge && !used[link.Attrs().Index] {
			errs = append(errs, removeLink(link))
		}
	}
	return errors.Join(errs...)
}

// removeTemporaryBridge removes a bridge that a crash has left with its temporary name.
func (l *Links) removeTemporaryBridge() error {
	link, err := netlink.LinkByName(l.temporaryBridgeName())
	if errors.As(err, new(netlink.LinkNotFoundError)) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("look up the temporary bridge: %w", err)
	}
	return removeLink(link)
}

func removeLink(link netlink.Link) error {
	if err := netlink.LinkDel(link); err != nil {
		return fmt.Errorf("remove %s: %w", link.Attrs().Name, err)
	}
	return nil
}
