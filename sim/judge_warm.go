package sim

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// judgeWarm checks that a guest resumes only from a saved boot of its own VM, with the requested
// machine, kernel and addresses. A host keeps a limited number of saved boots, including the newest.
type judgeWarm struct{}

const (
	ownBoot  = "a guest continues from its own boot"
	fewBoots = "a host keeps few saved boots"
)

func (j *judgeWarm) subscribe(w *env) {
	on(w, func(e BootSaved) { j.onBootSaved(w, e.Machine, e.UID) })
	on(w, func(e WarmStarted) { j.onWarmStart(w, e.Guest, e.Boot) })
}

func (j *judgeWarm) onBootSaved(w *env, m *Machine, uid string) {
	if n := len(m.savedBoots); n > w.maxSavedBoots() || m.savedBoots[uid] == nil {
		w.failRun(fewBoots, "%s keeps %d saved boots, that of %s among them: %t", m.Name, n, uid, m.savedBoots[uid] != nil)
	}
}

func (j *judgeWarm) onWarmStart(w *env, g *guest, b *savedBoot) {
	w.checks["warm"]++
	same := func(a, b *logv1.VMSpec) bool {
		machine := func(s *logv1.VMSpec) *logv1.VMSpec {
			return &logv1.VMSpec{Vcpus: s.Vcpus, MemoryMib: s.MemoryMib, Machine: s.Machine, Source: s.Source, Networks: s.Networks, Volumes: s.Volumes, Shares: s.Shares, Devices: s.Devices, Warm: s.Warm}
		}
		return proto.Equal(machine(a), machine(b))
	}
	ok := same(b.spec, g.dir.warm.spec) && len(b.nets) == len(g.nets)
	for i := range b.nets {
		ok = ok && proto.Equal(b.nets[i], g.nets[i])
	}
	if !ok {
		w.failRun(ownBoot, "%s: %s continues from a boot with %d vcpus, %d MiB and %d interfaces, and was to start with %d, %d and %d", g.m.Name, g.instance,
			b.spec.Vcpus, b.spec.MemoryMib, len(b.nets), g.dir.warm.spec.Vcpus, g.dir.warm.spec.MemoryMib, len(g.nets))
	}
}

// warmMismatch describes a wrong status or a missing identity after a warm start, or returns "".
func warmMismatch(vm *logv1.VM, g *guest) string {
	switch {
	case vm.GetStatus().GetWarm() != g.warm:
		return fmt.Sprintf("is said to have gone on from its saved boot: %t, and has: %t", vm.Status.Warm, g.warm)
	case g.needsIdentity && !vm.Paused:
		return "continues from its saved boot with an old identity"
	}
	return ""
}
