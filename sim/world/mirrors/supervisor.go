package mirrors

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/blockserver"
)

// supervisor is the storage.BlockServers of one daemon. Set only stores its list, and keeper.Follow applies that after
// the call of the store.
type supervisor struct {
	*keeper
	daemon *world.Daemon
	wants  map[string]want // by uid
	guests map[string]bool // the names of all block servers that the store has wanted for guests
}

// want is what a store wants for one copy.
type want struct {
	desired     *logv1.DesiredVolume // may be nil for a guest that an earlier daemon has started
	guest       string               // the name of the block server for a guest, or ""
	needsServer bool                 // without a guest
}

// NewSupervisor returns the block servers of a new simulated daemon.
func (k *keeper) NewSupervisor(d *world.Daemon) storage.BlockServers {
	k.supervisors[d.Machine] = &supervisor{keeper: k, daemon: d, wants: map[string]want{}, guests: map[string]bool{}}
	return k.supervisors[d.Machine]
}

// supervisor returns that of the running daemon, or an empty one.
func (f *file) supervisor() supervisor {
	if s := f.supervisors[f.machine]; s != nil && s.daemon == f.machine.Daemon {
		return *s
	}
	return supervisor{}
}

func (f *file) want() want { return f.supervisor().wants[f.volume.UID] }

func (s *supervisor) Set(wants []blockserver.Want) {
	clear(s.wants)
	for _, wanted := range wants {
		merged := s.wants[wanted.Volume]
		merged.desired = wanted.Desired
		if wanted.Guest == "" {
			merged.needsServer = !wanted.IsIdle
		} else {
			merged.guest = wanted.Guest
			s.guests[wanted.Guest] = true
		}
		s.wants[wanted.Volume] = merged
	}
}

// Sweep has nothing to do, because a simulated block server without a guest ends with its daemon.
func (*supervisor) Sweep() {}

// AwaitClosed returns at once. The adapter waits with keeper.HasReplicationSession.
func (*supervisor) AwaitClosed(string) {}

// Stall reports nothing, because the facts of a simulated host show a disk that is full or hangs.
func (*supervisor) Stall(string) (logv1.FileFault, string) {
	return logv1.FileFault_FILE_FAULT_UNSPECIFIED, ""
}

func (s *supervisor) Supervises(uid string) bool { return s.find(s.daemon.Machine, uid) != nil }

func (s *supervisor) Failure(uid string) string {
	if f := s.find(s.daemon.Machine, uid); f != nil && f.failure != nil {
		return f.failure.Error()
	}
	return ""
}

// Report also gives the copy the key that the store has read. A fault may falsify the report.
func (s *supervisor) Report(uid string, report *logv1.ReplicationReport) (message string) {
	f := s.find(s.daemon.Machine, uid)
	if f == nil || report == nil {
		return ""
	}

	c := f.volume.Blocks
	c.Key = report.Key
	state := c.Report()
	report.InSession = state.InSession
	report.Change = state.Change
	report.Progress = state.Progress
	report.Healed = state.Healed

	switch {
	case f.isLying:
		return f.falsify(report)
	case f.failure == nil && c.Error != nil:
		return c.Error.Error()
	}
	return s.Failure(uid)
}
