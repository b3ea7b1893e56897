package stores

import (
	"errors"
	"io/fs"
	"log/slog"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/files/strictfs"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/storage"
)

const (
	stateDir  = "/state"
	diskBytes = 1 << 30
)

// host is a machine with a disk, and at times a daemon.
type host struct {
	t     *trial
	name  string
	disk  *strictfs.Disk
	admin *strictfs.Process // has no faults; the judge and the users read with it

	daemon *strictfs.System // nil while none runs
	store  *storage.Store

	bootDate   time.Time
	uptime     time.Duration // the time for which all daemons together have run
	hasReflink bool
	shortage   *logv1.DiskShortage
}

func newHost(t *trial, name string) *host {
	h := &host{t: t, name: name, disk: strictfs.New(t.Random), hasReflink: t.Random.IntN(2) == 0}
	h.disk.Capacity = diskBytes
	h.disk.SetDir(stateDir)
	h.admin = h.disk.Start(strictfs.Faults{}, nil)
	h.drawDate()
	return h
}

// drawDate sets the clock at a boot. A host without a battery begins in 1970.
func (h *host) drawDate() {
	year := chance.Pick(h.t.Random, 1970, 2030, 2030)
	h.bootDate = time.Date(year, 1, 1, 0, 0, 0, 0, time.UTC).Add(time.Duration(h.t.Random.Int64N(int64(time.Hour))))
}

func (h *host) trace(line string) { h.t.Trace("    " + h.name + ": " + line) }

// errNoDaemon is the result of a call whose daemon has ended, or has not recovered its files.
var errNoDaemon = errors.New("the daemon has ended")

// call runs a part of the daemon under faults, and first starts a daemon if none runs.
func (h *host) call(what string, run func(*storage.Store) error) error {
	if h.daemon == nil {
		if err := h.startDaemon(); err != nil {
			return errors.Join(errNoDaemon, err)
		}
	}
	return h.runFaulty(what, func() error { return run(h.store) })
}

// runFaulty draws faults for a function, and returns its result as others see it: a killed daemon reports no success.
func (h *host) runFaulty(what string, run func() error) error {
	h.t.Tracef("%s: %s", h.name, what)
	process := h.daemon.Process
	process.Faults = h.t.drawFaults(process)
	process.Faults.HasReflinks = h.hasReflink
	err := run()
	process.Faults = strictfs.Faults{}

	if h.disk.Foreign > 0 || slices.Contains(process.Errors, "FileFull") {
		h.t.releaseForSpace(h)
	}
	for _, fault := range process.Errors {
		h.t.CountEvent(fault)
	}
	process.Errors = nil

	if process.IsKilled {
		h.killDaemon()
		return errNoDaemon
	}
	if err != nil {
		h.trace(err.Error())
	}
	return err
}

// startDaemon does what the executor does before it takes requests. The daemon exits after an error.
func (h *host) startDaemon() error {
	daemon := &strictfs.System{
		Process:   h.disk.Start(strictfs.Faults{}, h.trace),
		Date:      func() time.Time { return h.bootDate.Add(h.uptime) },
		Monotonic: func() time.Duration { return h.uptime },
		Keys:      h.t.Random,
	}
	h.uptime += time.Second
	h.daemon = daemon
	h.store = storage.New(storage.Config{
		System: daemon,
		Dir:    stateDir,
		Log:    slog.New(slog.DiscardHandler),
		OnInventory: func(inventory *logv1.VolumeInventory) {
			if !daemon.IsKilled {
				h.t.readInventory(h, inventory)
			}
		},
		OnKept: func(uint64, []string) {},
	})

	err := h.runFaulty("a daemon starts", h.recover)
	if err != nil {
		h.killDaemon()
	}
	return err
}

func (h *host) recover() error {
	if err := h.store.EmptyGarbage(); err != nil {
		return err
	}
	if err := h.store.Recover(); err != nil {
		return err
	}

	reverts, err := h.daemon.ReadDir(h.store.Volumes.RevertsDir())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, entry := range reverts {
		_ = h.store.Volumes.SettleRevert(entry.Name) // the next start of the VM repeats the call
	}
	for _, vm := range h.t.vms {
		if vm.host != h {
			continue
		}
		if err := vm.readLinks(); err != nil {
			return err
		}
		h.t.adopt(vm)
	}

	inventory, err := h.store.Volumes.Inventory()
	if err == nil && !h.daemon.IsKilled {
		h.t.readInventory(h, inventory)
	}
	return err
}

func (h *host) killDaemon() {
	if h.daemon == nil {
		return
	}
	h.t.Tracef("%s: the daemon ends", h.name)
	h.t.CountEvent("FileUserKilled")
	h.daemon.IsKilled = true
	h.daemon = nil
}

func (h *host) cutPower() {
	h.killDaemon()
	for _, vm := range h.t.vms {
		if vm.host == h {
			vm.endGuest()
		}
	}

	h.t.Tracef("%s: the power fails", h.name)
	h.t.CountEvent("FilePowerCut")
	h.disk.CutPower()
	h.drawDate()
}

// restartAndJudge starts a daemon without faults, and looks for all data that the host must have.
func (h *host) restartAndJudge() {
	usual := h.t.rates
	h.t.rates = rates{}
	defer func() { h.t.rates = usual }()

	h.disk.Foreign = 0
	h.killDaemon()
	if err := h.startDaemon(); err != nil {
		h.t.Failf(Recovers, "a daemon of %s fails without a fault: %v", h.name, err)
		return
	}

	// The list would repair a label.
	h.t.judgeLabels(h)
	_ = h.sendLists() // has no fault
	h.t.judgeHost(h)
}

// sendLists gives the host the newest lists of its volumes and snapshots.
func (h *host) sendLists() error {
	desired := h.t.desiredOn(h)
	keep := &vmm.KeepList{Generation: 1, Revision: h.t.nextIndex()}
	for _, s := range h.t.snapshotsOn(h) {
		keep.UIDs = append(keep.UIDs, s.uid)
	}

	return h.call("new lists", func(store *storage.Store) error {
		store.Volumes.SetDesired(desired, keep.Revision)
		store.Snapshots.Reconcile(keep)
		return nil
	})
}

// maySendLists leaves some lists to a later step, so that a request overtakes them.
func (h *host) maySendLists() {
	if h.t.Random.IntN(4) > 0 {
		_ = h.sendLists() // a later step sends them again
	}
}

// tick lets time pass on a host, and runs what a daemon does by itself.
func (t *trial) tick(*vm) {
	h := chance.Pick(t.Random, t.hosts[:]...)
	if h.sendLists() != nil {
		return
	}

	h.uptime += chance.Pick(t.Random, time.Second, time.Minute, 20*time.Minute, trashPeriod/2)
	t.releaseExpired(h)
	_ = h.call("time passes", func(store *storage.Store) error {
		h.daemon.RunBackground()
		store.Volumes.Rescan()
		store.Volumes.RetryReconcile()
		store.Orphans.SweepTrash(h.shortage != nil)
		h.shortage = storage.MeasureShortage(h.admin, stateDir, h.shortage)
		return nil
	})
}
