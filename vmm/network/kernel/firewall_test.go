package kernel

import (
	"log/slog"
	"net/netip"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// loneFirewall is a firewall in a namespace of its own, which gets no notifications.
type loneFirewall struct {
	*firewall
	t    *testing.T
	host *netnstest.Namespace
}

func newLoneFirewall(t *testing.T, handovers ...netplan.Handover) loneFirewall {
	if _, err := exec.LookPath("nft"); err != nil {
		t.Skip("there is no nft: run scripts/setup")
	}
	t.Parallel()

	self := netplan.Peer{Address: netip.MustParseAddr("10.210.255.1"), Address6: netip.MustParseAddr("fd0b::ff:1")}
	f := &firewall{log: slog.New(slog.DiscardHandler)}
	f.wanted.policy = &policy{self: self, maxConnections: 100, handovers: handovers}
	t.Cleanup(func() {
		if f.conn != nil {
			_ = f.conn.CloseLasting()
		}
	})
	return loneFirewall{f, t, netnstest.New(t)}
}

func (f loneFirewall) mustCommit() {
	if err := f.host.Do(f.commit); err != nil {
		f.t.Fatal(err)
	}
}

// failOnce makes the next request to the kernel fail. The firewall then opens a real connection.
func (f loneFirewall) failOnce() {
	if f.conn != nil {
		_ = f.conn.CloseLasting()
	}
	f.conn = &nftables.Conn{TestDial: func([]netlink.Message) ([]netlink.Message, error) { return nil, unix.ENOMEM }}
}

// expectRetry checks that the rules lack a text now, and get it from later commits.
func (f loneFirewall) expectRetry(text string) {
	hasText := func() bool { return strings.Contains(f.host.Run("nft list ruleset"), text) }
	if hasText() {
		f.t.Fatal("the first attempt has not failed")
	}
	for begin := time.Now(); !hasText(); time.Sleep(200 * time.Millisecond) {
		if time.Since(begin) > 20*time.Second {
			f.t.Fatalf("the rules still lack %q", text)
		}
		f.mustCommit()
	}
}

func TestHandoversAreWrittenAgainAfterFailure(t *testing.T) {
	f := newLoneFirewall(t, netplan.Handover{Address: netip.MustParseAddr("192.0.2.50"), Previous: netip.MustParseAddr("10.210.255.2")})
	f.failOnce()
	f.mustCommit()
	f.expectRetry("chain handover")
}

func TestForeignChainsAreOpenedAgainAfterFailure(t *testing.T) {
	f := newLoneFirewall(t)
	f.mustCommit()

	f.host.Run("nft 'add table ip other; add chain ip other in { type filter hook input priority 0; policy drop; }'")
	f.foreignChanged.Store(true)
	f.failOnce()
	f.mustCommit()
	f.expectRetry("added by Blixard")
}
