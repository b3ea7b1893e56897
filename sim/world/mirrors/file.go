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
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/shim"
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

	desired    *logv1.DesiredVolume // the last one that followDesired has passed on
	stored     stored
	largestMiB uint64   // that the volume has had
	lock       vfs.File // of the label, or nil

	served    *world.Guest // of the last session
	server    string       // the name of the block server of that guest
	isEnding  bool         // a session has begun, and onEnd has not followed
	retryAt   int64
	failure   error // of the writer's disk
	reporting bool
	held      []func() // the calls that were due while the block server was frozen

	isHostile, isLying bool // see Disk.SetHostile
	isWatched          bool // see watchForOrphan
}

func (f *file) isRemoved() bool { return f.machine.Volumes[f.volume.UID] != f.volume }

// isOpen reports whether a VM on the file's machine has the volume open.
func (f *file) isOpen() bool { return f.machine.OpenedBy(f.volume.UID, false) != "" }

// mayVanish reports whether the cluster has recorded the file, and nothing has it open for a VM.
func (f *file) mayVanish() bool {
	m := f.machine
	record := f.w.Newest.Volumes[f.volume.Name]
	if record.GetUid() != f.volume.UID || f.isRemoved() {
		return false
	}
	if m.Busy || f.isOpen() {
		return false
	}

	return slices.ContainsFunc(record.Copies, func(c *logv1.VolumeCopy) bool {
		isThisFile := c.NodeId == m.ID && c.CopyId == f.volume.CopyID
		mirrorsThisFile := record.NodeId == m.ID && c.GetMirror().IsInSync()
		return c.GetMirror().IsCreated() && (isThisFile || mirrorsThisFile)
	})
}

// guest returns the guest that needs a session now, or nil, and the name of its block server.
func (f *file) guest() (*world.Guest, string) { return f.machine.ServedGuest(f.volume.UID) }

// follow starts and ends the block servers, according to the machine, its daemon and its guests.
func (f *file) follow() {
	if !f.machine.On || f.isRemoved() {
		f.powerOff()
		return
	}
	f.boots = f.machine.Boots
	f.followDaemon()
	f.followDesired()

	guest, _ := f.guest()
	f.setLocked(guest != nil)

	session := f.volume.Blocks.Session
	isFrozen := session != nil && session.Guest != nil && f.served.Suspended
	f.setFrozen(isFrozen)

	if session != nil {
		f.endUnwantedSession(session)
	} else if !f.isEnding {
		f.startWantedSession()
	}
}

// powerOff ends the block servers, and forgets all that was only in memory.
func (f *file) powerOff() {
	if f.boots != 0 {
		f.volume.Blocks.PowerOff()
	}

	f.setLocked(false)
	f.boots = 0
	f.daemon = nil
	f.failure = nil
	f.isEnding = false
	f.reporting = false
	f.held = nil
}

// followDaemon ends what has belonged to an earlier daemon.
func (f *file) followDaemon() {
	if f.daemon == f.machine.Daemon {
		return
	}

	if f.daemon != nil {
		f.volume.Blocks.StopDaemon()
	}
	f.daemon = f.machine.Daemon
	f.failure = nil
	f.reporting = false
}

// followDesired passes the desired state of the store on, or ends the block servers that have no guest.
func (f *file) followDesired() {
	c := f.volume.Blocks
	wanted := f.want()
	desired := wanted.desired.GetReplication()
	isIdle := !wanted.needsServer && wanted.guest == "" && c.Session == nil
	if desired == nil || (isIdle && !desired.Writer) {
		c.StopDaemon()
		return
	}

	if wanted.desired == f.desired && c.Desired != nil {
		return
	}

	f.desired = wanted.desired
	f.followSize()
	c.Update(desired)
	if !desired.Writer {
		f.failure = nil
	}
}

// daemonNeedsSession reports whether the store wants a session without a guest.
func (f *file) daemonNeedsSession() bool {
	wanted := f.want()
	return wanted.needsServer && wanted.desired.Replication.Writer
}

// endUnwantedSession closes or kills the running session, if its guest or its daemon has no more use for it.
func (f *file) endUnwantedSession(session *blocks.ReplicationSession) {
	if session.IsFrozen {
		hasGuestEnded := f.served.Dying || f.served.Dir.Guest != f.served
		if hasGuestEnded {
			session.Kill() // a frozen block server can't close its session
		}
		return
	}

	hasLostShim := session.Guest != nil && f.served.Dying && f.served.Dir.Shim == nil
	if hasLostShim {
		session.Kill() // the block server ends with its shim
		return
	}

	// A daemon closes the session of a guest only if it has wanted that before.
	isWanted := f.daemonNeedsSession()
	if session.Guest != nil {
		isWithdrawn := f.supervisor().guests[f.server] && f.want().guest != f.server
		isWanted = f.served.Dir.Guest == f.served && !isWithdrawn
	}
	if !isWanted && !session.IsClosing {
		session.Close()
		f.RunLater(int64(closeLimit), session.Kill)
	}
}

// startWantedSession starts a session for a guest that has had none, or else for the daemon. No session may run.
func (f *file) startWantedSession() {
	switch guest, server := f.guest(); {
	case guest == nil:
		mayTry := f.w.Now >= f.retryAt && f.failure == nil
		if mayTry && f.daemonNeedsSession() {
			f.startSession(nil)
		}
	case guest.Suspended: // its block server is frozen before it has opened the file
	case guest != f.served && f.want().guest == server && f.want().desired != nil:
		f.server = server
		f.startSession(guest)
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
	volume := f.volume
	world.Emit(w, SessionStarting{Machine: m, Volume: volume, Guest: g})
	w.TraceText(m, fmt.Sprintf("a session of volume %s (%s) begins, with a guest: %t", volume.Name, volume.UID, g != nil))
	w.CountEvent("SessionStarted")

	var guest blocks.Guest
	if g != nil {
		guest = runningGuest{g}
	}
	f.served = g
	f.isEnding = true
	volume.HasReplicationSessions = true
	session := volume.Blocks.StartSession(guest, f.onEnd)
	f.Changed()
	if after, killed := w.DrawFailpoint("SessionKilled", m.Place(), 5*w.Rates.CopyFails, 0, 20*time.Second); killed {
		f.RunLater(int64(after), session.Kill)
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
		f.rememberFailure(fmt.Errorf("the disk has failed: %w", err))
	}

	if g, _ := f.guest(); g != nil && g == f.served {
		g.TerminateWith(shim.Status{Code: 1})
	}
	f.Changed()
	f.follow()
}

// rememberFailure keeps a failure of the writer's disk for failureTime, unless another one replaces it.
func (f *file) rememberFailure(failure error) {
	f.failure = failure
	f.RunLater(int64(failureTime), func() {
		if errors.Is(f.failure, failure) {
			f.failure = nil
			f.Changed()
			f.follow()
		}
	})
}

func (f *file) BootTime() int64    { return f.w.Now }
func (f *file) Random() *rand.Rand { return f.rand }

func (f *file) RunLater(after int64, call func()) {
	m := f.machine
	boots := f.machine.Boots
	m.RunLater(after, func() {
		switch {
		case !m.On || m.Boots != boots: // the call is lost with the power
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
	to := other.(*file).machine
	isPaused := to.Daemon != nil && to.Daemon.Paused
	return !isPaused && !to.IsDiskHung() && f.machine.ProbeSucceeds(to)
}

func (f *file) DrawLinkDelay() int64 {
	const retransmission = int64(200 * time.Millisecond) // TCP turns a loss into a delay

	link := f.w.Net.Bad[f.machine.Index]
	delay := link.DrawDelay(f.rand)
	if link.DrawLoss(f.rand) {
		delay += retransmission
	}
	return delay
}

func (f *file) Changed() {
	daemon := f.machine.Daemon
	if daemon == nil || f.reporting {
		return
	}

	f.reporting = true
	daemon.RunLater(chance.Uniform(f.rand, 100*time.Microsecond, 20*time.Millisecond), func() {
		f.reporting = false
		daemon.RefreshCopies()
	})
}
