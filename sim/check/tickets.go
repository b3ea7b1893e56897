package check

import (
	"bytes"
	"slices"
	"time"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/copies"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
)

// ticketsChecker is the part of the checker access for requests between nodes. A node gets the tickets that its
// orders require, and no others.
//
// A traitor requests tickets for the objects of all VMs, with the keys of hosts and removed nodes.
// The checker decides from the records of VMs, whereas the leader decides from assignments.
type ticketsChecker struct{}

const (
	ticketNeeded  = "a host gets only the tickets that its VMs need"
	ticketGiven   = "a node gets the tickets that its orders require"
	ticketExpires = "a ticket expires"

	// ticketLimit is the life of a ticket on the slowest clocks, with a margin.
	ticketLimit = 75 * time.Second
)

func (ck *ticketsChecker) subscribe(w *env) {
	on(w, func(e world.TicketsRequested) { w.requestTickets(e.Leader) })
	on(w, func(e world.UseDecided) {
		w.checks["access"]++
		if e.Refusal != nil && ordersUse(e.State, e.Use) {
			w.FailRun(ticketGiven, "the state at %d orders a request, and refuses it: %s", e.State.Revision(), e.Refusal.Message)
		}
	})
	on(w, func(e world.TicketRejected) {
		host := e.Host.Daemon.Node.Status()
		if host.Granted && host.LeaderTime.Term <= e.Ticket.Term && !w.PausedSince(e.Leader, w.Now-int64(time.Second)) {
			w.FailRun(ticketGiven, "%s has a lease, and rejects a new ticket of %s: %s", e.Host.Name, e.Holder.Name, e.Refusal.Message)
		}
	})
}

func (w *env) requestTickets(leader *world.Machine) {
	state := leader.Daemon.Node.State()
	now := leader.Daemon.Node.Status().LeaderTime
	var uses []access.Use
	state.VMs("", func(vm *logv1.VM) bool {
		migration := access.MigrationObject(vm.Uid, vm.Migration.GetId())
		uses = append(uses,
			access.Use{Purpose: logv1.Purpose_PURPOSE_IMAGE, Object: vm.Spec.GetBoot().GetKernel().GetDigest()},
			access.Use{Purpose: logv1.Purpose_PURPOSE_BUILD, Object: vm.Runner.GetStorePath()},
			access.Use{Purpose: logv1.Purpose_PURPOSE_DIRECTORY, Object: migration},
			access.Use{Purpose: logv1.Purpose_PURPOSE_MIGRATION, Object: migration},
			access.Use{Purpose: logv1.Purpose_PURPOSE_EXEC, Object: vm.Uid})
		return len(uses) < 40
	})
	for _, target := range w.Machines[:min(len(w.Machines), 8)] {
		for _, holder := range w.Members[max(0, len(w.Members)-8):] {
			n := state.Node(holder.ID)
			isMember := n.GetKey() == holder.Key && !n.GetLost()
			if holder.Generation != state.Meta().Generation || isMember && cluster.IsServer(n) {
				continue
			}
			for _, u := range uses {
				u.Holder = holder.Key
				u.Target = target.Sender.Key
				w.checks["access"]++
				if ticket, _ := state.IssueTicket(u, now); ticket != nil && !(isMember && needsTicket(state, holder.ID, u)) {
					w.FailRun(ticketNeeded, "%s gets %v of %q at %s", holder.Name, u.Purpose, u.Object, target.Name)
				}
			}
		}
		u := access.Use{Holder: leader.Sender.Key, Target: target.Sender.Key, Purpose: logv1.Purpose_PURPOSE_EXEC}
		if ticket, _ := state.IssueTicket(u, now); ticket != nil && !target.Server {
			w.showTicketLate(ticket, u, target, leader.Generation)
		}
	}
}

func needsTicket(state *cluster.State, host uint64, u access.Use) (needs bool) {
	target := state.Member(u.Target).GetId()
	state.VMs("", func(vm *logv1.VM) bool {
		from := vm.Placement.GetNodeId()
		to := vm.Migration.GetOther().GetNodeId()
		isMigration := u.Object == access.MigrationObject(vm.Uid, vm.Migration.GetId())
		mentions := func() bool {
			return u.Object != "" && (bytes.Contains(logv1.Encode(vm), []byte(u.Object)) ||
				slices.ContainsFunc(state.History(vm.Name), func(g *logv1.Generation) bool { return bytes.Contains(logv1.Encode(g), []byte(u.Object)) }))
		}
		switch u.Purpose {
		case logv1.Purpose_PURPOSE_IMAGE:
			hasMirror := func(h *logv1.VolumeHold) bool {
				return !h.ReadOnly && copies.On(state.Volume(h.Volume), host).GetMirror() != nil
			}
			needs = (host == from || host == to || slices.ContainsFunc(vm.Volumes, hasMirror)) && mentions()
		case logv1.Purpose_PURPOSE_BUILD:
			needs = (host == from || host == to || slices.Contains(vm.PreparedNodes, host)) && mentions()
		case logv1.Purpose_PURPOSE_DIRECTORY:
			needs = isMigration && host == to && target == from
		case logv1.Purpose_PURPOSE_MIGRATION:
			needs = isMigration && host == from && target == to
		}
		return !needs
	})
	return needs
}

// showTicketLate checks that a host rejects a ticket after its life, whatever leaders there were since.
func (w *env) showTicketLate(ticket *logv1.Ticket, u access.Use, host *world.Machine, generation uint64) {
	w.RunLater(int64(ticketLimit), func() {
		if d := host.Daemon; d != nil && !w.PausedSince(host, w.Now-int64(time.Second)) && host.Generation == generation &&
			access.CheckTicket(ticket, u, d.Node.Status().LeaderTime) == nil {
			w.FailRun(ticketExpires, "%s accepts a ticket after %v", host.Name, ticketLimit)
		}
	})
}

// ordersUse reports whether the orders of a state make a node send a request.
func ordersUse(state *cluster.State, u access.Use) bool {
	holder := state.Member(u.Holder)
	target := state.Member(u.Target)
	if holder == nil || target == nil {
		return false
	}
	is := func(object string, addresses ...string) bool {
		return object == u.Object && slices.Contains(addresses, target.Address) && state.NodeAt(target.Address).GetId() == target.Id
	}
	_, assignments := state.Assignments(holder.Id, 0)
	return cluster.IsServer(holder) || slices.ContainsFunc(assignments, func(a *logv1.Assignment) bool {
		return is(access.MigrationObject(a.Uid, a.Migration.GetId()), a.Migration.GetPeerAddress()) ||
			is(a.Runner.GetStorePath(), a.RunnerAddresses...) || is(a.Fallback.GetRunner().GetStorePath(), a.RunnerAddresses...) ||
			slices.ContainsFunc(a.Sources, func(s *logv1.ArtifactSource) bool { return is(s.Artifact.Digest, s.Addresses...) })
	}) || slices.ContainsFunc(state.Preparations(holder.Id), func(p *logv1.Preparation) bool { return is(p.Runner.GetStorePath(), p.Addresses...) })
}
