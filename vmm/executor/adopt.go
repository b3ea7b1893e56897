package executor

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/vmrecord"
)

// maxParallelAdoptions limits how many VMs are inspected at once. A shim that does not respond takes seconds.
const maxParallelAdoptions = 32

// adoptVMs recovers every VM that has a directory here, whether or not it is running.
func (h *Host) adoptVMs() ([]*vm, error) {
	// An adoption can't be undone, so all start files and records are read first.
	starts, err := h.readStartFiles()
	if err != nil {
		return nil, fmt.Errorf("read the run directories of this host: %w", err)
	}
	uids, err := h.listUIDs(starts)
	if err != nil {
		return nil, fmt.Errorf("list the VMs of this host: %w", err)
	}
	records := make([]*record, len(uids))
	for i, uid := range uids {
		records[i], err = readRecordToAdopt(h.paths.stateOf(uid), h.cfg.Log)
		if err != nil {
			return nil, err
		}
	}

	found := make([]*vm, len(uids))
	slots := make(chan struct{}, maxParallelAdoptions)
	var adoptions sync.WaitGroup
	for i, uid := range uids {
		adoptions.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			found[i] = h.newVM(uid)
			found[i].adoptInstance(records[i], starts[uid])
		})
	}
	adoptions.Wait()
	return found, nil
}

// listUIDs returns the sorted uids of all VMs that have a state directory, a start file or an unsettled revert.
func (h *Host) listUIDs(starts map[string]*shim.Start) ([]string, error) {
	states, err := os.ReadDir(h.paths.statesDir())
	if err != nil {
		return nil, err
	}
	reverts, err := os.ReadDir(h.volumes.RevertsDir())
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}

	uids := slices.Collect(maps.Keys(starts))
	for _, entry := range slices.Concat(states, reverts) {
		if entry.IsDir() && storage.CheckUID(entry.Name()) == nil {
			uids = append(uids, entry.Name())
		}
	}
	slices.Sort(uids)
	return slices.Compact(uids), nil
}

// readStartFiles returns the start files by their uids, because the name of a run directory is only a hash. A failed read
// is an error, because the adoption would discard the exit of a VM that has ended, and a finished job would run again.
func (h *Host) readStartFiles() (map[string]*shim.Start, error) {
	entries, err := os.ReadDir(h.paths.runsDir())
	if err != nil {
		return nil, err
	}

	starts := map[string]*shim.Start{}
	for _, entry := range entries {
		dir := filepath.Join(h.paths.runsDir(), entry.Name())
		start, err := vmdir.ReadStart(dir)
		if hostfs.IsUnknown(err) {
			return nil, err
		}
		if err != nil {
			// Without a start file, the VM is unknown. An unused directory is removed, and a live VM runs
			// only as long as its lease.
			if shimclient.Dead(dir) {
				err = os.RemoveAll(dir)
			}
			h.cfg.Log.Warn("ignoring a run directory that belongs to no VM", "dir", dir, "err", err)
			continue
		}

		uid := start.Instance.UID
		if storage.CheckUID(uid) == nil && h.paths.runOf(uid) == dir {
			starts[uid] = &start
		}
	}
	return starts, nil
}

// readRecordToAdopt returns the record in a state directory, or nil if it is missing or damaged. A failed read is an error,
// because the adoption would replace an intact record with one that lacks the VM's volumes, its exit and its hand-over.
func readRecordToAdopt(dir string, log *slog.Logger) (*record, error) {
	rec, err := readRecord(dir)
	if hostfs.IsUnknown(err) {
		return nil, fmt.Errorf("read the record of a VM: %w; if the file stays unreadable, delete it, which keeps the VM's disks", err)
	}
	if err != nil {
		log.Warn("failed to read the record of a VM; using its run directory instead", "dir", dir, "err", err)
	}
	return rec, nil
}

// adoptInstance recovers a VM's state from its record, run directory and shim when the daemon
// starts. The record and the start file may be nil.
func (v *vm) adoptInstance(rec *record, start *shim.Start) {
	found := vmrecord.Found{UID: v.uid, BootID: v.h.bootID, Stored: rec.core(), Start: start}
	shimState := v.adoptShim()
	found.Shim = shimState.Shim
	found.ShimResponds = shimState.Fate == shimclient.Alive
	found.Traces = v.findTraces()

	adopted, fate := vmrecord.Adopt(found)
	v.rec = cmp.Or(rec, new(record))
	v.rec.Record = adopted
	v.alive = fate == vmrecord.Alive

	v.h.volumes.Remember(v.rec.Volumes)
	v.prefetchSecrets(v.rec.Secrets)
	if v.rec.User != nil && v.h.users != nil {
		_, err := v.h.users.Assign(v.uid, v.rec.User)
		v.h.warnIfError("failed to find the user of a VM", err)
	}

	if fate == vmrecord.JustEnded {
		v.rec.NoteEnd(v.readExit(), v.ready)
		v.noteProgramExit()
	}
	if !v.alive && found.Start != nil {
		v.saveRecord() // save the exit before the start file is removed
		if !v.cancelStart() {
			v.alive = true
			v.rec.NoteAlive(v.h.bootID)
		}
	}
	if !v.alive {
		v.disconnectShim() // the shim may have ended since its response
		v.releaseResources()
		return
	}
	v.adoptLiveInstance(shimState)
}

// adoptShim connects to the shim of an earlier daemon, and returns its state. The result is zero if no shim may be alive.
func (v *vm) adoptShim() shimclient.State {
	conn, state, err := shimclient.Adopt(v.paths.Run)
	if err != nil {
		v.h.cfg.Log.Error("failed to inspect the shim of a VM", "uid", v.uid, "err", err)
		return shimclient.State{}
	}
	if state.Fate != shimclient.Alive && state.Fate != shimclient.Silent {
		return shimclient.State{}
	}

	v.shim = conn
	return state
}

// adoptLiveInstance takes over the resources of an instance that may have a process.
func (v *vm) adoptLiveInstance(state shimclient.State) {
	v.wasSpawned = true
	if state.Shim != nil {
		v.h.setLacksCgroup(v.uid, state.Shim.Cgroup == "")
		v.adoptSuspension(state)
	}

	v.h.warnIfError("failed to read the containers of a pod, which are not supervised until it restarts", v.loadPod())
	v.h.volumes.Adopt(v.uid, v.rec.Volumes)
	if !v.rec.BelongsElsewhere() {
		v.h.volumes.BeginReplicationSessions(v.uid, nil)
	}
}
