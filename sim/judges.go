package sim

import (
	"maps"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/shim"
)

// judges hold the world to its promises, each in a file of its own, whose head
// says in one sentence what it holds true.
type judges struct {
	access      judgeAccess
	addresses   judgeAddresses
	devices     judgeDevices
	artifacts   judgeArtifacts
	states      judgeStates
	capacity    judgeCapacity
	contract    judgeContract
	delays      judgeDelays
	copies      judgeCopies
	disks       judgeDisks
	drains      judgeDrains
	hostKeys    judgeHostKeys
	images      judgeImages
	layers      judgeLayers
	leaders     judgeLeaders
	leases      judgeLeases
	levels      judgeLevels
	logs        judgeLogs
	placed      judgePlaced
	requests    judgeRequests
	shares      judgeShares
	warm        judgeWarm
	snapshots   judgeSnapshots
	specs       judgeSpecs
	memory      judgeMemory
	migrations  judgeMigrations
	policy      judgePolicy
	undisturbed judgeUndisturbed
	volumes     judgeVolumes
	witness     judgeWitness
	words       judgeWords
	newest      newest // what several of them look at
	// judged counts what each had before it. A judge that had nothing to judge
	// has proved nothing.
	judged map[string]int
}

// JudgeNames are all judges there are.
var JudgeNames = []string{
	"access", "acknowledged", "addresses", "artifacts", "capacity", "conditions", "contract", "copies", "delays", "devices", "disks", "drains", "histories", "images", "layers", "leaders", "leases", "levels", "logs", "memory", "migrations", "placed", "policy", "quorum", "requests", "rest", "roots", "shares", "snapshots", "specs", "states", "undisturbed", "volumes", "warm", "watch", "witness", "words",
}

func (j *judges) reset() {
	*j = judges{judged: map[string]int{}}
	j.access.commands = map[string]*logv1.Command{}
	j.capacity.since = map[incarnation]uint32{}
	j.states.at = map[uint64]stateAt{}
	j.delays.newest, j.delays.built = map[string]attempt{}, map[string]uint32{}
	j.witness.executed = map[string]uint64{}
	j.requests = judgeRequests{map[string]uint64{}, map[string]uint64{}, map[string]bool{}}
	j.logs.at = map[logAt]logEntry{}
	j.levels.known = map[uint64]uint32{}
	j.leaders.of = map[uint64]string{}
	j.copies.forks = map[shim.Instance]bool{}
	j.layers.temporary = map[string]bool{}
	j.specs = newJudgeSpecs()
	j.snapshots = judgeSnapshots{map[string]bool{}, map[string]content{}, map[uint64]uint64{}}
	j.addresses.of = map[string]string{}
	j.disks = newJudgeDisks()
	j.volumes = judgeVolumes{map[string]uint64{}, map[string]uint64{}}
	j.migrations = judgeMigrations{map[shim.Instance]bool{}, map[uint64]string{}, map[uint64]uint64{}, map[uint64]uint64{}}
	j.policy.over, j.policy.runs, j.policy.said = map[string]over{}, map[string]uint32{}, map[string][]said{}
}

func (j *judges) counts() map[string]int { return maps.Clone(j.judged) }
