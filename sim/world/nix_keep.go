package world

import (
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm"
)

// This file simulates how store paths reach a host without a build: from a user, and by the host's list of desired roots.

const (
	// KeptPrefix and a store path are the owner of a root that the cluster has listed.
	KeptPrefix = "kept."
	// UploadPrefix is the prefix of the roots of uploads.
	UploadPrefix = "upload."
)

const (
	// uploadLifetime replaces the day for which a real upload is a root, so that runs outlast it.
	uploadLifetime = 3 * time.Minute
	// rootCheckInterval and failuresToReport are those of package executor.
	rootCheckInterval = 30 * time.Second
	failuresToReport  = 3
)

// UploadFlake gives a host the derivation of a flake, or without one its system, and sets the source node. A flake that
// has one already is uploaded there.
func (w *World) UploadFlake(spec *blixardv1.VMSpec) {
	flake := spec.GetFlake()
	hosts := slices.DeleteFunc(slices.Clone(w.Machines), func(m *Machine) bool {
		isOther := flake.SourceNode != "" && flake.SourceNode != w.Newest.Nodes[m.ID].GetName()
		return isOther || !m.isNixHost()
	})
	if len(hosts) == 0 {
		return
	}

	path := record.SourcePath(spec)
	source := hosts[int(crc32.ChecksumIEEE([]byte(path))>>1)%len(hosts)]
	source.receiveUpload(path)
	flake.SourceNode = w.Newest.Nodes[source.ID].Name
}

// RestoreSystem gives a host a system from a backup, and returns the id of that host, or 0.
func (w *World) RestoreSystem(path string) uint64 {
	hosts := slices.DeleteFunc(slices.Clone(w.Machines), func(m *Machine) bool { return !m.isNixHost() })
	if len(hosts) == 0 {
		return 0
	}

	host := hosts[int(crc32.ChecksumIEEE([]byte(path))>>1)%len(hosts)]
	host.receiveUpload(path)
	return host.ID
}

// isNixHost reports whether a machine runs as a responding host of the present cluster, and has Nix.
func (m *Machine) isNixHost() bool {
	node := m.w.Newest.Nodes[m.ID]
	isMember := m.IsMember && m.Generation == m.w.Generation
	return isMember && m.Daemon != nil && record.Responds(node) && node.Host.GetFacts().GetNix()
}

func (m *Machine) receiveUpload(path string) {
	owner := fmt.Sprint(UploadPrefix, m.w.Now, path)
	m.Nix.Paths[path] = true
	m.Nix.SetRoots(owner, path)
	m.w.RunLater(int64(uploadLifetime), func() { m.Nix.SetRoots(owner) })
}

// uploadAgain is the user who deploys a flake again after the faults, because no host of the cluster keeps its system any
// more, or ever had it. That could hide a bug, so the checker roots requires that the source node of a new spec gets a
// root, and that no host releases the last copy without a fault.
func (m *Machine) uploadAgain(spec *blixardv1.VMSpec) {
	w := m.w
	flake := spec.GetFlake()
	keepsIt := func(host *Machine) bool {
		isKept := host.Nix.IsKept(flake.StorePath) || host.Nix.IsKept(flake.Derivation)
		return isKept && host.isNixHost() && !slices.Contains(w.StillBroken, host)
	}
	if w.Phase != Healed || slices.ContainsFunc(w.Machines, keepsIt) {
		return
	}

	w.CountEvent("UploadedAgain")
	m.receiveUpload(record.SourcePath(spec))
}

// IsKept reports whether a path is in the store, with the root of the cluster's list.
func (s *NixStore) IsKept(path string) bool {
	return s.Paths[path] && len(s.Roots[KeptPrefix+path]) > 0
}

// ListedRoots returns the newest list of desired roots that the machine's daemon has got, or nil without a daemon.
func (m *Machine) ListedRoots() []*logv1.DesiredRoot {
	if m.Daemon == nil {
		return nil
	}
	return m.Daemon.roots.list.Roots
}

// rootKeeper follows the newest list of desired roots, as the one of package executor does.
type rootKeeper struct {
	list     vmm.Action
	fetches  map[string]*rootFetch // by path
	reported *logv1.RootReport
}

// rootFetch is the progress of copying one path from some addresses.
type rootFetch struct {
	addresses []string
	failures  int
}

func (d *Daemon) setDesiredRoots(a vmm.Action) {
	d.roots.list = a
	if d.roots.fetches == nil {
		d.roots.fetches = map[string]*rootFetch{}
	}
	d.checkRoots(a.ID)
}

// checkRoots reconciles the list of an action, and repeats that for as long as it is the newest one.
func (d *Daemon) checkRoots(actionID uint64) {
	if actionID != d.roots.list.ID {
		return
	}

	d.reconcileRoots()
	if len(d.roots.list.Roots) > 0 {
		d.scheduleAt(d.Machine.w.Now+int64(rootCheckInterval), queued{kind: evRoots, n: actionID})
	}
}

// reconcileRoots roots or fetches the listed paths, releases the others, and reports those that are missing.
func (d *Daemon) reconcileRoots() {
	m := d.Machine
	keeper := &d.roots
	if keeper.list.Revision == 0 {
		return
	}

	report := &logv1.RootReport{Revision: keeper.list.Revision}
	isListed := map[string]bool{}
	for _, root := range keeper.list.Roots {
		isListed[root.StorePath] = true
		if missing := d.keepPath(root); missing != nil {
			report.Missing = append(report.Missing, missing)
		}
	}

	maps.DeleteFunc(keeper.fetches, func(path string, _ *rootFetch) bool { return !isListed[path] })
	for _, owner := range slices.Sorted(maps.Keys(m.Nix.Roots)) {
		if path, isKept := strings.CutPrefix(owner, KeptPrefix); isKept && !isListed[path] {
			m.Nix.SetRoots(owner)
			Emit(m.w, RootReleased{m, path, report.Revision})
		}
	}

	if !logv1.Equal(report, keeper.reported) {
		keeper.reported = report
		d.sendObservation(core.Observed{Roots: report})
	}
}

// keepPath takes the next step for a listed path, and returns nil if the host holds it.
func (d *Daemon) keepPath(root *logv1.DesiredRoot) *logv1.MissingRoot {
	m := d.Machine
	path := root.StorePath
	missing := &logv1.MissingRoot{StorePath: path}
	if m.missingFeature() == "Nix" {
		missing.Error = "the host has no usable Nix"
		return missing
	}
	if m.Nix.Paths[path] {
		m.Nix.SetRoots(KeptPrefix+path, path)
		delete(d.roots.fetches, path)
		return nil
	}

	fetch := d.roots.fetches[path]
	if fetch == nil || !slices.Equal(fetch.addresses, root.Addresses) {
		fetch = &rootFetch{addresses: root.Addresses}
		d.roots.fetches[path] = fetch
		d.fetchLater(path, fetch, 0)
	}
	if fetch.failures >= failuresToReport {
		missing.Error = "the copy has failed"
	}
	return missing
}

// fetchLater tries a copy after a delay, until it succeeds or is replaced.
func (d *Daemon) fetchLater(path string, fetch *rootFetch, delay time.Duration) {
	if len(fetch.addresses) == 0 {
		return
	}

	m := d.Machine
	d.RunLater(int64(delay)+chance.Uniform(m.Rand, 10*time.Millisecond, 5*time.Second), func() {
		if d.roots.fetches[path] != fetch {
			return
		}

		if d.canCopy(path, fetch.addresses...) && !m.transferFails() {
			m.Nix.Paths[path] = true
			m.w.CountEvent("Prepared")
		} else {
			d.fetchLater(path, fetch, min(2*time.Second<<min(fetch.failures, 4), rootCheckInterval))
			fetch.failures++
		}
		d.reconcileRoots()
	})
}
