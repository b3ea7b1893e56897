package world

import (
	"time"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
)

// A guest with containers boots the kernel in the spec of its start, and its agent responds as soon as it is ready. Each
// fault of a boot also hits a new kernel. These hit only such a kernel:
//   - The host can't fetch its files (KernelNotFetched).
//   - The Start fails, before or after the attempt is recorded (KernelRejected, KernelNotLoaded).
//   - The kernel panics (KernelPanics).
//   - The hypervisor runs, but the agent never responds (AgentHangs).

// dirKernel is what the record of an attempt has about its kernel.
type dirKernel struct {
	// KernelID is the bootspec.KernelID of the files that the attempt has got, or "" if it has no containers.
	KernelID string
	// AwaitsAgent is as in vmm.Report.
	AwaitsAgent bool

	isNewKernel bool
	agentHangs  bool
}

func (d *Dir) recordKernel(a vmm.Action) {
	resumes := a.Verb == vmm.Receive || a.Restore.GetMemory()
	d.dirKernel = dirKernel{
		KernelID:    bootspec.KernelIDOf(a.Assignment.GetSpec()),
		isNewKernel: a.Assignment.GetHasFallbackKernel(),
	}
	d.AwaitsAgent = d.KernelID != "" && !resumes
}

// failsWithNewKernel reports whether a failpoint fails an action whose VM has a new kernel.
func (m *Machine) failsWithNewKernel(failpoint string, a vmm.Action) bool {
	if !a.Assignment.GetHasFallbackKernel() {
		return false
	}
	_, fails := m.w.DrawFailpoint(failpoint, m.Place(), m.w.Rates.KernelFails, 0, 0)
	return fails
}

// drawKernelFaults reports whether the kernel of a booting guest panics, and otherwise decides whether its agent hangs.
func (g *Guest) drawKernelFaults() (panics bool) {
	dir := g.Dir
	if !dir.AwaitsAgent || !dir.isNewKernel {
		return false
	}

	m := g.Machine
	rate := 2 * m.w.Rates.KernelFails // fewer starts get this far
	if after, ok := m.w.DrawFailpoint("KernelPanics", m.Place(), rate, 0, 2*time.Second); ok {
		dir.Reason = vocab.Panicked
		g.Exits = true
		g.scheduleAt(m.w.Now+int64(after), queued{kind: evExit, n: 1})
		return true
	}
	_, dir.agentHangs = m.w.DrawFailpoint("AgentHangs", m.Place(), rate, 0, 0)
	return false
}

// startKernelAgent lets the agent of a ready guest respond.
func (g *Guest) startKernelAgent() {
	if g.Dir.KernelID != "" && !g.Dir.agentHangs {
		g.Dir.AwaitsAgent = false
		Emit(g.Machine.w, KernelBooted{g})
	}
}
