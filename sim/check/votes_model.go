package check

import (
	"fmt"
	"maps"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
)

// This file is the checker "votes": who gains and loses a vote, and when.
//
// The checker has its own model of demotions and vacancies, which follows the executed commands.

// The promises of the checker.
const (
	GainsVote = "a server gains a vote only by the rules"
	LosesVote = "a server loses its vote only by the rules"
)

const (
	learner = logv1.ServerState_SERVER_STATE_LEARNER
	voter   = logv1.ServerState_SERVER_STATE_VOTER
	leaving = logv1.ServerState_SERVER_STATE_LEAVING
)

// votesModel is the servers before the next entry.
type votesModel struct {
	servers map[uint64]*logv1.Node
	voters  []uint64
	demoted map[uint64]bool
	// vacancies is the most votes that standby servers may still take.
	vacancies int
}

// Load starts the model from a state whose entries the checker has not seen.
func (m *votesModel) Load(v *cluster.State) {
	*m = votesModel{servers: map[uint64]*logv1.Node{}, voters: v.Meta().GetVoters(), demoted: map[uint64]bool{}, vacancies: int(v.Meta().GetOpenVotes())}
	for n := range v.Nodes {
		if m.demoted[n.Id] = n.Demoted; cluster.IsServer(n) {
			m.servers[n.Id] = n
		}
	}
}

// OnEntry checks the newest entry of a world, and reports whether it has changed the voters. cmd is the
// client's command that the entry has executed, or nil.
func (m *votesModel) OnEntry(w *world.World, cmd *logv1.Command) bool {
	n := &w.Newest
	if op := cmd.GetSetVote(); op != nil {
		m.demoted[n.NodeByName(op.Name).GetId()] = !op.Vote
	}
	changes := 0
	for _, id := range n.Meta.Voters {
		if !slices.Contains(m.voters, id) {
			changes++
			m.checkGain(w, id)
		}
	}
	for _, id := range m.voters {
		if !slices.Contains(n.Meta.Voters, id) {
			changes++
			m.checkLoss(w, id)
		}
	}
	if changes > 1 {
		w.FailRun(GainsVote, "index %d changes the voters from %v to %v at once", n.Index, m.voters, n.Meta.Voters)
	}
	m.voters = n.Meta.Voters
	for _, id := range n.ChangedNodes {
		m.follow(w, id, cmd)
	}
	return changes > 0
}

func (m *votesModel) count(matches func(*logv1.Node) bool) int {
	return len(slices.DeleteFunc(slices.Collect(maps.Values(m.servers)), func(n *logv1.Node) bool { return !matches(n) }))
}

func (m *votesModel) keepsVote(n *logv1.Node) bool { return n.GetServer() == voter && !m.demoted[n.Id] }

func (m *votesModel) follow(w *world.World, id uint64, cmd *logv1.Command) {
	was, is := m.servers[id], w.Newest.Nodes[id]
	switch {
	case !cluster.IsServer(is):
		delete(m.servers, id)
		return
	case was == nil && cmd.GetAddNode() == nil && cmd.GetReadmit() == nil && !cmd.GetSetVote().GetVote():
		w.FailRun(GainsVote, "index %d makes the host %s a server without a request", w.Newest.Index, is.Name)
	case was == nil && is.Standby: // a cluster grows to three voters
		m.vacancies += max(0, 3-m.count(m.keepsVote))
	case is.Server == leaving && m.keepsVote(was):
		m.vacancies++
	}
	m.servers[id] = is
}

func (m *votesModel) checkGain(w *world.World, id uint64) {
	was, why := m.servers[id], ""
	switch machine := w.ByID(id); {
	case was.GetServer() != learner:
		why = fmt.Sprintf("it was %v", was.GetServer())
	case m.demoted[id]:
		why = "it is demoted"
	case machine != nil && machine.Daemon != nil && (!machine.Server || machine.Applied() == 0):
		why = "it has no state"
	case was.Standby && m.vacancies == 0:
		why = "no voter was removed or replaced"
	case was.Standby:
		m.vacancies--
		w.CountEvent("StandbyVotes")
	}
	if why != "" {
		w.FailRun(GainsVote, "node %d gains a vote at index %d, although %s", id, w.Newest.Index, why)
	}
}

func (m *votesModel) checkLoss(w *world.World, id uint64) {
	was, meta, why := m.servers[id], w.Newest.Meta, ""
	switch {
	case was.GetServer() == leaving || m.demoted[id]:
	case was.GetAbsence() == nil:
		why = "it responds"
	case meta.LoggedTime-was.Absence.LoggedTime < uint64(meta.Settings.ServerAbsenceMs)*1e6:
		why = fmt.Sprintf("it has been absent only for %d ms", (meta.LoggedTime-was.Absence.LoggedTime)/1e6)
	case m.count(func(n *logv1.Node) bool { return n.Standby && n.Server != voter && !m.demoted[n.Id] }) == 0:
		why = "no server stands by"
	default:
		m.vacancies++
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
		m, votes := w.ByID(n.Id), slices.Contains(meta.Voters, n.Id)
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
