package check

import (
	"fmt"
	"maps"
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
func (ck *votesChecker) loadState(v *cluster.State) {
	*ck = votesChecker{servers: map[uint64]*logv1.Node{}, voters: v.Meta().GetVoters(), demoted: map[uint64]bool{}, vacancies: int(v.Meta().GetOpenVotes())}
	for n := range v.Nodes {
		ck.demoted[n.Id] = n.Demoted
		if cluster.IsServer(n) {
			ck.servers[n.Id] = n
		}
	}
}

// checkEntry checks the newest entry of a world, and reports whether it has changed the voters. cmd is the
// client's command that the entry has executed, or nil.
func (ck *votesChecker) checkEntry(w *world.World, cmd *logv1.Command) bool {
	n := &w.Newest
	if op := cmd.GetSetVote(); op != nil {
		ck.demoted[n.NodeByName(op.Name).GetId()] = !op.Vote
	}
	changes := 0
	for _, id := range n.Meta.Voters {
		if !slices.Contains(ck.voters, id) {
			changes++
			ck.checkGain(w, id)
		}
	}
	for _, id := range ck.voters {
		if !slices.Contains(n.Meta.Voters, id) {
			changes++
			ck.checkLoss(w, id)
		}
	}
	if changes > 1 {
		w.FailRun(GainsVote, "index %d changes the voters from %v to %v at once", n.Index, ck.voters, n.Meta.Voters)
	}
	ck.voters = n.Meta.Voters
	for _, id := range n.ChangedNodes {
		ck.follow(w, id, cmd)
	}
	return changes > 0
}

func (ck *votesChecker) count(matches func(*logv1.Node) bool) int {
	return len(slices.DeleteFunc(slices.Collect(maps.Values(ck.servers)), func(n *logv1.Node) bool { return !matches(n) }))
}

func (ck *votesChecker) keepsVote(n *logv1.Node) bool {
	return n.GetServer() == voter && !ck.demoted[n.Id]
}

func (ck *votesChecker) follow(w *world.World, id uint64, cmd *logv1.Command) {
	was := ck.servers[id]
	is := w.Newest.Nodes[id]
	switch {
	case !cluster.IsServer(is):
		delete(ck.servers, id)
		return
	case was == nil && cmd.GetAddNode() == nil && cmd.GetReadmit() == nil && !cmd.GetSetVote().GetVote():
		w.FailRun(GainsVote, "index %d makes the host %s a server without a request", w.Newest.Index, is.Name)
	case was == nil && is.Standby: // a cluster grows to three voters
		ck.vacancies += max(0, 3-ck.count(ck.keepsVote))
	case is.Server == leaving && ck.keepsVote(was):
		ck.vacancies++
	}
	ck.servers[id] = is
}

func (ck *votesChecker) checkGain(w *world.World, id uint64) {
	was := ck.servers[id]
	why := ""
	switch machine := w.ByID(id); {
	case was.GetServer() != learner:
		why = fmt.Sprintf("it was %v", was.GetServer())
	case ck.demoted[id]:
		why = "it is demoted"
	case machine != nil && machine.Daemon != nil && (!machine.Server || machine.Applied() == 0):
		why = "it has no state"
	case was.Standby && ck.vacancies == 0:
		why = "no voter was removed or replaced"
	case was.Standby:
		ck.vacancies--
		w.CountEvent("StandbyVotes")
	}
	if why != "" {
		w.FailRun(GainsVote, "node %d gains a vote at index %d, although %s", id, w.Newest.Index, why)
	}
}

func (ck *votesChecker) checkLoss(w *world.World, id uint64) {
	was := ck.servers[id]
	meta := w.Newest.Meta
	why := ""
	switch {
	case was.GetServer() == leaving || ck.demoted[id]:
	case was.GetAbsence() == nil:
		why = "it responds"
	case meta.LoggedTime-was.Absence.LoggedTime < uint64(meta.Settings.ServerAbsenceMs)*1e6:
		why = fmt.Sprintf("it has been absent only for %d ms", (meta.LoggedTime-was.Absence.LoggedTime)/1e6)
	case ck.count(func(n *logv1.Node) bool { return n.Standby && n.Server != voter && !ck.demoted[n.Id] }) == 0:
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
func voteMismatches(w *world.World, v *cluster.State) (why []string) {
	if len(w.StillBroken) > 0 {
		return nil
	}
	meta := v.Meta()
	for n := range v.Servers {
		m := w.ByID(n.Id)
		votes := slices.Contains(meta.Voters, n.Id)
		switch {
		case m == nil || n.Server == leaving:
		case !m.Server || n.Absence != nil || n.Server != voter && n.Server != learner:
			why = append(why, n.Name+" does not take part as a server")
		case votes && n.Demoted && len(meta.Voters) > 1:
			why = append(why, n.Name+" is demoted, and votes")
		case !votes && !n.Demoted && (!n.Standby || meta.OpenVotes > 0 && len(meta.Voters) > 1):
			why = append(why, n.Name+" shall vote, and does not")
		}
	}
	return why
}
