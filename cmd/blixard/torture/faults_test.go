package torture_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/torture"
)

// faultKind is a row of tortureFaults.
type faultKind struct {
	name string
	// seconds limits how long the fault lasts. With the default lease, a VM is suspended after 3.5 s, and fails over
	// after 6 s, or after 24 s if its machine still answers. A disk counts as hung after 30 s.
	seconds int
	isAlone bool
	// run causes the fault, and returns when it has undone it.
	run func(*strike)
}

// The values of faultKind.isAlone.
const (
	overlaps = false
	alone    = true
)

// tortureFaults has only faults that Blixard promises to survive, in any combination of those that overlap.
// They may take the quorum, and stop each service while they last.
var tortureFaults = []faultKind{
	// Processes
	{"kill-daemon", 40, overlaps, killDaemon},
	{"kill-all-daemons", 20, overlaps, killAllDaemons},
	{"kill-shim", 2, overlaps, killOne(shimProgram)},
	{"kill-hypervisor", 2, overlaps, killOne(hypervisorProgram)},
	{"kill-router", 2, overlaps, killOne(routerProgram)},
	{"kill-block-server", 2, overlaps, killOne(blockServerProgram)},
	{"pause-daemon", 40, overlaps, pauseOne(daemonProgram)},
	{"pause-shim", 15, overlaps, pauseOne(shimProgram)},
	{"pause-router", 20, overlaps, pauseOne(routerProgram)},
	{"pause-block-server", 45, overlaps, pauseOne(blockServerProgram)},
	{"pause-machine", 20, overlaps, pauseMachine},
	{"cut-power", 30, overlaps, cutPower},
	{"cut-all-power", 10, overlaps, cutAllPower},

	// Links
	{"isolate", 40, overlaps, isolate},
	{"partition", 40, overlaps, partition},
	{"cut-link", 30, overlaps, cutLink},
	{"cut-incoming", 40, overlaps, cutIncoming},
	{"cut-outgoing", 40, overlaps, cutOutgoing},
	{"cut-all-links", 15, overlaps, cutAllLinks},
	{"slow-link", 40, overlaps, slowLink},
	{"delay-link", 40, overlaps, delayLink},
	{"lossy-link", 40, overlaps, lossyLink},

	// Disks. Damage is alone, because another fault could make the damaged copy the last one that is in sync.
	{"fill-disk", 45, overlaps, useAllSpace},
	{"hang-disk", 50, overlaps, hangDisk},
	{"damage-copy", 5, alone, damageCopy},
	{"put-back-copy", 10, alone, putBackCopy},

	// Operators
	{"drain", 40, overlaps, drain},
	{"migrate", 30, overlaps, migrate},
	{"deploy", 30, overlaps, deploy},
	{"snapshot", 20, overlaps, snapshot},
	{"restart-vm", 10, overlaps, restartVM},
	{"patch-guests", 10, overlaps, patchGuests},
	{"end-container", 10, overlaps, endContainer},
	{"restart-daemon", 10, overlaps, restartDaemon},
	{"reboot", 15, overlaps, reboot},
	{"demote", 30, overlaps, demote},
	{"replace-member", 10, alone, replaceMember},
	{"restore-cluster", 10, alone, restoreCluster},
}

// chooseKinds returns the kinds in a list of names, or all kinds if the list is empty.
func chooseKinds(t testing.TB, list string) (kinds []torture.Kind) {
	var all []string
	for _, kind := range tortureFaults {
		all = append(all, kind.name)
	}

	for _, i := range chooseByName(t, all, list) {
		kind := tortureFaults[i]
		kinds = append(kinds, torture.Kind{Name: kind.name, Longest: time.Duration(kind.seconds) * time.Second, Alone: kind.isAlone})
	}
	return kinds
}

// strike is one fault while it happens.
type strike struct {
	*tortureRun
	fault  torture.Fault
	random *rand.Rand
	// candidates has all machines, beginning with the one that has the role at which the fault aims.
	candidates []*tortureMachine
	// details stays empty if the fault has found no victim.
	details []string
}

// inject runs a fault of tortureFaults.
func (r *tortureRun) inject(fault torture.Fault) {
	kind := slices.IndexFunc(tortureFaults, func(k faultKind) bool { return k.name == fault.Name })
	r.injectWith(tortureFaults[kind].run, fault)
}

// injectWith runs the function of a fault, and records the fault.
func (r *tortureRun) injectWith(run func(*strike), fault torture.Fault) {
	defer r.failOnPanic()
	s := &strike{tortureRun: r, fault: fault, random: rand.New(rand.NewPCG(fault.Seed, 0))}
	for _, i := range s.random.Perm(len(r.machines)) {
		s.candidates = append(s.candidates, r.machines[i])
	}
	if roles := r.roles.Load(); roles != nil {
		if i := slices.IndexFunc(s.candidates, func(m *tortureMachine) bool { return m.Name == (*roles)[fault.Role] }); i > 0 {
			s.candidates[0], s.candidates[i] = s.candidates[i], s.candidates[0]
		}
	}

	began := r.now()
	run(s)
	if len(s.details) == 0 {
		r.say("%s has found no victim, and does not count", fault.Name)
		return
	}

	injection := torture.Injection{Span: torture.Span{From: began, To: r.now()}, Kind: fault.Name, Detail: strings.Join(s.details, "; ")}
	r.note(func(record *torture.Record) {
		record.Faults = append(record.Faults, injection)
		r.say("%s has ended (%d faults so far)", fault.Name, len(record.Faults))
	})
}

// describe tells what the fault does.
func (s *strike) describe(format string, args ...any) {
	detail := fmt.Sprintf(format, args...)
	s.details = append(s.details, detail)
	s.say("%s: %s", s.fault.Name, detail)
}

func (s *strike) victim() *tortureMachine   { return s.candidates[0] }
func (s *strike) others() []*tortureMachine { return s.candidates[1:] }

// last waits for the length of the fault.
func (s *strike) last() { s.sleep(s.fault.Length) }

// lockDisk returns the first candidate whose disk no other fault uses, or nil. The caller unlocks the disk.
func (s *strike) lockDisk() *tortureMachine {
	for _, m := range s.candidates {
		if m.diskInUse.TryLock() {
			return m
		}
	}
	return nil
}

func pick[T any](random *rand.Rand, list []T) T { return list[random.IntN(len(list))] }

func namesOfMachines(machines []*tortureMachine) string {
	var names []string
	for _, m := range machines {
		names = append(names, m.Name)
	}
	return strings.Join(names, ", ")
}
