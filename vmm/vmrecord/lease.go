package vmrecord

import (
	"path"
	"strconv"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// A Rebind moves a live instance to another lease. A shim may execute the request long after its daemon has timed out
// or was killed, so only an answer ends the doubt:
//
//	BeginRebind ──► the request ──┬─► success ──► ConfirmRebind
//	                              ├─► a final refusal ──► the shim's status ──► SettleRebind
//	                              └─► anything else: both leases count, also for the next daemon

// Lease is the lease that limits how long an instance may run. A lower class is a looser lease.
type Lease struct {
	Class logv1.LeaseClass `json:"lease"`
	Ms    uint32           `json:"ms,omitempty"`
	// Epoch of the page, and its path.
	Epoch uint64 `json:"epoch,omitempty"`
	Page  string `json:"page,omitempty"`
}

const nanosPerMs = 1_000_000

// PagePath returns the path in pageDir of the page for an epoch and a lease length. For ms 0, which means no lease, it
// returns "".
func PagePath(pageDir string, host shim.Host, ms uint32) string {
	if ms == 0 {
		return ""
	}
	return path.Join(pageDir, shim.PageName(shim.Page{Host: host, Lease: uint64(ms) * nanosPerMs}))
}

// PageMs returns the lease length in a result of PagePath, or 0.
func PageMs(page string) uint32 {
	name := strings.TrimSuffix(page, "ns.lease")
	lastField := name[strings.LastIndexByte(name, '-')+1:]
	ns, err := strconv.ParseUint(lastField, 10, 64)
	if err != nil {
		return 0
	}
	return uint32(ns / nanosPerMs)
}

// LeaseFor returns the lease that an action's assignment requires.
func LeaseFor(action vmm.Action, pageDir string) Lease {
	lease := Lease{Class: action.Assignment.GetLease()}
	if lease.Class > logv1.LeaseClass_LEASE_CLASS_NONE {
		lease.Ms = action.Assignment.GetLeaseMs()
		lease.Epoch = action.Host.Epoch
		lease.Page = PagePath(pageDir, action.Host, lease.Ms)
	}
	return lease
}

// BeginRebind records that the instance may get another lease. The shim may be asked only after a success.
func (r *Record) BeginRebind(wanted Lease, store Store) error {
	// Several requests may be open, so the record has the loosest class and the longest lease among them.
	next := *r
	if r.Next == nil || wanted.Class <= r.Next.Class {
		next.Next = &wanted
	}
	next.PendingMs = max(r.PendingMs, wanted.Ms)
	return r.commit(next, store)
}

// ConfirmRebind records the lease that the shim has accepted. A shim handles requests in order, so no earlier one is open.
func (r *Record) ConfirmRebind(accepted Lease) {
	r.Lease = accepted
	r.Next = nil
	r.PendingMs = 0
}

// IsFinalRefusal reports whether a shim's error refuses a request, and not just because the shim is starting, ending or
// busy with another Rebind.
func IsFinalRefusal(text string) bool { return !strings.HasPrefix(text, shim.ErrorPhase) }

// SettleRebind records the lease in the status that a shim has returned after a final refusal.
func (r *Record) SettleRebind(status shim.State) {
	r.followShim(status)
	r.ConfirmRebind(r.Lease)
}

// followShim sets Lease to the lease that the shim reports. Next is kept unless it is in effect, because a Rebind from
// this or an earlier daemon may still arrive.
func (r *Record) followShim(state shim.State) {
	if r.Next != nil && r.Next.Page == state.Page {
		r.Lease = *r.Next
		r.Next = nil
	}
	if r.Lease.Page == state.Page {
		return
	}

	// The page is not in the record. Assuming the loosest lease is safe.
	if state.Page == "" {
		r.Lease = Lease{Class: logv1.LeaseClass_LEASE_CLASS_NONE}
		return
	}
	r.Lease = Lease{
		Class: logv1.LeaseClass_LEASE_CLASS_LONG,
		Ms:    PageMs(state.Page),
		Epoch: state.Host.Epoch,
		Page:  state.Page,
	}
}

// LooserLease returns the lease with the loosest class that may be in effect.
func (r *Record) LooserLease() Lease {
	if r.Next != nil && r.Next.Class < r.Lease.Class {
		return *r.Next
	}
	return r.Lease
}

// describeLease adds the leases that may be in effect to the report of a live instance.
func (r *Record) describeLease(report *vmm.Report) {
	looser := r.LooserLease()
	report.Lease = max(looser.Class, logv1.LeaseClass_LEASE_CLASS_NONE) // a lost record has no class
	report.LeaseMs = looser.Ms
	report.Epoch = looser.Epoch

	// The lease with the looser class may be the shorter one.
	report.PendingLeaseMs = r.PendingMs
	if looser != r.Lease {
		report.PendingLeaseMs = max(r.PendingMs, r.Lease.Ms)
	}
}
