package executor

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage"
)

// maxParallelAdoptions limits how many VMs are inspected at once. A shim that does not respond takes seconds.
const maxParallelAdoptions = 32

// adoptVMs recovers every VM that has a directory here, whether or not it is running.
func (h *Host) adoptVMs() ([]*vm, error) {
	uids, err := h.listUIDs()
	if err != nil {
		return nil, fmt.Errorf("list the VMs of this host: %w", err)
	}

	found := make([]*vm, len(uids))
	slots := make(chan struct{}, maxParallelAdoptions)
	var adoptions sync.WaitGroup
	for i, uid := range uids {
		adoptions.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			found[i] = h.newVM(uid)
			found[i].adoptInstance()
		})
	}
	adoptions.Wait()
	return found, nil
}

// listUIDs returns the sorted uids of all VMs that have a state directory, a run directory or an unsettled revert.
func (h *Host) listUIDs() ([]string, error) {
	states, err := os.ReadDir(h.paths.statesDir())
	if err != nil {
		return nil, err
	}
	reverts, err := os.ReadDir(h.volumes.RevertsDir())
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	uids, err := h.listUIDsOfRunDirs()
	if err != nil {
		return nil, err
	}

	for _, entry := range slices.Concat(states, reverts) {
		if entry.IsDir() && storage.CheckUID(entry.Name()) == nil {
			uids = append(uids, entry.Name())
		}
	}
	slices.Sort(uids)
	return slices.Compact(uids), nil
}

// listUIDsOfRunDirs returns the uids in the start files, because the name of a run directory is only a hash.
func (h *Host) listUIDsOfRunDirs() ([]string, error) {
	entries, err := os.ReadDir(h.paths.runsDir())
	if err != nil {
		return nil, err
	}

	var uids []string
	for _, entry := range entries {
		dir := filepath.Join(h.paths.runsDir(), entry.Name())
		start, err := vmdir.ReadStart(dir)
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
			uids = append(uids, uid)
		}
	}
	return uids, nil
}

// adoptInstance recovers a VM's state from its record, run directory and shim when the daemon
// starts.
func (v *vm) adoptInstance() {
	rec, err := readRecord(v.paths.State)
	if err != nil {
		v.h.cfg.Log.Warn("failed to read the record of a VM; using its run directory instead", "uid", v.uid, "err", err)
	}
	start, err := vmdir.ReadStart(v.paths.Run)
	hasStartFile := err == nil

	v.recordLost = rec == nil
	if v.recordLost {
		// Without a record, the guest's right to run is unknown. So a QEMU with -incoming counts as a
		// migration target, and a stopped guest is not resumed.
		rec = &record{Instance: shim.Instance{UID: v.uid}}
		rec.Incoming = hasStartFile && slices.Contains(start.Argv, "-incoming") && len(start.Inherit) == 0
	}

	// The record is written before the start file. If they differ, the recorded attempt never started,
	// and the run directory belongs to the previous attempt.
	wasSpawned := hasStartFile && (start.Instance == rec.Instance || rec.Instance.Attempt == 0)
	if wasSpawned {
		rec.Instance = start.Instance
	}
	if rec.Exit == nil { // the guest may have run under the earlier daemon, or without one
		rec.NeverRan = false
	}
	v.rec = rec

	v.h.volumes.Remember(rec.Volumes)
	v.prefetchSecrets(rec.Secrets)
	if rec.User != nil && v.h.users != nil {
		_, err := v.h.users.Assign(v.uid, rec.User)
		v.h.warnIfError("failed to find the user of a VM", err)
	}

	v.alive = v.adoptShim()
	if !v.alive && rec.Exit == nil {
		v.recoverExit(wasSpawned)
	}
	if !v.alive && hasStartFile {
		v.saveRecord() // save the exit before the start file is removed
		v.alive = !v.cancelStart()
	}
	if !v.alive {
		v.releaseResources()
		return
	}

	v.h.warnIfError("failed to read the containers of a pod, which are not supervised until it restarts", v.loadPod())
	v.h.volumes.Adopt(v.uid, rec.Volumes)
	if !v.belongsElsewhere() {
		v.h.volumes.BeginReplicationSessions(v.uid, nil)
	}
	rec.Exit = nil
	rec.NeverRan = false
}

// adoptShim connects to the shim of an earlier daemon, and reports whether the instance may be alive. The shim's
// instance and lease replace those in the record.
func (v *vm) adoptShim() bool {
	conn, state, err := shimclient.Adopt(v.paths.Run)
	if err != nil {
		v.h.cfg.Log.Error("failed to inspect a VM, which counts as running", "vm", v.rec.Instance, "err", err)
		return true
	}
	if state.Fate != shimclient.Alive && state.Fate != shimclient.Silent {
		return false
	}

	v.shim = conn
	if state.Shim == nil {
		return true
	}
	v.rec.Instance = state.Shim.Instance
	v.h.setLacksCgroup(v.uid, state.Shim.Cgroup == "")

	// Only a responding shim is reliable: shim.json may predate a Rebind.
	if state.Fate == shimclient.Alive {
		v.rec.reconcileLease(*state.Shim)
	}
	v.adoptSuspension(state)
	return true
}

// recoverExit determines how an instance ended while no daemon was running.
func (v *vm) recoverExit(wasSpawned bool) {
	if wasSpawned {
		v.rec.Exit = v.readExit()
		v.noteProgramExit()
		v.rec.Boot = ""
		return
	}

	// A restart of the host removes the run directory, so only the boot id shows it.
	wasHostRestarted := v.rec.Boot != "" && v.rec.Boot != v.h.bootID
	if wasHostRestarted && v.rec.HandedOver == 0 {
		v.rec.Exit = &vmm.Exit{
			Code:    killedExitCode,
			Reason:  vocab.HostRestarted,
			Message: "the host was restarted, or lost power, while the VM ran",
		}
	}
}
