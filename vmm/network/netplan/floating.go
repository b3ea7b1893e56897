package netplan

import (
	"net/netip"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// This file decides when a host answers at the floating addresses that the cluster has assigned to it.
//
//	the address is   the host has   so it
//	not verified                    probes, and reports whether a machine has answered
//	verified         a lease        holds the address, even if another machine answers
//	verified         no lease       holds it and probes each second, until another machine answers
//
// A host without a lease can't tell whether the servers have failed, or have assigned the address to another
// host. An answer shows the latter. The host probes on after it has yielded, and takes the address again when
// the answers end. Otherwise two hosts without a lease could both yield permanently.
//
// The package does no I/O. Times are nanoseconds of BOOTTIME.

// FloatingLifetimeSeconds is how long the kernel keeps an address after Renew. The time covers the replacement of a router.
const FloatingLifetimeSeconds = 10

const (
	// probes is the number of unanswered probes after which an address counts as free (RFC 5227, PROBE_NUM).
	probes = 3
	// burst is the number of announcements, one a second, after a host has taken or defended an address.
	burst = 3
	// refreshTicks is the time between later announcements. They correct a neighbour that has learned the MAC
	// address of an earlier holder. They need a lease: a host that is cut off from its successor must not win clients back.
	refreshTicks = 5
)

// HolderVerb is the kind of a HolderAction.
type HolderVerb int

const (
	// Renew adds the address to its interface, or restarts its lifetime.
	Renew HolderVerb = iota
	// Release removes the address.
	Release
	// Announce sends a gratuitous ARP request, or an unsolicited neighbour advertisement.
	Announce
	// Probe asks whether another machine has the address, without changing the caches of neighbours.
	Probe
)

// HolderAction is a step that the caller must carry out, in order. A later Tick repeats one that has failed.
type HolderAction struct {
	Verb    HolderVerb
	Address netip.Addr
}

// Holder is the state of one host.
type Holder struct {
	node          uint64
	leaseDeadline int64
	claims        []*claim
}

// claim is an address that the table assigns to this host.
type claim struct {
	address  netip.Addr
	uid      string
	verified bool
	held     bool
	// unanswered counts the probes since the last answer. usedBy is the MAC address in that answer.
	unanswered int
	usedBy     string
	// age counts the ticks since the host has taken or defended the address.
	age int
}

// NewHolder returns the holder of the host with a node id.
func NewHolder(node uint64) *Holder { return &Holder{node: node} }

// Update passes all floating addresses of the table, and the end of the lease that is as new as they are.
func (h *Holder) Update(now int64, rows []*logv1.FloatingAddress, leaseDeadline int64) (actions []HolderAction) {
	old := h.claims
	h.claims = nil
	h.leaseDeadline = leaseDeadline
	for _, row := range rows {
		address, err := netip.ParseAddr(row.Address)
		if row.NodeId != h.node || err != nil {
			continue
		}

		// An address that was already assigned keeps its state.
		c := &claim{address: address, uid: row.Uid}
		hasUID := func(other *claim) bool { return other.uid == row.Uid }
		if i := slices.IndexFunc(old, hasUID); i >= 0 {
			c = old[i]
			old = slices.Delete(old, i, i+1)
		}
		c.verified = row.Verified
		h.claims = append(h.claims, c)
	}

	// The claims that remain in old are no longer assigned to this host.
	for _, c := range old {
		actions = append(actions, c.release()...)
	}

	// With a lease, a verified address need not wait for the next Tick.
	for _, c := range h.claims {
		if c.verified && h.hasLease(now) && !c.held {
			actions = append(actions, c.take()...)
		}
	}
	return actions
}

// Tick must be called each second, with the floating addresses that the kernel has. An address may have expired,
// or may be left from an earlier process.
func (h *Holder) Tick(now int64, configured []netip.Addr) (actions []HolderAction) {
	for _, a := range configured {
		if c := h.find(a); c == nil || !c.verified {
			actions = append(actions, HolderAction{Release, a})
		}
	}

	hasLease := h.hasLease(now)
	for _, c := range h.claims {
		c.held = c.verified && slices.Contains(configured, c.address)
		switch {
		case !c.verified: // only probed, because the address may belong to another machine
		case c.held: // also without a lease, so that the address survives a failure of the servers
			actions = append(actions, c.keep(hasLease)...)
		case hasLease || c.unanswered >= h.probeThreshold():
			mark.ReachIf(!hasLease, "networks: a host without a lease takes a floating address")
			actions = append(actions, c.take()...)
		}

		mayHaveSuccessor := c.verified && !hasLease
		awaitsResult := !c.verified && !c.isProbed()
		if mayHaveSuccessor || awaitsResult {
			c.unanswered++
			actions = append(actions, HolderAction{Probe, c.address})
		} else if c.verified {
			c.unanswered = 0
		}
	}
	return actions
}

// Answer passes a packet in which another machine, with a MAC address, states that it has an address.
func (h *Holder) Answer(now int64, address netip.Addr, mac string) []HolderAction {
	c := h.find(address)
	if c == nil {
		return nil
	}

	c.unanswered = 0
	c.usedBy = mac
	c.age = 0 // a host that keeps the address defends it with a new burst

	// Without a lease, the answer may come from a successor, and both hosts would serve the address.
	if h.hasLease(now) {
		return nil
	}
	mark.ReachIf(c.held, "networks: a host without a lease yields a floating address")
	return c.release()
}

// Fail passes an action that has failed. A probe that was not sent proves nothing.
func (h *Holder) Fail(a HolderAction) {
	c := h.find(a.Address)
	if c == nil {
		return
	}
	c.unanswered = 0
	if a.Verb == Renew {
		c.held = false
	}
}

// Addresses returns the addresses for which the caller must pass answers.
func (h *Holder) Addresses() (list []netip.Addr) {
	for _, c := range h.claims {
		list = append(list, c.address)
	}
	return list
}

// Reports returns HostNetwork.floating.
func (h *Holder) Reports() (list []*logv1.FloatingReport) {
	for _, c := range h.claims {
		if c.held {
			list = append(list, &logv1.FloatingReport{Uid: c.uid, Held: true})
		} else if !c.verified && c.isProbed() {
			list = append(list, &logv1.FloatingReport{Uid: c.uid, UsedBy: c.usedBy})
		}
	}
	return list
}

func (h *Holder) hasLease(now int64) bool { return now < h.leaseDeadline }

// probeThreshold returns the number of unanswered probes after which a host without a lease takes an address. The
// number differs between most hosts, so that two of them don't take it at the same time.
func (h *Holder) probeThreshold() int { return probes + int(h.node%5) }

func (h *Holder) find(a netip.Addr) *claim {
	if i := slices.IndexFunc(h.claims, func(c *claim) bool { return c.address == a }); i >= 0 {
		return h.claims[i]
	}
	return nil
}

// isProbed reports whether the probes of a new address have a result. One more probe is the time for the last answer.
func (c *claim) isProbed() bool { return c.usedBy != "" || c.unanswered > probes }

func (c *claim) take() []HolderAction {
	c.held = true
	c.age = 1
	return []HolderAction{{Renew, c.address}, {Announce, c.address}}
}

func (c *claim) keep(hasLease bool) []HolderAction {
	actions := []HolderAction{{Renew, c.address}}
	c.age++
	refreshIsDue := hasLease && c.age%refreshTicks == 0
	if c.age <= burst || refreshIsDue {
		actions = append(actions, HolderAction{Announce, c.address})
	}
	return actions
}

func (c *claim) release() []HolderAction {
	if !c.held {
		return nil
	}
	c.held = false
	return []HolderAction{{Release, c.address}}
}
