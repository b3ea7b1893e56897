package world

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// OldService is the service of microvm.nix that a take-over replaces. The adapter follows package oldservice, whose files
// and units don't exist here. A block outlasts the data directory and each reboot.
type OldService struct {
	Machine *Machine
	Name    string
	// BlockedFor is the uid of the VM that has claimed the service last; empty: the service can start.
	BlockedFor string
	IsRunning  bool
}

// OldServiceStarted has a service that begins to run.
type OldServiceStarted struct{ Service *OldService }

func (OldServiceStarted) isEvent() {}

// OldService returns the service of a directory on the machine. It exists from the first call on.
func (m *Machine) OldService(dir string) *OldService {
	w := m.w
	name := bootspec.OriginalService(dir)
	i := slices.IndexFunc(w.OldServices, func(s *OldService) bool { return s.Machine == m && s.Name == name })
	if i >= 0 {
		return w.OldServices[i]
	}

	service := &OldService{Machine: m, Name: name}
	w.OldServices = append(w.OldServices, service)
	return service
}

// claimOldService blocks the service of an incomplete take-over, and returns an error text if it runs.
func (m *Machine) claimOldService(a *logv1.Assignment) string {
	if a.GetTakeOver() == "" {
		return ""
	}

	service := m.OldService(a.TakeOver)
	service.BlockedFor = a.Uid
	if service.IsRunning {
		m.w.CountEvent("TakeOverWaitsForOldService")
		return "the service " + service.Name + " is active"
	}
	return ""
}

// Start does what a timer or a reboot does, and reports whether the service has started.
func (s *OldService) Start() bool {
	if s.BlockedFor != "" || s.IsRunning || !s.Machine.On {
		return false
	}

	s.IsRunning = true
	s.Machine.w.TraceText(s.Machine, s.Name+" starts")
	Emit(s.Machine.w, OldServiceStarted{s})
	return true
}

// Lift ends the block, unless another VM than the one with a uid has claimed it.
func (s *OldService) Lift(uid string) {
	if s.BlockedFor == uid && s.Machine.Daemon != nil {
		s.BlockedFor = ""
		s.Machine.w.CountEvent("BlockLifted")
		s.Machine.w.TraceText(s.Machine, s.Name+" is unblocked")
	}
}
