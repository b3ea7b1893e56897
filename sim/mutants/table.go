package mutants

import (
	"slices"
	"time"

	"github.com/blixard/blixard/sim"
)

// The names of the promises that the simulator checks.
const (
	oneDisk = "one clone of a server counts"

	panics       = "nothing panics"
	opens        = "a node opens what its disk holds"
	histories    = "histories are linearizable"
	requestOnce  = "a request is executed once"
	conditions   = "a condition is checked"
	states       = "equal state at equal index"
	leaders      = "one leader a term"
	durable      = "a message claims only what is durable"
	logs         = "logs match"
	capacity     = "capacity is never exceeded"
	twoInstances = "never two instances"
	placed       = "a live VM is where it is placed"
	addressed    = "an address is one VM's"
	cutOff       = "no packet of an ended instance is accepted"
	device       = "a device is one VM's"
	notEmpty     = "an empty volume never replaces data"
	newestBytes  = "a VM sees the newest bytes that it has written to its disks"
	builds       = "a build matches its spec"
	rollback     = "a rollback restores the previous spec"
	needs        = "what VMs need is known"
	timer        = "no fork before the timer stands"
	tooLong      = "a lease is no longer than it is"
	undisturbed  = "no VM is ended that should run"
	policy       = "restarts follow the policy"
	atRest       = "desired equals observed"
	keeps        = "a host keeps its contract"
	quorum       = "a quorum is enough"
	raised       = "the cluster version is raised when every member supports it"
	repeatable   = "the same seed gives the same run"
	watched      = "a watcher knows what is there"
	drains       = "a drain keeps to its bound"
	oneMoment    = "a snapshot is of one moment"
	ownTemplate  = "a guest starts from a template that suits it"
	oneImage     = "a tag names one image"
	layerCounts  = "a writable layer counts with the overcommit factor"
	// Promises that stories exercise.
	handed  = "a guest never continues after its hand-over"
	memory  = "a guest continues with its memory"
	noRight = "who has no right to run does not"
	unwell  = "a VM is restarted for its own sickness, and no other"
	emptied = "a drained host is emptied, and restored"
	stopped = "a stopped VM is stopped within its grace"
)

// The promises of the checker of access.
const (
	ticketNeeded = "a host gets only the tickets that its VMs need"
)

// All lists the planted bugs.
var All = slices.Concat(instanceBugs, writeBugs, checkerBugs)

// drilled returns a change of worlds that ends each run with the named drill.
func drilled(name string) func(*sim.Config) {
	return func(c *sim.Config) { c.Mix.Drill = name }
}

// storyTimeout is ample for a story to converge. The default allows for two long leases of an hour.
const storyTimeout = 10 * time.Minute

// inProfile returns a change that replaces a world by that of a profile.
func inProfile(name string) func(*sim.Config) {
	return func(c *sim.Config) {
		config, err := sim.Profile(name, c.Seed)
		if err != nil {
			panic(err)
		}
		*c = config
	}
}
