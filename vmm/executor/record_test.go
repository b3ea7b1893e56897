package executor

import (
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

const (
	none  = logv1.LeaseClass_LEASE_CLASS_NONE
	long  = logv1.LeaseClass_LEASE_CLASS_LONG
	short = logv1.LeaseClass_LEASE_CLASS_SHORT
)

// The recorded lease is never shorter than the one that the shim reports.
func TestReconcileLeaseFollowsShim(t *testing.T) {
	page := func(ms uint32) string {
		l := leases{dir: "/run/x/leases"}
		return l.pagePath(shim.Host{ID: "1", Generation: 1, Boot: "01234567-89ab-cdef-0123-456789abcdef", Epoch: 3}, ms)
	}
	was := leaseBinding{short, 15000, 3, page(15000)}
	next := leaseBinding{long, 3600000, 3, page(3600000)}
	for name, c := range map[string]struct {
		next *leaseBinding
		page string
		want leaseBinding
	}{
		"without a pending change the lease stays":       {nil, was.Page, was},
		"a change that the shim lacks stays pending":     {&next, was.Page, was},
		"a change that the shim has applied is recorded": {&next, next.Page, next},
		"an unrecorded change is adopted from the shim":  {nil, next.Page, leaseBinding{long, 3600000, 3, next.Page}},
		"a shim without a page has no lease":             {&next, "", leaseBinding{Lease: none}},
	} {
		r := record{Lease: was, Next: c.next}
		r.reconcileLease(shim.State{Page: c.page, Host: shim.Host{Epoch: 3}})
		// A Rebind that has not taken effect stays pending.
		if r.Lease != c.want || (r.Next != nil) != (c.next != nil && c.page != next.Page) {
			t.Errorf("%s: %+v, %v", name, r.Lease, r.Next)
		}
	}
	if (&leases{}).pagePath(shim.Host{}, 0) != "" {
		t.Error("no lease has a page")
	}
	if pageMs("/x/rubbish") != 0 {
		t.Error("rubbish has a length")
	}
}

func TestRunDirectoriesLeaveRoomForSockets(t *testing.T) {
	l := newLayout(&Config{ClusterID: strings.Repeat("c", 500), HostID: strings.Repeat("h", 500), RunRoot: "/run/user/4294967295/blixard"})
	path, err := vmdir.SocketPath(l.runOf(strings.Repeat("u", 128)))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{driver.QMPSocket, driver.ConsoleSocket, driver.AgentSocket} {
		if len(name) > len(vmdir.Socket) {
			t.Errorf("%s is longer than what was checked: %s", name, path)
		}
	}
	a := hostfs.ShortHash(12, "ab", "c")
	b := hostfs.ShortHash(12, "a", "bc")
	if a == b {
		t.Error("two identities have one run directory")
	}
	l = newLayout(&Config{RunRoot: "/" + strings.Repeat("r", 80)})
	if err := l.createDirs("boot"); err == nil || !strings.Contains(err.Error(), "too long") {
		t.Error(err)
	}
}
