package check

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
)

// The promises about votes.
const (
	GainsVote = "a server gains a vote only by the rules"
	LosesVote = "a server loses its vote only by the rules"
)

const (
	learner = logv1.ServerState_SERVER_STATE_LEARNER
	voter   = logv1.ServerState_SERVER_STATE_VOTER
	leaving = logv1.ServerState_SERVER_STATE_LEAVING
)

// votesChecker checks which server gains and loses a vote, and when. The checker has its own model of the servers
// before the next entry, which follows the executed commands.
type votesChecker struct {
	servers map[uint64]*logv1.Node
	voters  []uint64
	demoted map[uint64]bool
	// vacancies is the most votes that standby servers may still take.
	vacancies int
}

func (ck *votesChecker) subscribe(w *env) {
	w.onGap(ck.loadState)
	on(w, func(e world.EntryApplied) {
		if ck.checkEntry(w.World, w.access.acceptedCommand(e.Changes)) {
			w.checks["votes"]++
		}
	})
}

// loadState starts the model from a state whose entries the checker has not seen.
func (ck *votesChecker) loadState(state *cluster.State) {
	*ck = votesChecker{
		servers:   map[uint64]*logv1.Node{},
		voters:    state.Meta().GetVoters(),
		demoted:   map[uint64]bool{},
		vacancies: int(state.Meta().GetVoterVacancies()),
	}
	for node := range state.Nodes {
		ck.demoted[node.Id] = node.Demoted
		if cluster.IsServer(node) {
			ck.servers[node.Id] = node
		}
	}
}

// checkEntry checks the newest entry of a world, and reports whether it has changed the voters. cmd is the
// client's command that the entry has executed, or nil.
func (ck *votesChecker) checkEntry(w *world.World, cmd *logv1.Command) bool {
	latest := &w.Newest
	if op := cmd.GetSetVoter(); op != nil {
		ck.demoted[latest.NodeByName(op.Name).GetId()] = !op.Vote
	}

	changes := 0
	for _, id := range latest.Meta.Voters {
		if !slices.Contains(ck.voters, id) {
			changes++
			ck.checkGain(w, id)
		}
	}
	for _, id := range ck.voters {
		if !slices.Contains(latest.Meta.Voters, id) {
			changes++
			ck.checkLoss(w, id)
		}
	}
	if changes > 1 {
		w.FailRun(GainsVote, "index %d changes the voters from %v to %v at once", latest.Index, ck.voters, latest.Meta.Voters)
	}

	ck.voters = latest.Meta.Voters
	for _, id := range latest.ChangedNodes {
		ck.follow(w, id, cmd)
	}
	return changes > 0
}

// count returns the number of matching servers.
func (ck *votesChecker) count(matches func(*logv1.Node) bool) (count int) {
	for _, server := range ck.servers { // any order: a number
		if matches(server) {
			count++
		}
	}
	return count
}

func (ck *votesChecker) keepsVote(n *logv1.Node) bool {
	return n.GetServer() == voter && !ck.demoted[n.Id]
}

// standsBy reports whether a server may take the vote of an absent one.
func (ck *votesChecker) standsBy(n *logv1.Node) bool {
	return n.Standby && n.Server != voter && !ck.demoted[n.Id]
}

// follow updates the model with a changed node, which may become a server only on request.
func (ck *votesChecker) follow(w *world.World, id uint64, cmd *logv1.Command) {
	old := ck.servers[id]
	node := w.Newest.Nodes[id]
	if !cluster.IsServer(node) {
		delete(ck.servers, id)
		return
	}

	isNew := old == nil
	isRequested := cmd.GetAddNode() != nil || cmd.GetReadmit() != nil || cmd.GetSetVoter().GetVote()
	switch {
	case isNew && !isRequested:
		w.FailRun(GainsVote, "index %d makes the host %s a server without a request", w.Newest.Index, node.Name)
	case isNew && node.Standby: // a cluster grows to three voters
		ck.vacancies += max(0, 3-ck.count(ck.keepsVote))
	case node.Server == leaving && ck.keepsVote(old):
		ck.vacancies++
	}
	ck.servers[id] = node
}

func (ck *votesChecker) checkGain(w *world.World, id uint64) {
	server := ck.servers[id]
	machine := w.ByID(id)
	isUp := machine != nil && machine.Daemon != nil

	why := ""
	switch {
	case server.GetServer() != learner:
		why = fmt.Sprintf("it was %v", server.GetServer())
	case ck.demoted[id]:
		why = "it is demoted"
	case isUp && (!machine.Server || machine.Applied() == 0):
		why = "it has no state"
	case server.Standby && ck.vacancies == 0:
		why = "no voter was removed or replaced"
	case server.Standby:
		ck.vacancies--
		w.CountEvent("StandbyVotes")
	}
	if why != "" {
		w.FailRun(GainsVote, "node %d gains a vote at index %d, although %s", id, w.Newest.Index, why)
	}
}

func (ck *votesChecker) checkLoss(w *world.World, id uint64) {
	server := ck.servers[id]
	meta := w.Newest.Meta
	absentFor := meta.LoggedTime - server.GetAbsence().GetLoggedTime()

	why := ""
	switch {
	case server.GetServer() == leaving || ck.demoted[id]: // a user has asked for it
	case server.GetAbsence() == nil:
		why = "it responds"
	case absentFor < uint64(meta.Settings.ServerAbsenceMs)*nanosPerMs:
		why = fmt.Sprintf("it has been absent only for %d ms", absentFor/nanosPerMs)
	case ck.count(ck.standsBy) == 0:
		why = "no server stands by"
	default:
		ck.vacancies++
		w.CountEvent("VoterReplaced")
	}
	if why != "" {
		w.FailRun(LosesVote, "node %d loses its vote at index %d, although %s", id, w.Newest.Index, why)
	}
}

// voteMismatches describes the servers of a healed world that have not reached their roles.
func voteMismatches(w *world.World, state *cluster.State) (why []string) {
	if len(w.StillBroken) > 0 {
		return nil
	}

	meta := state.Meta()
	hasSeveralVoters := len(meta.Voters) > 1
	hasVacancy := meta.VoterVacancies > 0 && hasSeveralVoters
	for node := range state.Servers {
		machine := w.ByID(node.Id)
		if machine == nil || node.Server == leaving {
			continue
		}

		takesPart := machine.Server && node.Absence == nil && isOneOf(node.Server, voter, learner)
		votes := slices.Contains(meta.Voters, node.Id)
		shouldVote := !node.Demoted && (!node.Standby || hasVacancy)
		switch {
		case !takesPart:
			why = append(why, node.Name+" does not take part as a server")
		case votes && node.Demoted && hasSeveralVoters: // the last voter must keep its vote
			why = append(why, node.Name+" is demoted, and votes")
		case !votes && shouldVote:
			why = append(why, node.Name+" shall vote, and does not")
		}
	}
	return why
}
