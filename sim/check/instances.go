package check

import (
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/vmm/shim"
)

// instancesChecker checks that at most one instance of a VM executes, across the process tables of all
// machines. An instance that is suspended, awaits a migration, or is halted for one, runs no guest code and
// doesn't count.
//
// The count can rise only at a fork, a takeover, a thaw, or a resume after a failed migration, so it is
// checked then.
//
// The checker also checks that no instance is forked twice.
type instancesChecker struct {
	forks map[shim.Instance]fork
}

// A fork is the place where an instance has begun to run.
type fork struct {
	machine *world.Machine
	node    uint64
	// lostRecords is how often the machine had lost the record of the VM before.
	lostRecords int
}

func (ck *instancesChecker) subscribe(w *env) {
	ck.forks = map[shim.Instance]fork{}
	on(w, func(e world.GuestStarted) { ck.onGuestStart(w, e.Guest) })
	on(w, func(e world.GuestResumed) { ck.checkSingleInstance(w, e.Guest) })
	on(w, func(e world.GuestThawed) { ck.checkSingleInstance(w, e.Guest) })
}

func (ck *instancesChecker) onGuestStart(w *env, guest *world.Guest) {
	ck.checkSingleInstance(w, guest)

	// A host counts the attempts on its disk, so a clone of that disk repeats the later numbers of its original.
	earlier, isRepeated := ck.forks[guest.Instance]
	isOnClone := earlier.node == guest.Machine.ID && earlier.machine != guest.Machine
	lostRecords := guest.Machine.LostRecords[guest.Instance.UID]
	isForgotten := earlier.machine == guest.Machine && lostRecords > earlier.lostRecords
	if isRepeated && !w.Excuses(exemption.OldCloneOfHost, isOnClone) && !w.Excuses(exemption.LostRecord, isForgotten) {
		w.FailRun("an instance is forked once", "%s: %s runs a second time", guest.Machine.Name, guest.Instance)
	}
	ck.forks[guest.Instance] = fork{guest.Machine, guest.Machine.ID, lostRecords}

	// A shim without a lease page needs no timer.
	if s := guest.Dir.Shim; s != nil && s.Timer == 0 && s.Logic.Path != "" && !guest.IsFreezeRequested {
		w.FailRun("no fork before the timer stands", "%s: %s", guest.Machine.Name, guest.Instance)
	}
}

// checkSingleInstance counts the running instances of a VM whose guest starts or resumes.
func (ck *instancesChecker) checkSingleInstance(w *env, guest *world.Guest) {
	w.checks["instances"]++

	count := 0
	where := ""
	w.EachGuest(func(other *world.Guest) {
		if other.Instance.UID == guest.Instance.UID && other.Executes() {
			count++
			where += " " + other.Machine.Name + ":" + other.Instance.String()
		}
	})

	if count > 1 {
		w.FailRun("never two instances", "VM %s has %d live instances:%s", guest.Instance.UID, count, where)
	}
}
