package eval

import (
	"cmp"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// hostLinks is the result of modules/host-networks.nix.
type hostLinks struct {
	// A link gets all rules of Scripted that match it, and the first such rule of Networkd.
	Scripted, Networkd       []linkRule
	Bridges, Dummies         []string
	NATInterfaces, NATRanges []string
}

// linkRule configures the links that match it.
type linkRule struct {
	// Names and Match are the section [Match] of systemd.network(5).
	Names []string
	Match map[string][]string

	Bridge            string
	Addresses, Routes []string
	// HasRouter means that the host is a client of DHCP on the link, or has its default route there.
	HasRouter, Masquerades bool
}

// The properties by which systemd-networkd can match a link, besides its name.
var (
	tapProperties    = map[string]string{"Type": "ether", "Kind": "tun", "Driver": "tun"}
	bridgeProperties = map[string]string{"Type": "bridge", "Kind": "bridge", "Driver": "bridge"}
)

// matchesList applies a list of globs as systemd does. A "!" before the first one inverts the result.
func matchesList(patterns []string, value string) bool {
	isInverted := len(patterns) > 0 && strings.HasPrefix(patterns[0], "!")
	isListed := slices.ContainsFunc(patterns, func(pattern string) bool { return matchesGlob(strings.TrimPrefix(pattern, "!"), value) })
	return len(patterns) == 0 || isListed != isInverted
}

func (r linkRule) matches(name string, properties map[string]string) bool {
	for key, patterns := range r.Match {
		if value, isKnown := properties[key]; !isKnown || !matchesList(patterns, value) {
			return false
		}
	}
	return len(r.Names)+len(r.Match) > 0 && matchesList(r.Names, name)
}

// settingsOf merges the rules that apply to a link.
func (h hostLinks) settingsOf(name string, properties map[string]string) (merged linkRule) {
	rules := slices.DeleteFunc(slices.Clone(h.Scripted), func(r linkRule) bool { return !r.matches(name, properties) })
	if i := slices.IndexFunc(h.Networkd, func(r linkRule) bool { return r.matches(name, properties) }); i >= 0 {
		rules = append(rules, h.Networkd[i])
	}

	for _, rule := range rules {
		merged.Bridge = cmp.Or(merged.Bridge, rule.Bridge)
		merged.Addresses = append(merged.Addresses, rule.Addresses...)
		merged.Routes = append(merged.Routes, rule.Routes...)
		merged.HasRouter = merged.HasRouter || rule.HasRouter
		merged.Masquerades = merged.Masquerades || rule.Masquerades
	}
	return merged
}

// networkOfTap returns where a tap leads. units are those that concern the VM, and listTaps returns the taps of all guests
// of the host.
func (h hostLinks) networkOfTap(tap *blixardv1.GuestTap, units []unitDefinition, listTaps func() []string) *blixardv1.TapNetwork {
	own := h.settingsOf(tap.Id, tapProperties)
	network := &blixardv1.TapNetwork{Tap: tap.Id, Link: cmp.Or(tap.Link, own.Bridge)}
	if network.Link == "" {
		network.AttachedBy, network.Link = h.bridgeInUnits(units, tap.Id)
	}

	// A routed tap has the host as its only neighbour.
	if network.Link == "" {
		h.addAddresses(network, tap.Id, own)
		network.Internal = len(own.Addresses)+len(own.Routes) > 0 || network.Nat
		return network
	}

	settings := h.settingsOf(network.Link, bridgeProperties)
	h.addAddresses(network, network.Link, settings)
	isDeclared := slices.Contains(h.Bridges, network.Link) || slices.Contains(h.Dummies, network.Link)
	if !isDeclared && hardwareName.MatchString(network.Link) { // the link of a macvtap
		network.Uplink = network.Link
		return network
	}

	// A bridge on which the host finds a router has a port that these options don't show.
	network.Uplink = h.uplinkOf(network.Link, tap.Id, listTaps)
	network.Internal = network.Uplink == "" && !settings.HasRouter && (isDeclared || network.Nat)
	return network
}

var (
	// hardwareName matches the names that Linux and udev give to network cards, and the usual ones of their bonds and VLANs.
	hardwareName = regexp.MustCompile(`^((en[a-z]|eth|wl[a-z]+|ww[a-z]|ib|bond|vlan|vxlan)[0-9]|enx|(en|eth|wl)[a-z]?[*?[])`)
	// guestName matches the usual names of the links of guests and containers.
	guestName = regexp.MustCompile(`^(vm|mvm|microvm|tap|vnet|veth|v[be]-)`)
)

// uplinkOf returns a port of a bridge that does not belong to a guest, or "". tap is known to be a guest's.
func (h hostLinks) uplinkOf(bridge, tap string, listTaps func() []string) string {
	isOfGuest := func(port string) bool {
		if hardwareName.MatchString(port) || strings.HasPrefix(port, "!") || matchesGlob(port, "eth0") {
			return false
		}
		if guestName.MatchString(port) || matchesGlob(port, tap) || slices.Contains(h.Dummies, port) {
			return true
		}
		return slices.ContainsFunc(listTaps(), func(other string) bool { return matchesGlob(port, other) })
	}

	for _, rule := range slices.Concat(h.Scripted, h.Networkd) {
		isOnlyForTaps := slices.Equal(rule.Match["Kind"], []string{"tun"}) || slices.Equal(rule.Match["Driver"], []string{"tun"})
		if rule.Bridge != bridge || isOnlyForTaps {
			continue
		}
		if i := slices.IndexFunc(rule.Names, func(port string) bool { return !isOfGuest(port) }); i >= 0 {
			return rule.Names[i]
		}
		if keys := slices.Sorted(maps.Keys(rule.Match)); len(rule.Names) == 0 && len(keys) > 0 {
			return keys[0] + "=" + strings.Join(rule.Match[keys[0]], " ")
		}
	}
	return ""
}

// addAddresses sets the gateway, the subnet and the NAT of a network, from the settings of the host's link in it.
func (h hostLinks) addAddresses(network *blixardv1.TapNetwork, link string, settings linkRule) {
	// In iptables, "+" is the wildcard.
	isTranslated := func(pattern string) bool { return matchesGlob(strings.ReplaceAll(pattern, "+", "*"), link) }
	network.Nat = settings.Masquerades || slices.ContainsFunc(h.NATInterfaces, isTranslated)

	addresses := parseIPv4(settings.Addresses)
	if len(addresses) == 0 || addresses[0].Addr().IsUnspecified() { // networkd then chooses a range
		return
	}
	own := addresses[0]
	network.Gateway = own.Addr().String()

	// A routed tap has no subnet of its own. Its guest is in the range of the NAT, or else usually in the host's /24.
	const usualBits = 24
	routes := parseIPv4(settings.Routes)
	subnet := own.Masked()
	if usual := netip.PrefixFrom(own.Addr(), usualBits).Masked(); own.IsSingleIP() && slices.ContainsFunc(routes, usual.Overlaps) {
		subnet = usual
	}
	for _, translated := range parseIPv4(h.NATRanges) {
		if !translated.Contains(own.Addr()) && !slices.ContainsFunc(routes, translated.Overlaps) {
			continue
		}
		network.Nat = true
		if own.IsSingleIP() {
			subnet = translated.Masked()
		}
	}
	if !subnet.IsSingleIP() {
		network.Subnet = subnet.String()
	}
}

// parseIPv4 returns the IPv4 prefixes in a list. An address without a length stands for itself.
func parseIPv4(texts []string) (prefixes []netip.Prefix) {
	for _, text := range texts {
		if !strings.Contains(text, "/") {
			text += "/32"
		}
		if prefix, err := netip.ParsePrefix(text); err == nil && prefix.Addr().Is4() {
			prefixes = append(prefixes, prefix)
		}
	}
	return prefixes
}

// bridgeInUnits returns the first unit whose script attaches a tap, and the bridge.
func (h hostLinks) bridgeInUnits(units []unitDefinition, tap string) (unit, bridge string) {
	for _, definition := range units {
		for _, option := range definition.Options {
			if bridge := cmp.Or(bridgeInScript(option.Text, tap), h.bridgeInArguments(option.Text, tap)); bridge != "" {
				return definition.Name, bridge
			}
		}
	}
	return "", ""
}

var (
	ipAttachment    = regexp.MustCompile(`\blink +set +(?:dev +)?(?P<tap>\S+) +(?:[^\n;&|]* )?master +(?P<bridge>[\w.-]+)`)
	brctlAttachment = regexp.MustCompile(`\baddif +(?P<bridge>[\w.-]+) +(?P<tap>[^\s;&|]+)`)
)

// bridgeInScript returns the bridge to which a script attaches a tap, or "".
func bridgeInScript(script, tap string) string {
	for _, command := range []*regexp.Regexp{ipAttachment, brctlAttachment} {
		for _, match := range command.FindAllStringSubmatch(quotes.Replace(script), -1) {
			if mayStandFor(match[command.SubexpIndex("tap")], tap) {
				return match[command.SubexpIndex("bridge")]
			}
		}
	}
	return ""
}

// bridgeInArguments returns a bridge of the host that a command has as the argument before or after a tap, or "". Only those
// arguments show the purpose of a script that can't be read, as in "/etc/attach vm-app br0".
func (h hostLinks) bridgeInArguments(script, tap string) string {
	for line := range strings.Lines(quotes.Replace(script)) {
		words := strings.Fields(line)
		i := slices.Index(words, tap)
		if i < 0 {
			continue
		}
		for _, neighbour := range words[max(i-1, 0):min(i+2, len(words))] {
			if slices.Contains(h.Bridges, neighbour) {
				return neighbour
			}
		}
	}
	return ""
}
