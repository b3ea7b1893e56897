package netplan_test

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/netplan"
)

var address = netip.MustParseAddr("192.0.2.50")

// host is a holder with its kernel. The clock counts ticks.
type host struct {
	*netplan.Holder
	t     *testing.T
	node  uint64
	now   int64
	holds bool
}

func newHost(t *testing.T, node uint64) *host {
	return &host{Holder: netplan.NewHolder(node), t: t, node: node}
}

// do carries out actions, and returns them as letters.
func (h *host) do(actions []netplan.HolderAction) (letters string) {
	for _, a := range actions {
		h.holds = a.Verb == netplan.Renew || (h.holds && a.Verb != netplan.Release)
		letters += map[netplan.HolderVerb]string{netplan.Renew: "+", netplan.Release: "-", netplan.Announce: "A", netplan.Probe: "P"}[a.Verb]
	}
	return letters
}

func (h *host) assign(verified bool, leaseTicks int64) string {
	row := &logv1.FloatingAddress{Address: address.String(), Uid: "1", NodeId: h.node, Verified: verified}
	return h.do(h.Update(h.now, []*logv1.FloatingAddress{row}, h.now+leaseTicks))
}

func (h *host) ticks(n int) (each []string) {
	for range n {
		var configured []netip.Addr
		h.now++
		if h.holds {
			configured = append(configured, address)
		}
		each = append(each, h.do(h.Tick(h.now, configured)))
	}
	return each
}

func (h *host) answer() string { return h.do(h.Answer(h.now, address, "mac")) }

func (h *host) reports() (list []string) {
	for _, r := range h.Reports() {
		list = append(list, fmt.Sprintf("held=%v by=%s", r.Held, r.UsedBy))
	}
	return list
}

func (h *host) want(got any, want string) {
	h.t.Helper()
	if fmt.Sprint(got) != want {
		h.t.Errorf("at tick %d: got %v, want %s", h.now, got, want)
	}
}

func TestNewAddressIsOnlyProbed(t *testing.T) {
	h := newHost(t, 5)
	h.want(h.assign(false, 100), "")
	h.want(h.ticks(3), "[P P P]")
	h.want(h.reports(), "[]")
	h.want(h.ticks(2), "[P ]")
	h.want(h.reports(), "[held=false by=]")
	h.want(h.assign(true, 100), "+A")
	h.want(h.reports(), "[held=true by=]")
}

func TestAnsweredProbeIsReported(t *testing.T) {
	h := newHost(t, 5)
	h.assign(false, 100)
	h.ticks(1)
	h.want(h.answer(), "")
	h.want(h.ticks(2), "[ ]")
	h.want(h.reports(), "[held=false by=mac]")
}

func TestFailedProbeDoesNotCount(t *testing.T) {
	h := newHost(t, 5)
	h.assign(false, 100)
	for range 10 {
		h.want(h.ticks(1), "[P]")
		h.Fail(netplan.HolderAction{Verb: netplan.Probe, Address: address})
	}
	h.want(h.reports(), "[]")
}

func TestHolderWithLeaseNeverYields(t *testing.T) {
	h := newHost(t, 5)
	h.assign(true, 100)
	h.want(h.ticks(6), "[+A +A + +A + +]")
	h.want(h.answer(), "")
	h.want(h.ticks(4), "[+A +A +A +]")
	h.want(h.do(h.Update(h.now, nil, h.now+100)), "-")
}

func TestHolderWithoutLeaseYieldsAtFirstAnswer(t *testing.T) {
	h := newHost(t, 5)
	h.assign(true, 3)
	h.want(h.ticks(6), "[+A +A +P +P +P +P]")
	h.want(h.answer(), "-")
	for range 10 {
		h.want(h.ticks(1), "[P]")
		h.answer()
	}
	h.want(h.ticks(4), "[P P P +AP]")
}

func TestHostProbesBeforeItTakesExpiredAddress(t *testing.T) {
	h := newHost(t, 5)
	h.assign(true, 15)
	h.now = 60
	h.holds = false
	h.want(h.ticks(2), "[P P]")
}

func TestNewProcessAdoptsOnlyAssignedAddress(t *testing.T) {
	h := newHost(t, 5)
	h.holds = true
	h.assign(true, 0)
	h.want(h.ticks(1), "[+AP]")
	h.Holder = netplan.NewHolder(h.node)
	h.want(h.ticks(1), "[-]")
}

// The probes of two hosts cross, so both get an answer.
func TestOneOfTwoHostsWithoutLeaseKeepsAddress(t *testing.T) {
	hosts := []*host{newHost(t, 1), newHost(t, 2)}
	for _, h := range hosts {
		h.assign(true, 1)
	}
	for range 20 {
		hosts[0].ticks(1)
		hosts[1].ticks(1)
		for i, otherHolds := range []bool{hosts[1].holds, hosts[0].holds} {
			if otherHolds {
				hosts[i].answer()
			}
		}
	}
	if got := []bool{hosts[0].holds, hosts[1].holds}; !slices.Equal(got, []bool{true, false}) {
		t.Errorf("the hosts hold the address: %v", got)
	}
}
