package world

import (
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/sim/mutants/mutant"
	"github.com/blixard/blixard/sim/world/disk"
	"github.com/blixard/blixard/vmm/storage"
)

// LoseDatabase kills the daemon, which can't start as the same node again. Guests keep running.
func (m *Machine) LoseDatabase() {
	m.Disk.Corrupt = true
	m.StopDaemon(true)
	m.w.TraceText(m, "the database is lost")
}

// EndEarlierInstances kills all shims and guests, as executor.EndEarlierHosts does before a join, and calls then when
// they have ended.
func (m *Machine) EndEarlierInstances(then func()) {
	if mutant.On("EarlierInstancesRun") {
		then()
		return
	}

	// A suspended guest may have outlived the data directory. The executor finds it in the directory RUN.
	dirs := m.Dirs.Values()
	for _, guest := range m.Guests {
		if !slices.Contains(dirs, guest.Dir) {
			dirs = append(dirs, guest.Dir)
		}
	}

	hasProcess := false
	for _, dir := range dirs {
		if dir.Shim != nil {
			dir.Shim.Kill()
		}
		if dir.Guest != nil {
			m.w.CountEvent("EarlierGuestKilled")
			dir.Guest.kill()
		}
		hasProcess = hasProcess || dir.HasProcess()
	}

	if hasProcess {
		m.RunLater(int64(time.Second), func() { m.EndEarlierInstances(then) })
		return
	}
	then()
}

// ForgetIdentity gives the machine an empty database, and keeps the files of its VMs and volumes.
func (m *Machine) ForgetIdentity() {
	m.readChanges()
	m.w.TraceText(m, "has no identity")
	m.setDisk(disk.New(m.Disk.Rand))
	m.IsMember = false
	m.ID = 0
	m.Table = nil
	m.Floating.Leave()

	for _, v := range SortedValues(m.Volumes) {
		v.IsOfEarlierNode = true
	}

	// As executor.Host.recordHost.
	store := storage.New(storage.Config{System: m.newSystem(), Dir: stateDir, Log: slog.New(slog.DiscardHandler)})
	Must(store.Orphans.AddAllSnapshots("the snapshot was taken under an earlier identity"))
	clear(m.Snapshots)
	Emit(m.w, StoreLost{m})
	for _, name := range slices.Sorted(maps.Keys(m.Nix.Roots)) {
		if strings.HasPrefix(name, KeptPrefix) {
			m.Nix.SetRoots(name)
		}
	}
}
