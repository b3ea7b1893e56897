package world

import (
	"strconv"
	"strings"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/mutants/mutant"
	"github.com/blixard/blixard/sim/world/crashpoint"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// shimRequest is an open request to a shim.
type shimRequest struct {
	uid     string
	action  vmm.Action
	shim    uint64
	request string
	next    Lease  // of a Rebind
	refusal string // the error of the Rebind that this Status follows
}

// Lease is the lease that limits how long an instance may run.
type Lease struct {
	Class logv1.LeaseClass
	Ms    uint32
	epoch uint64
	Page  string
}

// leaseOf returns the lease that an action's assignment requires.
func leaseOf(a vmm.Action) Lease {
	as := a.Assignment
	if as.GetLease() <= logv1.LeaseClass_LEASE_CLASS_NONE {
		return Lease{Class: logv1.LeaseClass_LEASE_CLASS_NONE}
	}
	return Lease{as.GetLease(), as.GetLeaseMs(), a.Host.Epoch, pagePath(a.Host, as.GetLeaseMs())}
}

func pagePath(h shim.Host, ms uint32) string {
	return "/run/blixard/" + h.ID + "/" + shim.PageName(shim.Page{Host: h, Lease: uint64(ms) * 1e6})
}

// LooserLease returns the less strict of an instance's current and requested leases.
func (d *Dir) LooserLease() Lease {
	if d.nextLease != nil && d.nextLease.Class < d.Lease.Class {
		return *d.nextLease
	}
	return d.Lease
}

// rebindLease asks the shim to switch to another lease page. Until the shim responds, either lease
// may be in effect. This holds even if the daemon is killed, because the shim still reads its
// socket.
func (d *Daemon) rebindLease(a vmm.Action, dir *Dir) {
	switch {
	case dir == nil || dir.Shim == nil:
		d.finishAction(a.Instance.UID, a.ID, "no shim to rebind")
		return
	case dir.start.Instance != a.Instance:
		d.finishAction(a.Instance.UID, a.ID, "another instance is alive: "+dir.start.Instance.String())
		return
	}
	next := leaseOf(a)
	if dir.nextLease == nil || next.Class <= dir.nextLease.Class {
		dir.nextLease = &next
	}
	dir.pendingMs = max(dir.pendingMs, next.Ms)
	d.askShim(dir, a, next, shim.Request{Type: shim.MsgRebind, Page: next.Page})
	d.Machine.w.push(queued{
		at: d.Machine.w.Now + int64(3*time.Second), kind: evTimeout, m: d.Machine, owner: d.PID, n: a.ID, ref: d.actions[a.Instance.UID],
	})
}

// askShim sends a request to a shim on behalf of an action.
func (d *Daemon) askShim(dir *Dir, a vmm.Action, next Lease, r shim.Request) {
	d.nextConn++
	d.conns[d.nextConn] = &shimRequest{uid: dir.UID, action: a, shim: dir.Shim.pid, next: next, request: r.Type}
	r.V = 1
	r.ID = a.ID
	dir.Shim.queueInput(shim.Input{Kind: shim.Asked, Conn: d.nextConn, Request: r})
}

// shimReply handles a shim's response, if the daemon that asked is still running.
func (m *Machine) shimReply(s *Shim, out shim.Output) {
	d := m.Daemon
	if d == nil {
		return
	}
	q := d.conns[out.Conn]
	if q == nil || q.shim != s.pid || q.action.ID != out.ID {
		return
	}
	delete(d.conns, out.Conn)
	dir := s.Dir
	o := d.actions[q.uid]
	if o == nil || !o.busy || len(o.queue) == 0 || o.queue[0].ID != out.ID {
		return // the action has timed out
	}
	m.NotifyChange(dir)
	switch {
	case q.request == shim.MsgStatus:
		dir.resolveLease(s.Logic.State())
		dir.nextLease = nil
		dir.pendingMs = 0
		d.finishAction(q.uid, out.ID, q.refusal)
	case out.Error == "":
		dir.Lease = q.next
		dir.nextLease = nil
		dir.pendingMs = 0
		d.finishAction(q.uid, out.ID, "")
	case strings.HasPrefix(out.Error, shim.ErrorPhase):
		d.finishAction(q.uid, out.ID, out.Error)
	default:
		// A shim handles requests in order, so its status shows the result of all earlier ones.
		d.askShim(dir, q.action, q.next, shim.Request{Type: shim.MsgStatus})
		d.conns[d.nextConn].refusal = out.Error
	}
}

// resolveLease records the lease that the shim reports as being in effect.
func (d *Dir) resolveLease(st shim.State) {
	if d.nextLease != nil && d.nextLease.Page == st.Page {
		d.Lease = *d.nextLease
		d.nextLease = nil
	}
	if d.Lease.Page == st.Page {
		return
	}
	// The page is unknown, so assume the least strict class.
	d.Lease = Lease{Class: logv1.LeaseClass_LEASE_CLASS_NONE}
	if st.Page != "" {
		d.Lease = Lease{logv1.LeaseClass_LEASE_CLASS_LONG, PageMs(st.Page), st.Host.Epoch, st.Page}
	}
}

// PageMs returns the length of the lease in the path of a page, in milliseconds.
func PageMs(path string) uint32 {
	name := strings.TrimSuffix(path, "ns.lease")
	ns, err := strconv.ParseUint(name[strings.LastIndexByte(name, '-')+1:], 10, 64)
	if err != nil {
		panic("sim: a page's name: " + path)
	}
	return uint32(ns / 1e6)
}

// extendLeases writes the lease pages. As in package lease, a page remembers a deadline that has passed before its extension.
func (d *Daemon) extendLeases(a vmm.Action) {
	if d.Machine.crashesAt(crashpoint.Extend.Before) {
		return
	}
	defer d.Machine.crashesAt(crashpoint.Extend.After)
	m := d.Machine
	now := uint64(d.Machine.BootTime())
	for _, ms := range a.Unused {
		Emit(m.w, PageDeleting{m, pagePath(a.Host, ms)})
		delete(m.Pages, pagePath(a.Host, ms))
	}
	if mutant.On("OldEpochExtended") {
		m.extendEarlierEpochs(a)
	}
	for _, l := range a.Leases {
		path := pagePath(a.Host, l.Length)
		p := m.Pages[path]
		if p == nil {
			p = &shim.Page{Host: a.Host, Lease: uint64(l.Length) * 1e6, Deadline: uint64(l.Deadline)}
			m.Pages[path] = p
			Emit(m.w, PageWritten{m, p, 0})
			continue
		}

		old := p.Deadline
		p.Deadline = max(old, uint64(l.Deadline))
		if old <= now && p.Deadline > old {
			p.LapsedAt = old
			m.w.CountEvent("LapsedExtend")
		}
		Emit(m.w, PageWritten{m, p, old})
	}
}

// hasLapsed reports whether the end of its lease explains why a shim has ended without a record.
func (m *Machine) hasLapsed(d *Dir) bool {
	if d.state == nil {
		return false
	}
	if d.suspension.Since != 0 {
		return true
	}

	// A lapse that the shim has survived explains nothing.
	p := m.Pages[d.state.Page]
	return p != nil && (p.Deadline <= uint64(m.BootTime()) || p.LapsedAt > max(d.state.Started, d.announcedAt))
}
