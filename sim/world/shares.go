package world

import (
	"fmt"
	"path"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/hypervisor"
	"github.com/blixard/blixard/vmm/shim"
)

// A share is a host directory that a guest mounts. The process virtiofsd serves it, under the
// guest's shim and in its process group. virtiofsd starts before the guest, and exits with it.
//
// virtiofsd may fail to start (ShareFails), and the guest then never boots. virtiofsd may also
// crash, even while the guest is paused (ShareLost). The guest is then killed, because it would
// hang. A machine never starts a guest whose shares it can't serve.
//
// A daemon may start without the declaration of /srv/1 (SharedPathWithdrawn), and a shared path may not be mounted at the
// start of a VM, and for some seconds after it (SharedPathUnmounted). A machine has its other directories only once a start or an operator has created them.
// Their file system may be mounted some seconds after a start has needed it (ShareUnmounted).
//
// In worlds with shares, machines differ:
//   - n2, n5, ... have no virtiofsd.
//   - n4, n8, ... have a hypervisor without shares.
//   - n3, n6, ... allow only two directories.

// CanServeShares reports whether the machine can run a VM with these shares.
func (m *Machine) CanServeShares(shares []*blixardv1.Share) bool {
	if m == nil || !m.HasVirtiofsd() || !m.QemuShares() {
		return false
	}
	return !slices.ContainsFunc(shares, m.forbidsShare)
}

// forbidsShare reports whether a share without a user is outside the allowed directories.
func (m *Machine) forbidsShare(share *blixardv1.Share) bool {
	if share.User != "" {
		return false
	}

	allowed := m.AllowedPaths()
	return !slices.Contains(allowed, path.Dir(share.Source)) && !slices.Contains(allowed, share.Source)
}

// AllowedPaths returns the directories that VMs may share, including their subdirectories.
func (m *Machine) AllowedPaths() []string {
	if m.w.Config.LimitedShares && m.softwareIndex()%3 == 0 {
		return []string{"/srv/0", "/srv/1"}
	}
	return []string{"/srv"}
}

// SharedPaths returns the directories that the machine declares as one file system with other machines.
func (m *Machine) SharedPaths() []string {
	if m.softwareIndex()%3 == 0 || m.withdrawsSharedPath {
		return []string{"/srv/0"}
	}
	return []string{"/srv/0", "/srv/1"}
}

// drawSharedPaths draws the configuration with which a daemon starts.
func (m *Machine) drawSharedPaths() {
	_, m.withdrawsSharedPath = m.w.DrawFailpoint("SharedPathWithdrawn", m.Place(), m.w.Rates.ShareFails/2, 0, 0)
}

// unmountSharedPaths begins an outage of the shared paths. The daemon reports its beginning and its end.
func (m *Machine) unmountSharedPaths() {
	const outage = int64(8 * time.Second)
	m.unmountedUntil = m.w.Now + outage
	m.w.RunLater(0, m.ReportFacts)
	m.w.RunLater(outage, m.ReportFacts)
}

// unmountedPaths returns the shared paths that are empty now.
func (m *Machine) unmountedPaths() []string {
	if m.w.Now < m.unmountedUntil {
		return m.SharedPaths()
	}
	return nil
}

// findUnmountedShare returns a share of a start whose file system is not mounted now, or "".
func (m *Machine) findUnmountedShare(assignment *logv1.Assignment) string {
	for _, use := range bootspec.PathUses(assignment.Spec, nil) {
		if bootspec.Within(use.Path, m.SharedPaths()) || !slices.Contains(m.directories, use.Path) {
			continue
		}
		if outage, ok := m.w.DrawFailpoint("ShareUnmounted", m.Place(), m.w.Rates.ShareFails, 0, 8*time.Second); ok {
			m.sharesMountedAt = m.w.Now + int64(outage)
		}
		if m.w.Now < m.sharesMountedAt {
			return use.Path
		}
	}
	return ""
}

// providePaths creates the missing shares of a start, or returns why the start is refused.
func (m *Machine) providePaths(assignment *logv1.Assignment) (err string) {
	for _, use := range bootspec.PathUses(assignment.Spec, nil) {
		switch {
		case use.Kind == bootspec.LivePath:
		case bootspec.Within(use.Path, m.SharedPaths()):
			if _, isUnmounted := m.w.DrawFailpoint("SharedPathUnmounted", m.Place(), m.w.Rates.ShareFails, 0, 0); isUnmounted {
				m.unmountSharedPaths()
			}
			if m.unmountedPaths() != nil {
				return "the shared path of " + use.Path + " may not be mounted"
			}
		case slices.Contains(m.directories, use.Path):
		case slices.Contains(assignment.ExistingPaths, use.Path):
			m.directories = append(m.directories, use.Path) // an operator reads the refusal, and restores the directory
			return use.Path + " is missing on this host"
		default:
			m.directories = append(m.directories, use.Path)
			Emit(m.w, ShareCreated{Machine: m, UID: assignment.Uid, Path: use.Path})
		}
	}
	return ""
}

// HasVirtiofsd reports whether the program that serves shares is installed.
func (m *Machine) HasVirtiofsd() bool { return !m.w.Config.LimitedShares || m.softwareIndex()%3 != 2 }

// QemuShares reports whether the machine's QEMU supports shares.
func (m *Machine) QemuShares() bool { return !m.w.Config.LimitedShares || m.softwareIndex()%4 != 0 }

// softwareIndex returns the index that determines the machine's software. A clone has that of its
// original.
func (m *Machine) softwareIndex() int {
	if m.softwareOf != 0 {
		return m.softwareOf
	}
	return m.Index
}

// qemuFact returns the host's facts about QEMU. Capabilities are listed only if they differ from the
// default.
func (m *Machine) qemuFact() *logv1.HypervisorFact {
	fact := &logv1.HypervisorFact{
		Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU,
		Version:    m.qemuVersion(),
		Kvm:        true,
	}
	if !m.QemuShares() {
		usual := hypervisor.Get(fact.Hypervisor).Can()
		withoutShares := usual &^ hypervisor.Of(logv1.Capability_CAPABILITY_SHARES)
		fact.Capabilities = withoutShares.List()
	}
	return fact
}

// startVirtiofsd draws the faults of a guest's virtiofsd, and reports whether it starts.
func (g *Guest) startVirtiofsd() bool {
	m := g.Machine
	w := m.w
	failIn := func(after int64) {
		g.Exits = true
		g.scheduleAt(w.Now+after, queued{kind: evExit, n: shim.StepFailed})
	}

	if after, ok := w.DrawFailpoint("ShareFails", m.Place(), w.Rates.ShareFails, 0, 2*time.Second); ok {
		failIn(int64(after))
		return false
	}
	if after, ok := w.DrawFailpoint("ShareLost", m.Place(), w.Rates.ShareFails, 0, 40*time.Second); ok {
		failIn(int64(after))
	}
	return true
}

// handleShareLoss ends a guest whose virtiofsd has failed.
func (g *Guest) handleShareLoss() {
	g.SharesLost = true
	g.Machine.w.TraceText(g.Machine, fmt.Sprintf("nothing serves the shares of VM %s", g.Instance))

	g.Dir.Reason = vocab.ShareLost
	if g.neverBoots {
		g.Dir.Reason = vocab.BootFailed
	}
	g.TerminateWith(shim.Status{Code: shim.StepFailed})
}
