package runner

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sort"
	"sync"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage"
)

// adoptVMs recovers every VM that has a directory here, whether or not it is running.
func (h *Host) adoptVMs() ([]*vm, error) {
	uids, err := h.listUIDs()
	if err != nil {
		return nil, fmt.Errorf("list the VMs of this host: %w", err)
	}
	found := make([]*vm, len(uids))
	var wait sync.WaitGroup
	slots := make(chan struct{}, 32)
	for i, uid := range uids {
		wait.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			found[i] = h.newVM(uid)
			found[i].adoptInstance()
		})
	}
	wait.Wait()
	return found, nil
}

// listUIDs returns the uids of all VMs that have a state directory, a run directory or an unsettled revert.
func (h *Host) listUIDs() ([]string, error) {
	set := map[string]bool{}
	states, err := os.ReadDir(h.paths.statesDir())
	if err != nil {
		return nil, err
	}
	reverts, err := os.ReadDir(h.volumes.RevertsDir())
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	for _, e := range slices.Concat(states, reverts) {
		if e.IsDir() && storage.CheckUID(e.Name()) == nil {
			set[e.Name()] = true
		}
	}
	runs, err := os.ReadDir(h.paths.runsDir())
	if err != nil {
		return nil, err
	}
	for _, e := range runs {
		dir := filepath.Join(h.paths.runsDir(), e.Name())
		s, err := vmdir.ReadStart(dir)
		if err != nil {
			// Without a start file, the VM is unknown. An unused directory is removed, and a running VM ends
			// when its lease expires.
			if shimclient.Dead(dir) {
				err = os.RemoveAll(dir)
			}
			h.cfg.Log.Warn("ignoring a run directory that belongs to no VM", "dir", dir, "err", err)
			continue
		}
		if storage.CheckUID(s.Instance.UID) == nil && h.paths.runOf(s.Instance.UID) == dir {
			set[s.Instance.UID] = true
		}
	}
	uids := make([]string, 0, len(set))
	for uid := range set {
		uids = append(uids, uid)
	}
	sort.Strings(uids)
	return uids, nil
}

// adoptInstance recovers a VM's state from its record, run directory and shim when the daemon
// starts.
func (v *vm) adoptInstance() {
	rec, err := readRecord(v.paths.State)
	if err != nil {
		v.h.cfg.Log.Warn("failed to read the record of a VM; using its run directory instead", "uid", v.uid, "err", err)
	}
	start, startErr := vmdir.ReadStart(v.paths.Run)
	v.recordLost = rec == nil
	if v.recordLost {
		// Without a record, the guest's right to run is unknown. So a QEMU with -incoming counts as a
		// migration target, and a stopped guest is not resumed.
		rec = &record{Instance: shim.Instance{UID: v.uid}, Incoming: startErr == nil && slices.Contains(start.Argv, "-incoming") && start.Inherit.Path == ""}
	}
	// The record is written before the start file. If they differ, the recorded attempt never started,
	// and the run directory belongs to the previous attempt.
	ran := startErr == nil && (start.Instance == rec.Instance || rec.Instance.Attempt == 0)
	if ran {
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
	s, st, err := shimclient.Adopt(v.paths.Run)
	switch {
	case err != nil:
		// In doubt, the VM counts as alive.
		v.h.cfg.Log.Error("failed to inspect a VM, which counts as running", "vm", rec.Instance, "err", err)
		v.alive = true
	case st.Fate == shimclient.Alive || st.Fate == shimclient.Silent:
		v.shim = s
		v.alive = true
		if st.Shim != nil {
			rec.Instance = st.Shim.Instance
			if st.Fate == shimclient.Alive { // only a responding shim is reliable: shim.json may predate a Rebind
				rec.reconcileLease(*st.Shim)
			}
		}
	case ran && rec.Exit == nil:
		rec.Exit = v.readExit()
		rec.Boot = ""
	case rec.Exit == nil && rec.HandedOver == 0 && rec.Boot != "" && rec.Boot != v.h.bootID:
		rec.Exit = &vmm.Exit{Code: 137, Reason: vocab.HostRestarted, Message: "the host was restarted, or lost power, while the VM ran"}
	}
	if !v.alive && startErr == nil {
		v.saveRecord() // save the exit before the start file is removed
		v.cancelStart()
	}
	if v.alive {
		v.h.volumes.Adopt(v.uid, rec.Volumes)
		if !rec.Incoming && rec.HandedOver == 0 {
			v.h.volumes.BeginSessions(v.uid, nil)
		}
		rec.Exit = nil
		rec.NeverRan = false
	} else {
		v.releaseResources()
	}
}

// cancelStart prevents a late shim from starting an instance that counts as Down. If that fails, the
// instance counts as alive.
func (v *vm) cancelStart() {
	switch gone, err := withdrawStart(v.paths.Run); {
	case err != nil:
		v.h.cfg.Log.Error("failed to cancel the start of a VM, which counts as running", "vm", v.rec.Instance, "err", err)
		v.alive = true
	case !gone:
		v.alive = true
	}
}
