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
	class := a.Assignment.GetLease()
	if class <= logv1.LeaseClass_LEASE_CLASS_NONE {
		return Lease{Class: logv1.LeaseClass_LEASE_CLASS_NONE}
	}

	ms := a.Assignment.GetLeaseMs()
	return Lease{
		Class: class,
		Ms:    ms,
		epoch: a.Host.Epoch,
		Page:  pagePath(a.Host, ms),
	}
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

	// Several requests may be open, so remember the loosest class and the longest lease among them.
	next := leaseOf(a)
	if dir.nextLease == nil || next.Class <= dir.nextLease.Class {
		dir.nextLease = &next
	}
	dir.pendingMs = max(dir.pendingMs, next.Ms)

	d.askShim(dir, a, next, shim.Request{Type: shim.MsgRebind, Page: next.Page})
	d.scheduleTimeout(a, 3*time.Second)
}

// askShim sends a request to a shim on behalf of an action.
func (d *Daemon) askShim(dir *Dir, a vmm.Action, next Lease, request shim.Request) {
	d.nextConn++
	d.conns[d.nextConn] = &shimRequest{
		uid:     dir.UID,
		action:  a,
		shim:    dir.Shim.pid,
		next:    next,
		request: request.Type,
	}

	request.V = 1
	request.ID = a.ID
	dir.Shim.queueInput(shim.Input{Kind: shim.Asked, Conn: d.nextConn, Request: request})
}

// shimReply handles a shim's response, if the daemon that asked is still running.
func (m *Machine) shimReply(s *Shim, out shim.Output) {
	d := m.Daemon
	if d == nil {
		return
	}

	asked := d.conns[out.Conn]
	if asked == nil || asked.shim != s.pid || asked.action.ID != out.ID {
		return
	}
	delete(d.conns, out.Conn)
	if !d.actions[asked.uid].isExecuting(out.ID) {
		return // the action has timed out
	}

	dir := s.Dir
	m.NotifyChange(dir)
	switch {
	case asked.request == shim.MsgStatus:
		dir.resolveLease(s.Logic.State())
		dir.nextLease = nil
		dir.pendingMs = 0
		d.finishAction(asked.uid, out.ID, asked.refusal)
	case out.Error == "":
		dir.Lease = asked.next
		dir.nextLease = nil
		dir.pendingMs = 0
		d.finishAction(asked.uid, out.ID, "")
	case strings.HasPrefix(out.Error, shim.ErrorPhase):
		d.finishAction(asked.uid, out.ID, out.Error)
	default:
		// A shim handles requests in order, so its status shows the result of all earlier ones.
		d.askShim(dir, asked.action, asked.next, shim.Request{Type: shim.MsgStatus})
		d.conns[d.nextConn].refusal = out.Error
	}
}

// resolveLease records the lease that the shim reports as being in effect.
func (d *Dir) resolveLease(state shim.State) {
	if d.nextLease != nil && d.nextLease.Page == state.Page {
		d.Lease = *d.nextLease
		d.nextLease = nil
	}
	if d.Lease.Page == state.Page {
		return
	}

	// The page is unknown, so assume the least strict class.
	d.Lease = Lease{Class: logv1.LeaseClass_LEASE_CLASS_NONE}
	if state.Page != "" {
		d.Lease = Lease{
			Class: logv1.LeaseClass_LEASE_CLASS_LONG,
			Ms:    PageMs(state.Page),
			epoch: state.Host.Epoch,
			Page:  state.Page,
		}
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

// extendLeases deletes the unused lease pages, and writes the others.
func (d *Daemon) extendLeases(a vmm.Action) {
	m := d.Machine
	if m.crashesAt(crashpoint.Extend.Before) {
		return
	}
	defer m.crashesAt(crashpoint.Extend.After)

	now := uint64(m.BootTime())
	for _, ms := range a.Unused {
		path := pagePath(a.Host, ms)
		Emit(m.w, PageDeleting{m, path})
		delete(m.Pages, path)
	}

	if mutant.On("OldEpochExtended") {
		m.extendEarlierEpochs(a)
	}
	for _, lease := range a.Leases {
		m.writePage(a.Host, lease, now)
	}
}

// writePage creates or extends a lease page. As in package lease, a page remembers a deadline that has passed before its
// extension.
func (m *Machine) writePage(host shim.Host, lease vmm.Lease, now uint64) {
	path := pagePath(host, lease.Length)
	page := m.Pages[path]
	if page == nil {
		page = &shim.Page{
			Host:     host,
			Lease:    uint64(lease.Length) * 1e6,
			Deadline: uint64(lease.Deadline),
		}
		m.Pages[path] = page
		Emit(m.w, PageWritten{m, page, 0})
		return
	}

	oldDeadline := page.Deadline
	page.Deadline = max(oldDeadline, uint64(lease.Deadline))
	if oldDeadline <= now && page.Deadline > oldDeadline {
		page.LapsedAt = oldDeadline
		m.w.CountEvent("LapsedExtend")
	}
	Emit(m.w, PageWritten{m, page, oldDeadline})
}

// hasLapsed reports whether the end of its lease explains why a shim has ended without a record.
func (m *Machine) hasLapsed(dir *Dir) bool {
	if dir.state == nil {
		return false
	}
	if dir.suspension.Since != 0 {
		return true
	}

	page := m.Pages[dir.state.Page]
	if page == nil {
		return false
	}

	// A lapse that the shim has survived explains nothing.
	lastSignOfLife := max(dir.state.Started, dir.announcedAt)
	return page.Deadline <= uint64(m.BootTime()) || page.LapsedAt > lastSignOfLife
}
