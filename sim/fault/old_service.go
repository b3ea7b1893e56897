package fault

import (
	"maps"
	"slices"
	"time"

	"github.com/blixard/blixard/sim/world"
)

// OldServiceStarts tries to start a service of microvm.nix that a VM takes over, or has taken over.
type OldServiceStarts struct {
	Service world.Number
	For     time.Duration
}

func (OldServiceStarts) draw(d drawer) Fault { return OldServiceStarts{d.drawVM(), d.drawDuration()} }

func (f OldServiceStarts) inject(w *target) bool {
	service := w.someOldService(f.Service)
	if service == nil {
		return false
	}
	if service.Start() {
		w.undoAfter(f, f.For, func() { service.IsRunning = false })
	}
	return true
}

// Unblock repeats 'node unblock' for such a service until the cluster accepts it, which is the worst moment, and then
// tries to start the service. The server's request to the host is under way for Delay.
type Unblock struct {
	Service    world.Number
	Delay, For time.Duration
}

func (Unblock) draw(d drawer) Fault {
	return Unblock{d.drawVM(), d.drawBetween(time.Millisecond, 5*time.Second), d.drawDuration()}
}

func (f Unblock) inject(w *target) bool {
	service := w.someOldService(f.Service)
	if service == nil || service.BlockedFor == "" {
		return false
	}
	f.attempt(w, service)
	return true
}

func (f Unblock) attempt(w *target, service *world.OldService) {
	const pause = 200 * time.Millisecond
	uid := service.BlockedFor
	if uid == "" || w.Phase != world.Safety {
		return
	}

	// The read is linearizable, so a deposed leader does not answer.
	view := w.View()
	isCurrent := view != nil && view.Meta().Generation == w.Generation && view.Revision() >= w.Newest.Index
	if !isCurrent || view.CheckUnblock(service.Name) != nil {
		w.RunLater(int64(pause), func() { f.attempt(w, service) })
		return
	}

	w.RunLater(int64(f.Delay), func() {
		service.Lift(uid)
		if w.Phase == world.Safety && service.Start() {
			w.undoAfter(f, f.For, func() { service.IsRunning = false })
		}
	})
}

// someOldService selects a service, which may be one whose take-over has not reached its host yet. The result may be nil.
func (w *target) someOldService(n world.Number) *world.OldService {
	for _, name := range slices.Sorted(maps.Keys(w.Newest.VMs)) {
		vm := w.Newest.VMs[name]
		if m := w.ByID(vm.ShareNodeId); m != nil && vm.TakeOver != "" {
			m.OldService(vm.TakeOver)
		}
	}

	if len(w.OldServices) == 0 {
		return nil
	}
	return w.OldServices[int(n)%len(w.OldServices)]
}
