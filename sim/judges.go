package sim

import (
	"maps"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/shim"
)

// judges holds the state of all checkers. Most have some of these methods:
//   - onEntry is called once for each log entry, after newest has applied it.
//   - loadState is called with a whole state, if entries were missed or as a cross-check.
//   - onGuestStart is called when a guest begins to run.
//   - onAction is called before a host executes an action.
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
	effects     judgeEffects
	events      judgeEvents
	grace       judgeGrace
	quiet       judgeQuiet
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
	starts      judgeStarts
	specs       judgeSpecs
	memory      judgeMemory
	migrations  judgeMigrations
	policy      judgePolicy
	undisturbed judgeUndisturbed
	updates     judgeUpdates
	volumes     judgeVolumes
	witness     judgeWitness
	words       judgeWords
	newest      newest // shared by several judges
	queriedAt   uint64 // the index of the last judgeQueries
	// judged counts the checks of each judge. A judge without checks has proved nothing.
	judged map[string]int
}

// JudgeNames lists all judges.
var JudgeNames = []string{
	"access", "acknowledged", "addresses", "artifacts", "capacity", "conditions", "contract", "copies", "delays", "devices", "disks", "drains", "drills", "effects", "events", "grace", "histories", "hostkeys", "images", "layers", "leaders", "leases", "levels", "logs", "memory", "migrations", "placed", "policy", "queries", "quiet", "quorum", "requests", "rest", "roots", "shares", "snapshots", "specs", "spread", "starts", "states", "status", "undisturbed", "updates", "volumes", "warm", "watch", "witness", "words",
}

func (j *judges) reset() {
	*j = judges{judged: map[string]int{}}
	j.access.commands = map[string]*logv1.Command{}
	j.capacity.since, j.capacity.lastDisk = map[incarnation]uint32{}, map[uint64]uint64{}
	j.states.at = map[uint64]stateAt{}
	j.delays.newest, j.delays.built, j.delays.builds = map[string]attempt{}, map[string]uint32{}, map[string]attempt{}
	j.witness.executed = map[string]uint64{}
	j.requests = judgeRequests{map[string]uint64{}, map[string]uint64{}, map[string]bool{}}
	j.logs.at = map[logAt]logEntry{}
	j.levels.supported = map[uint64]uint32{}
	j.leaders.byTerm = map[uint64]string{}
	j.copies.forks = map[shim.Instance]bool{}
	j.starts = judgeStarts{map[uint64][]uint64{}, map[uint64][]recordedStart{}, map[recordedStart]string{}}
	j.specs = newJudgeSpecs()
	j.snapshots = judgeSnapshots{map[string]bool{}, map[string]content{}, map[uint64]uint64{}}
	j.addresses.owner = map[string]string{}
	j.disks = newJudgeDisks()
	j.volumes = newJudgeVolumes()
	j.migrations = judgeMigrations{map[shim.Instance]handover{}, map[incarnation]string{}, map[incarnation]uint64{}, map[incarnation]uint64{}}
	j.policy.finished = map[string]*logv1.VM{}
	j.policy.lastExit, j.policy.runs, j.policy.policies = map[string]finalExit{}, map[string]uint32{}, map[string][]policyRecord{}
}

func (j *judges) checkCounts() map[string]int { return maps.Clone(j.judged) }
