package mutants

import (
	"slices"
	"time"

	"github.com/blixard/blixard/sim"
)

// The names of the promises that the simulator checks.
const (
	oneDisk      = "one clone of a server counts"
	waitsForMove = "a moved server waits for the others"
	keepsServer  = "only an outdated clone is refused"

	panics       = "nothing panics"
	stops        = "a node stops only when its disk does"
	opens        = "a node opens what its disk holds"
	histories    = "histories are linearizable"
	lost         = "acknowledged is never lost"
	firstAnswer  = "a retry gets the first answer"
	requestOnce  = "a request is executed once"
	conditions   = "a condition is checked"
	states       = "equal state at equal index"
	leaders      = "one leader a term"
	durable      = "a message claims only what is durable"
	logs         = "logs match"
	capacity     = "capacity is never exceeded"
	ledger       = "the ledger is the sum of the VMs"
	twoInstances = "never two instances"
	placed       = "a live VM is where it is placed"
	mayBe        = "a VM is placed where it may be"
	addressed    = "an address is one VM's"
	hasAddress   = "what lives has its address"
	inUse        = "addresses in use are those that VMs have"
	ports        = "a port leads to one VM"
	cutOff       = "no packet of an ended instance is accepted"
	together     = "the VMs of a network are not separated"
	device       = "a device is one VM's"
	volumes      = "a VM that waits is not taken from its host"
	oneWriter    = "no volume is open twice"
	withVolume   = "a VM runs where its volumes are"
	holds        = "what lives has its volumes"
	newestLabel  = "the newest label leads to the newest bytes"
	noVolume     = "an incomplete copy is not used as a volume"
	notEmpty     = "an empty volume never replaces data"
	newestBytes  = "a VM sees the newest bytes that it has written to its disks"
	keepsBytes   = "the newest bytes of a disk are kept"
	roots        = "what runs keeps its root"
	builds       = "a build matches its spec"
	rollback     = "a rollback restores the previous spec"
	needs        = "what VMs need is known"
	once         = "an instance is forked once"
	timer        = "no fork before the timer stands"
	tooLong      = "a lease is no longer than it is"
	undisturbed  = "no VM is ended that should run"
	policy       = "restarts follow the policy"
	atRest       = "desired equals observed"
	keeps        = "a host keeps its contract"
	quorum       = "a quorum is enough"
	raised       = "a level is raised when every member knows it"
	beyond       = "no server applies beyond its level"
	repeatable   = "the same seed gives the same run"
	watched      = "a watcher knows what is there"
	inTurn       = "a higher priority is placed first"
	drains       = "a drain keeps to its bound"
	drainsMay    = "a drain moves what it may"
	oneMoment    = "a snapshot is of one moment"
	setAside     = "a snapshot that a restored cluster does not know is kept"
	hasShares    = "a VM has its shares where it runs"
	ownTemplate  = "a guest starts from a template that suits it"
	fewTemplates = "a host keeps few templates"
	isThere      = "what is ready is there"
	isGone       = "what is forgotten is gone"
	restoreOnce  = "a restore is done once"
	accounted    = "what runs is accounted"
	asked        = "what is accounted is what was asked"
	oneImage     = "a tag names one image"
	keepsTag     = "a tag changes only on request"
	keepsLayer   = "a writable layer stays with its image until the next successful update"
	keepsImage   = "a VM keeps its image and its kernel"
	layerCounts  = "a writable layer counts with the overcommit factor"
	pathVolume   = "each VOLUME path has a volume"
	// Promises that stories exercise.
	handed  = "a guest never continues after its hand-over"
	memory  = "a guest continues with its memory"
	noRight = "who has no right to run does not"
	stays   = "what has left is not called back"
	held    = "what is left of a VM is held"
	adopted = "what runs is taken over by a restarted daemon"
	unwell  = "a VM is restarted for its own sickness, and no other"
	emptied = "a drained host is emptied, and restored"
	resumed = "what its host has ended is started again"
	served  = "a VM ends with what serves its shares"
	stopped = "a stopped VM is stopped within its grace"
)

// The promises of the checker of access.
const (
	withinRights  = "no right is exceeded"
	spentOnce     = "an invitation admits one key"
	ticketNeeded  = "a host gets only the tickets that its VMs need"
	ticketGiven   = "a node gets the tickets that its orders require"
	ticketExpires = "a ticket expires"
	onlyMembers   = "what is removed or unknown does not act"
	notForged     = "a forged message has no effect"
)

// All lists the planted bugs, grouped by subject.
var All = slices.Concat(
	apiBugs, overloadBugs,
	consensusBugs, hostBugs, networkBugs, floatingBugs, secretBugs, scheduleBugs, storageRuleBugs, revertBugs, nixBugs, serviceBugs, podBugs,
	shutdownBugs, powerBugs, requestBugs, vmBugs, copyBugs, damageBugs, voteBugs, rolloutBugs, suspensionBugs, backupRestoreBugs,
	fileBugs,
	ruleBugs,
)

// drilled returns a change of worlds that ends each run with the named drill.
func drilled(name string) func(*sim.Config) {
	return func(c *sim.Config) { c.Mix.Drill = name }
}

// storyPatience is ample for a story to converge. The default allows for two long leases of an hour.
const storyPatience = 10 * time.Minute
