package world

import (
	"time"

	"github.com/blixard/blixard/sim/mutants/mutant"
	"github.com/blixard/blixard/sim/world/crashpoint"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/vmrecord"
)

// shimRequest is an open request to a shim.
type shimRequest struct {
	uid     string
	action  vmm.Action
	shim    uint64
	request string
	next    vmrecord.Lease // of a Rebind
	refusal string         // the error of the Rebind that this Status follows
}

func pageDir(h shim.Host) string { return "/run/blixard/" + h.ID }

func pagePath(h shim.Host, ms uint32) string { return vmrecord.PagePath(pageDir(h), h, ms) }

// rebindLease asks the shim to switch to another lease page. Until the shim responds, either lease
// may be in effect. This holds even if the daemon is killed, because the shim still reads its
// socket.
func (d *Daemon) rebindLease(a vmm.Action, dir *Dir) {
	uid := a.Instance.UID
	if !d.Machine.checkExit(dir) {
		d.finishAction(uid, a.ID, "the VM is not running")
		return
	}

	next := vmrecord.LeaseFor(a, pageDir(a.Host))
	if err := dir.BeginRebind(next, d.Machine.storeOf(dir)); err != nil {
		d.finishAction(uid, a.ID, err.Error())
		return
	}
	if dir.Shim == nil || dir.isCutOff {
		d.Machine.NotifyChange(dir)
		d.finishAction(uid, a.ID, "the shim does not respond")
		return
	}

	d.askShim(dir, a, next, shim.Request{Type: shim.MsgRebind, Page: next.Page})
	d.scheduleTimeout(a, 3*time.Second)
}

// askShim sends a request to a shim on behalf of an action.
func (d *Daemon) askShim(dir *Dir, a vmm.Action, next vmrecord.Lease, request shim.Request) {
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
		dir.SettleRebind(s.Logic.State())
		m.saveRecord(dir)
		d.finishAction(asked.uid, out.ID, asked.refusal)
	case out.Error == "":
		dir.ConfirmRebind(asked.next)
		m.saveRecord(dir)
		d.finishAction(asked.uid, out.ID, "")
	case !vmrecord.IsFinalRefusal(out.Error):
		d.finishAction(asked.uid, out.ID, out.Error)
	default:
		d.askShim(dir, asked.action, asked.next, shim.Request{Type: shim.MsgStatus})
		d.conns[d.nextConn].refusal = out.Error
	}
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
