// Package stores runs package storage on two hosts whose disks crash, without a cluster.
//
// A trial plays the users, the cluster, the executors and the guests. It creates, starts, grows, reverts, moves and deletes
// volumes, and guests write a new number, a marker, into them. During any step the daemon may be killed, the power may fail, the
// disk may be full, and single calls may fail. Guests outlive their daemon. Some VMs have a Nix runner (runners.go).
//
// The judge (judge.go) does not predict the result of any step. It checks that no flushed marker is lost, and that no guest
// finds an older one.
package stores

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/sim/files/trials"
	"github.com/blixard/blixard/sim/seed/chance"
)

// The promises that the trials check.
const (
	Kept     = "each flushed marker is in a volume, an orphaned disk or the trash, until a rule releases it"
	Newest   = "a guest finds the newest flushed markers in its volumes"
	Labelled = "the label of a file has the epoch in which a guest has written it"
	Intact   = "a snapshot that was reported stays intact until it is deleted"
	Recovers = "a host is usable after any crash"
)

// trial is the life of two hosts.
type trial struct {
	*trials.Trial
	hosts   [2]*host
	vms     []*vm
	volumes []*volume // also those of no VM, until their hosts have confirmed the removal
	retired []*retiredData

	lastIndex uint64 // like that of the log; it also numbers the markers
	rates     rates
}

func (t *trial) nextIndex() uint64 {
	t.lastIndex++
	return t.lastIndex
}

func (t *trial) newUID() string { return fmt.Sprint("1-", t.nextIndex()) }

// step is something that happens to a VM. It does nothing if the VM is not in a suitable state.
type step struct {
	weight int
	run    func(*trial, *vm)
}

var steps = []step{
	{6, (*trial).start},
	{6, (*trial).write},
	{4, (*trial).stop},
	{1, (*trial).grow},
	{1, (*trial).deleteVM},
	{1, (*trial).forgetVM},
	{1, (*trial).loseVolume},
	{3, (*trial).takeSnapshot},
	{1, (*trial).deleteSnapshot},
	{3, (*trial).requestRevert},
	{1, (*trial).cancelRevert},
	{2, (*trial).moveOffline},
	{1, (*trial).moveLive},
	{1, (*trial).upload},
	{2, (*trial).attachOrphan},
	{1, (*trial).readOrphan},
	{1, (*trial).deleteOrphan},
	{5, (*trial).tick},
	{1, (*trial).fillDisk},
	{2, (*trial).renameToImage},
	{1, (*trial).backUp},
	{2, (*trial).repeatSnapshot},
}

// Run runs one trial.
func Run(base *trials.Trial) {
	t := &trial{Trial: base, rates: drawRates(base.Random)}
	t.Trace("two new hosts")
	for i := range t.hosts {
		t.hosts[i] = newHost(t, fmt.Sprint("n", i+1))
	}

	// Each trial leaves out some kinds of steps, so that the others meet more often.
	var menu []step
	for i, s := range steps {
		if isBasic := i < 3; isBasic || t.Random.IntN(3) > 0 {
			menu = append(menu, slices.Repeat([]step{s}, s.weight)...)
		}
	}

	vmCount := 1 + t.Random.IntN(2)
	for range chance.Pick(t.Random, 30, 60, 120) {
		if len(t.vms) < vmCount {
			t.createVM()
		}
		vm := chance.Pick(t.Random, t.vms...)
		chance.Pick(t.Random, menu...).run(t, vm)
		t.disturb(vm.host)
		if t.HasFailed {
			return
		}
	}
	t.finish()
}

// finish cuts the power, and then starts each VM without faults.
func (t *trial) finish() {
	t.rates = rates{}
	for _, h := range t.hosts {
		h.disk.Foreign = 0
		h.cutPower()
		h.restartAndJudge()
	}

	for _, vm := range t.vms {
		if err := t.tryStart(vm); err != nil && !vm.lacksData() {
			t.Failf(Recovers, "the VM %s does not start without faults: %v", vm.uid, err)
		}
	}
}
