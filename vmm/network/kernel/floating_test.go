package kernel_test

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/links"
	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/shim/lease"
	"github.com/blixard/blixard/vmm/testtier"
)

var floatingAddresses = []string{netnstest.Address(50), netnstest.Address6(50)}

// floatingWorld returns two hosts, and a guest that publishes port 80. The first host holds floatingAddresses.
func floatingWorld(t *testing.T) *world {
	w := newWorld(t, 2)
	w.hosts[1].addGuest("web", "default", publish("", 80)...)
	w.assign(w.hosts[0])
	w.hosts[0].extendLease(time.Hour)
	w.push()
	w.reachesWeb()
	return w
}

// assign gives floatingAddresses to a host. The table is changed, but not pushed.
func (w *world) assign(h *host) {
	w.table.FloatingAddresses = nil
	for _, a := range floatingAddresses {
		w.table.FloatingAddresses = append(w.table.FloatingAddresses, &logv1.FloatingAddress{Address: a, Uid: a, NodeId: h.id, Verified: true})
	}
}

func (w *world) reachesWeb() {
	w.t.Helper()
	for _, a := range floatingAddresses {
		w.reaches(w.outside, at(a, 80), "web")
	}
}

func (h *host) extendLease(d time.Duration) { h.client.ExtendLease(int64(lease.Now()) + int64(d)) }

// held returns how many of floatingAddresses the host has.
func (h *host) held() (n int) {
	shown := h.Run("ip addr show dev eth0")
	for _, a := range floatingAddresses {
		n += strings.Count(shown, a+"/")
	}
	return n
}

func (h *host) awaitHeld(want int) {
	h.w.t.Helper()
	h.w.eventually(fmt.Sprintf("host %d", h.id), func() error {
		if got := h.held(); got != want {
			return fmt.Errorf("it has %d floating addresses, want %d", got, want)
		}
		return nil
	})
}

// awaitAnnounced waits until the client's cache has the host's MAC address. The client sends nothing meanwhile.
func (h *host) awaitAnnounced() {
	h.w.t.Helper()
	mac := strings.Fields(h.Run("ip -br link show eth0"))[2]
	for _, a := range floatingAddresses {
		h.w.eventually("the announcement of "+a, func() error {
			if entry := h.w.outside.Run("ip neigh show %s", a); !strings.Contains(entry, mac) {
				return fmt.Errorf("the client has %q, want %s", entry, mac)
			}
			return nil
		})
	}
}

func TestFloatingAddressIsHandedOver(t *testing.T) {
	w := floatingWorld(t)
	first := w.hosts[0]
	second := w.hosts[1]
	w.outside.Run("cd /proc/sys/net; echo 3600 | tee ipv?/neigh/eth0/delay_first_probe_time") // only an announcement changes the cache
	w.assign(second)
	second.extendLease(time.Hour)
	w.push()
	second.awaitAnnounced()
	first.awaitHeld(0)
	w.reachesWeb()
	w.must(second.client.Leave())
	if n := second.held(); n != 0 {
		t.Errorf("a host that has left has %d floating addresses", n)
	}
}

func TestFloatingAddressOffersPortThatItsHostUses(t *testing.T) {
	w := floatingWorld(t)
	h := w.hosts[0]
	w.serveEcho(h.Namespace, "program", ":80")
	w.reaches(w.outside, at(h.address(), 80), "program")
	w.reachesWeb()
	w.reaches(h.Namespace, at(floatingAddresses[0], 80), "web")
}

func TestFloatingAddressIsNotTheHostsOwn(t *testing.T) {
	w := floatingWorld(t)
	h := w.hosts[0]
	w.must(h.Do(func() error {
		addresses, _ := links.Addresses()
		routes, _ := links.Routes()
		if all := fmt.Sprint(addresses, routes); strings.Contains(all, "50/") || !strings.Contains(all, h.address()+"/") {
			return fmt.Errorf("the host reports %s", all)
		}
		return nil
	}))
	for _, to := range []string{internet, internet6, netnstest.Address(51), netnstest.Address6(51)} {
		if route := strings.Fields(h.Run("ip route get %s", to)); slices.Contains(floatingAddresses, route[slices.Index(route, "src")+1]) {
			t.Errorf("the host sends from a floating address: %v", route)
		}
	}
}

func TestOnlyHolderWithoutLeaseYields(t *testing.T) {
	w := floatingWorld(t)
	first := w.hosts[0]
	second := w.hosts[1]
	w.assign(second)
	second.extendLease(time.Hour)
	w.push(second)
	second.awaitHeld(2)
	time.Sleep(2 * time.Second) // each host receives the announcements of the other
	if first.held() != 2 || second.held() != 2 {
		t.Fatal("a holder with a lease has yielded")
	}
	first.extendLease(0)
	first.awaitHeld(0)
	second.awaitAnnounced()
	w.reachesWeb()
}

func TestFloatingAddressOutlivesDaemonButNotHungHost(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	w := floatingWorld(t)
	h := w.hosts[0]
	h.extendLease(0)
	w.push()
	h.client.Close()
	for range netplan.FloatingLifetimeSeconds + 2 {
		time.Sleep(time.Second)
		if h.held() != 2 {
			t.Fatal("the address has ended without a daemon and a lease")
		}
	}
	pid := h.routerPID()
	h.startDaemon()
	testtier.StopProcess(t, pid)
	defer syscall.Kill(pid, syscall.SIGCONT)
	h.awaitHeld(0)
	w.must(syscall.Kill(pid, syscall.SIGCONT))
	w.reachesWeb()
}

func TestProbeFindsMachineWithAddress(t *testing.T) {
	w := newWorld(t, 1)
	h := w.hosts[0]
	mac := strings.Fields(w.outside.Run("ip -br link show eth0"))[2]
	want := []string{mac, mac, "", ""}
	for i, a := range append([]string{netnstest.Address(outsideNumber), netnstest.Address6(outsideNumber)}, floatingAddresses...) {
		w.table.FloatingAddresses = append(w.table.FloatingAddresses, &logv1.FloatingAddress{Address: a, Uid: fmt.Sprint(i), NodeId: h.id})
	}
	h.extendLease(time.Hour)
	w.push()
	w.eventually("the results of the probes", func() error {
		reports := h.report.Load().GetFloating()
		if len(reports) != len(want) || slices.ContainsFunc(reports, func(r *logv1.FloatingReport) bool { return r.Held || r.UsedBy != want[r.Uid[0]-'0'] }) {
			return fmt.Errorf("the host reports %v", reports)
		}
		return nil
	})
	if h.held() != 0 {
		t.Error("the host has taken an address that is not verified")
	}
}
