package router

import (
	"net/netip"
	"reflect"
	"strings"

	"github.com/blixard/blixard/vmm/network/netplan"
)

// Many programs listen only at 0.0.0.0. The host of such a guest relays the IPv6 clients of its published ports to its IPv4
// address. That does not concern other hosts, so the daemon gets the ports from the guest's agent, and only the router stores them.

// Listeners has the ports at which a guest listens. The value is set if IPv6 clients reach the program.
type Listeners map[netplan.Protocol]map[uint16]bool

// PublisherState is what a host has found out about the published ports of a container.
type PublisherState int

const (
	// NoAnswer means that the guest's agent has not answered yet. A guest may have none.
	NoAnswer PublisherState = iota + 1
	// NoListener means that the container has listened at none of the ports yet.
	NoListener
	// HasListener means that it has listened at one or more.
	HasListener
)

// Publishers returns the containers of a VM that may need the relay, by name or "".
func (c *Client) Publishers(uid string) map[string]PublisherState {
	c.mu.Lock()
	defer c.mu.Unlock()

	states := map[string]PublisherState{}
	for _, nic := range c.state.Table.InterfacesOf(uid) {
		attachment := c.state.attachmentOf(nic)
		switch {
		case attachment.UID != uid || len(nic.RelayableForwards()) == 0:
		case attachment.Listeners == nil:
			states[nic.VM.Container] = NoAnswer
		case len(attachment.Listeners) == 0:
			states[nic.VM.Container] = NoListener
		default:
			states[nic.VM.Container] = HasListener
		}
	}
	return states
}

func (s State) attachmentOf(nic netplan.NIC) Attachment {
	return s.Attachments[strings.ToLower(nic.Interface.Mac)]
}

// SetListeners passes the present listeners of a container, and returns when the router has applied them. A router that is
// down gets them later.
func (c *Client) SetListeners(uid, container string, present Listeners) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	changed := false
	for _, nic := range c.state.Table.InterfacesOf(uid) {
		attachment := c.state.attachmentOf(nic)
		forwards := nic.RelayableForwards()
		if nic.VM.Container != container || attachment.UID != uid || len(forwards) == 0 {
			continue
		}

		next := attachment.Listeners.updated(present, forwards)
		changed = changed || !reflect.DeepEqual(next, attachment.Listeners)
		attachment.Listeners = next
		c.state.Attachments[attachment.MAC] = attachment
	}
	if !changed {
		return nil
	}

	c.logProblem(c.reconcile(sendAlways))
	return c.state.saveAttachments(c.cfg.Dir)
}

// updated returns the listeners at the targets of some forwards. A port keeps its last value while nothing listens at it,
// because a program that shuts down closes its listener before its connections.
func (l Listeners) updated(present Listeners, forwards []netplan.Forward) Listeners {
	next := Listeners{}
	for _, target := range targetsOf(forwards) {
		hasIPv6, found := present.at(target)
		if !found {
			hasIPv6, found = l.at(target)
		}
		if !found {
			continue
		}

		if next[target.Protocol] == nil {
			next[target.Protocol] = map[uint16]bool{}
		}
		next[target.Protocol][target.At.Port()] = hasIPv6
	}
	return next
}

func (l Listeners) at(target Target) (hasIPv6, found bool) {
	hasIPv6, found = l[target.Protocol][target.At.Port()]
	return hasIPv6, found
}

// Target is a port at an address of a guest.
type Target struct {
	Protocol netplan.Protocol
	At       netip.AddrPort
}

func targetsOf(forwards []netplan.Forward) (list []Target) {
	for _, forward := range forwards {
		for port := range forward.All() {
			list = append(list, Target{forward.Protocol, forward.Target(port)})
		}
	}
	return list
}

// Relayed returns the ports at the IPv6 addresses of this host's guests that a backend must relay to IPv4.
func (s State) Relayed() map[Target]bool {
	relayed := map[Target]bool{}
	for guest := range s.Table.Plan.Guests.All() {
		attachment := s.Attachments[guest.MAC]
		if attachment.UID != guest.UID || len(attachment.Listeners) == 0 {
			continue
		}

		nic, _ := s.Table.NICAt(guest.Address6)
		for _, target := range targetsOf(nic.RelayableForwards()) {
			if hasIPv6, found := attachment.Listeners.at(target); found && !hasIPv6 {
				relayed[target] = true
			}
		}
	}
	return relayed
}
