package check

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
)

// warmStartChecker checks that a guest resumes only from a saved boot of its own VM, with the requested
// machine, kernel and addresses. A host keeps a limited number of saved boots, including the newest.
type warmStartChecker struct{}

const (
	ownBoot  = "a guest continues from its own boot"
	fewBoots = "a host keeps few saved boots"
)

func (ck *warmStartChecker) subscribe(w *env) {
	on(w, func(e world.BootSaved) { ck.onBootSaved(w, e.Machine, e.UID) })
	on(w, func(e world.WarmStarted) { ck.onWarmStart(w, e.Guest, e.Boot) })
}

func (ck *warmStartChecker) onBootSaved(w *env, m *world.Machine, uid string) {
	if n := len(m.SavedBoots); n > w.MaxSavedBoots() || m.SavedBoots[uid] == nil {
		w.FailRun(fewBoots, "%s keeps %d saved boots, that of %s among them: %t", m.Name, n, uid, m.SavedBoots[uid] != nil)
	}
}

func (ck *warmStartChecker) onWarmStart(w *env, g *world.Guest, b *world.SavedBoot) {
	w.checks["warmstarts"]++
	same := func(a, b *logv1.VMSpec) bool {
		machine := func(s *logv1.VMSpec) *logv1.VMSpec {
			return &logv1.VMSpec{
				Vcpus: s.Vcpus, MemoryMib: s.MemoryMib, Machine: s.Machine, Source: s.Source,
				Networks: s.Networks, Volumes: s.Volumes, Shares: s.Shares, Devices: s.Devices, Warm: s.Warm,
			}
		}
		return proto.Equal(machine(a), machine(b))
	}
	ok := same(b.Spec, g.Dir.WarmStart.Spec) && len(b.Nets) == len(g.Nets)
	for i := range b.Nets {
		ok = ok && proto.Equal(b.Nets[i], g.Nets[i])
	}
	if !ok {
		w.FailRun(ownBoot, "%s: %s continues from a boot with %d vcpus, %d MiB and %d interfaces, and was to start with %d, %d and %d",
			g.Machine.Name, g.Instance,
			b.Spec.Vcpus, b.Spec.MemoryMib, len(b.Nets), g.Dir.WarmStart.Spec.Vcpus, g.Dir.WarmStart.Spec.MemoryMib, len(g.Nets))
	}
}

// warmMismatch describes a wrong status or a missing identity after a warm start, or returns "".
func warmMismatch(vm *logv1.VM, g *world.Guest) string {
	switch {
	case vm.GetStatus().GetWarm() != g.WarmStarted:
		return fmt.Sprintf("is said to have gone on from its saved boot: %t, and has: %t", vm.Status.Warm, g.WarmStarted)
	case g.NeedsIdentity && !vm.Paused:
		return "continues from its saved boot with an old identity"
	}
	return ""
}
