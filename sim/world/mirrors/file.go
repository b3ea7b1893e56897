package mirrors

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/blocks"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage/replica"
)

const (
	// closeLimit is how long a host waits for the clean end of a session.
	closeLimit = 5 * time.Second
	// failureTime is how long a host reports a failure of the writer's disk.
	failureTime = 2 * time.Minute
	// retryTime is the pause after a failed session without a guest.
	retryTime = time.Second
)

// file is one of several copies of a volume, and implements blocks.Host.
type file struct {
	*keeper
	machine *world.Machine
	volume  *world.Volume
	rand    *rand.Rand
	daemon  *world.Daemon // as follow has last seen it
	boots   uint64        // also; 0: the machine is off

	user       *world.Dir              // the last VM that has mounted the volume for a session
	startOrder *logv1.ReplicationOrder // from the start or the takeover of that VM
	served     *world.Guest            // of the last session
	isEnding   bool                    // a session has begun, and onEnd has not followed
	retryAt    int64
	failure    error // of the writer's disk
	reporting  bool
	held       []func() // the calls that were due while the block server was frozen

	isHostile, isLying bool // see Disk.SetHostile
	isWatched          bool // see watchForOrphan
}

func (f *file) isRemoved() bool { return f.machine.Volumes[f.volume.UID] != f.volume }

// fault returns why the file can't be believed, or nil.
func (f *file) fault() error {
	_, err := f.volume.Blocks.Fault()
	return err
}

// mayVanish reports whether the cluster has recorded the file, and nothing has it open for a VM.
func (f *file) mayVanish() bool {
	m := f.machine
	record := f.w.Newest.Volumes[f.volume.Name]
	if record.GetUid() != f.volume.UID || f.isRemoved() || m.Busy || m.OpenedBy(record.Uid, "", false) != "" {
		return false
	}
	return slices.ContainsFunc(record.Copies, func(c *logv1.VolumeCopy) bool {
		return c.Mirror.GetMade() && ((c.NodeId == m.ID && c.Copy == f.volume.Copy) || (record.NodeId == m.ID && c.Mirror.InSync))
	})
}

// guest returns the guest that needs a session now, or nil.
func (f *file) guest() *world.Guest {
	if f.user == nil || f.user.Guest == nil || f.user.Guest.Incoming != 0 || f.user.HandedOver != 0 ||
		!slices.ContainsFunc(f.user.Guest.Mounts, func(c *logv1.VolumeConfig) bool { return c.Volume.Uid == f.volume.UID && !c.ReadOnly }) {
		return nil
	}
	return f.user.Guest
}

// follow starts and ends the block servers, according to the machine, its daemon and its guests.
func (f *file) follow() {
	m := f.machine
	c := f.volume.Blocks
	if !m.On || f.isRemoved() {
		if f.boots != 0 {
			c.PowerOff()
		}
		f.boots = 0
		f.daemon = nil
		f.failure = nil
		f.isEnding = false
		f.reporting = false
		f.held = nil
		return
	}
	f.boots = m.Boots
	if f.daemon != m.Daemon {
		if f.daemon != nil {
			c.StopDaemon()
		}
		f.daemon = m.Daemon
		f.failure = nil
		f.reporting = false
	}
	s := c.Session
	g := f.guest()
	isFrozen := s != nil && s.Guest != nil && f.served.Suspended
	f.setFrozen(isFrozen)

	isNeeded := m.Daemon != nil && replica.NeedsSession(c.Order) && m.OpenedBy(f.volume.UID, "", false) == ""
	switch {
	case isFrozen:
		if f.served.Dying || f.served.Dir.Guest != f.served {
			s.Kill() // a frozen block server can't close its session
		}
	case s != nil && s.Guest != nil && f.served.Dying && f.served.Dir.Shim == nil:
		s.Kill() // the block server ends with its shim
	case s != nil && !s.IsClosing && (f.served != g || (g == nil && !isNeeded)):
		s.Close()
		f.RunLater(int64(closeLimit), s.Kill)
	case s != nil || f.isEnding:
	case g != nil && g.Suspended: // its block server is frozen before it has opened the file
	case g != nil && f.served != g:
		c.Update(f.startOrder)
		f.startSession(g)
	case g == nil && isNeeded && f.w.Now >= f.retryAt && f.failure == nil && f.fault() == nil:
		f.startSession(nil)
	}
}

// setFrozen stops or continues the block server of a guest.
func (f *file) setFrozen(isFrozen bool) {
	if s := f.volume.Blocks.Session; s != nil {
		s.IsFrozen = isFrozen
	}
	if isFrozen {
		return
	}

	for _, call := range f.held {
		f.RunLater(0, call)
	}
	f.held = nil
}

// runningGuest presents a simulated guest as the user of a replicated volume (blocks.Guest).
type runningGuest struct{ *world.Guest }

func (g runningGuest) MayWrite() bool {
	return g.Dir.Guest == g.Guest && g.Executes() && !g.Paused
}

func (f *file) startSession(g *world.Guest) {
	w := f.w
	m := f.machine
	v := f.volume
	world.Emit(w, SessionStarting{Machine: m, Volume: v, Guest: g})
	w.TraceText(m, fmt.Sprintf("a session of volume %s (%s) begins, with a guest: %t", v.Name, v.UID, g != nil))
	w.CountEvent("SessionStarted")
	var guest blocks.Guest
	if g != nil {
		guest = runningGuest{g}
	}
	f.served = g
	f.isEnding = true
	v.HasSessions = true
	s := v.Blocks.StartSession(guest, f.onEnd)
	if after, killed := w.DrawFailpoint("SessionKilled", m.Place(), 5*w.Rates.CopyFails, 0, 20*time.Second); killed {
		f.RunLater(int64(after), s.Kill)
	}
}

// onEnd ends the guest of a session, and reports a failure of the disk.
func (f *file) onEnd(err error) {
	f.w.TraceText(f.machine, fmt.Sprintf("the session of volume %s (%s) ends: %v", f.volume.Name, f.volume.UID, err))
	world.Emit(f.w, SessionEnded{UID: f.volume.UID, Err: err})
	f.isEnding = false
	if err != nil {
		f.retryAt = f.w.Now + int64(retryTime)
		f.RunLater(int64(retryTime), f.follow)
	}
	if errors.Is(err, blocks.ErrIO) || errors.Is(err, blocks.ErrFull) {
		failure := fmt.Errorf("the disk has failed: %w", err)
		f.failure = failure
		f.RunLater(int64(failureTime), func() {
			if errors.Is(f.failure, failure) {
				f.failure = nil
				f.Changed()
				f.follow()
			}
		})
	}
	if g := f.served; g != nil && g == f.guest() {
		g.TerminateWith(shim.Status{Code: 1})
	}
	f.Changed()
	f.follow()
}

func (f *file) BootTime() int64    { return f.w.Now }
func (f *file) Random() *rand.Rand { return f.rand }

func (f *file) RunLater(after int64, call func()) {
	m := f.machine
	boots := f.machine.Boots
	m.RunLater(after, func() {
		switch {
		case !m.On || m.Boots != boots:
		case f.volume.Blocks.Session != nil && f.volume.Blocks.Session.IsFrozen:
			f.held = append(f.held, call)
		case m.IsAsleep():
			f.RunLater(min(m.AsleepUntil-f.w.Now, int64(time.Second)), call)
		case m.IsDiskHung():
			f.RunLater(int64(time.Second)-f.w.Now%int64(time.Second), call) // the same time for all keeps their order
		default:
			call()
		}
	})
}

func (f *file) Draw(name string, lo, hi time.Duration) (time.Duration, bool) {
	rate := f.w.Rates.CopyStreams
	if name == "CopyFull" || name == "CopyFails" || name == "SyncFails" {
		rate = f.w.Rates.CopyFails / 10
	}
	return f.w.DrawFailpoint(name, f.machine.Place(), rate, lo, hi)
}

func (f *file) Find(p *logv1.CopyPeer) *blocks.Copy {
	m := f.w.ByAddress(p.Address)
	if m == nil || m.Volumes[f.volume.UID] == nil {
		return nil
	}
	return m.Volumes[f.volume.UID].Blocks
}

func (f *file) Reaches(other blocks.Host) bool {
	from := f.machine
	to := other.(*file).machine
	net := f.w.Net
	clogged := max(net.Clog[world.Link{From: from.Index, To: to.Index}], net.Clog[world.Link{From: to.Index, To: from.Index}])
	if to.IsDiskHung() {
		return false
	}
	return to.On && !to.IsAsleep() && (to.Daemon == nil || !to.Daemon.Paused) && net.IsConnected(from.Index, to.Index) && clogged <= f.w.Now
}

func (f *file) Changed() {
	if d := f.machine.Daemon; d != nil && !f.reporting {
		f.reporting = true
		d.RunLater(chance.Uniform(f.rand, 100*time.Microsecond, 20*time.Millisecond), func() {
			f.reporting = false
			d.ReportVolumes()
		})
	}
}
