package check

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/frontend"
)

// ticketsChecker is the part of the checker access for requests between nodes. A node gets the tickets that its
// desired state requires, and no others.
//
// A traitor requests tickets for the objects of all VMs, with the keys of hosts and removed nodes.
// The checker decides from the records of VMs, whereas the leader decides from assignments.
type ticketsChecker struct{}

const (
	ticketNeeded  = "a host gets only the tickets that its VMs need"
	ticketGiven   = "a node gets the tickets that its desired state requires"
	ticketExpires = "a ticket expires"

	// ticketLimit is the life of a ticket on the slowest clocks, with a margin.
	ticketLimit = 75 * time.Second
)

func (ck *ticketsChecker) subscribe(w *env) {
	r := w.Stream("gates")
	on(w, func(e world.TicketsRequested) {
		w.requestTickets(e.Leader)
		w.tryGates(r, e.Leader)
	})
	on(w, func(e world.UseDecided) {
		w.checks["access"]++
		if e.Refusal != nil && requiresUse(e.State, e.Use) {
			w.FailRun(ticketGiven, "the state at %d requires a request, and refuses it: %s", e.State.Revision(), e.Refusal.Message)
		}
	})
	on(w, func(e world.TicketRejected) {
		host := e.Host.Daemon.Node.Status()
		hasCurrentLease := host.Granted && host.LeaderTime.Term <= e.Ticket.Term
		if hasCurrentLease && !w.Excuses(exemption.UnknownSigner, !listsServer(e.Host, e.Leader.Sender.Key)) {
			w.FailRun(ticketGiven, "%s has a lease, and rejects a new ticket of %s: %s", e.Host.Name, e.Holder.Name, e.Refusal.Message)
		}
	})
}

// The limits of the traitor's requests, for large worlds.
const (
	maxTicketUses     = 40
	maxTicketMachines = 8
)

// requestTickets requests tickets for the newest members, to be shown to the first machines.
func (w *env) requestTickets(leader *world.Machine) {
	state := leader.Daemon.Node.State()
	now := leader.Daemon.Node.Status().LeaderTime
	uses := possibleUses(state)
	targets := w.Machines[:min(len(w.Machines), maxTicketMachines)]
	holders := w.Members[max(0, len(w.Members)-maxTicketMachines):]

	for _, target := range targets {
		for _, holder := range holders {
			node := state.Node(holder.ID)
			isMember := node.GetKey() == holder.Key && !node.GetLost()
			isServer := isMember && cluster.IsServer(node) // a server gets any ticket
			if isServer || holder.Generation != state.Meta().Generation {
				continue
			}

			for _, use := range uses {
				use.Holder = holder.Key
				use.Target = target.Sender.Key
				w.checks["access"]++
				if ticket, _ := state.IssueTicket(use, now); ticket == nil {
					continue
				}
				if !isMember || !needsTicket(state, holder.ID, use) {
					w.FailRun(ticketNeeded, "%s gets %v of %q at %s", holder.Name, use.Purpose, use.Object, target.Name)
				}
			}
		}

		// The leader's own ticket is valid now, and must expire.
		use := access.TicketUse{Holder: leader.Sender.Key, Target: target.Sender.Key, Purpose: logv1.Purpose_PURPOSE_EXEC}
		if ticket, _ := state.IssueTicket(use, now); ticket != nil && !target.Server {
			w.showTicketLate(ticket, use, target, leader.Generation)
		}
	}
}

// possibleUses returns a use for each purpose and object of the first VMs, without a holder or a target.
func possibleUses(state *cluster.State) (uses []access.TicketUse) {
	state.VMs("", func(vm *logv1.VM) bool {
		migration := access.MigrationObject(vm.Uid, vm.Migration.GetId())
		uses = append(uses,
			access.TicketUse{Purpose: logv1.Purpose_PURPOSE_IMAGE, Object: vm.Spec.GetBoot().GetKernel().GetDigest()},
			access.TicketUse{Purpose: logv1.Purpose_PURPOSE_BUILD, Object: vm.Runner.GetStorePath()},
			access.TicketUse{Purpose: logv1.Purpose_PURPOSE_DIRECTORY, Object: migration},
			access.TicketUse{Purpose: logv1.Purpose_PURPOSE_MIGRATION, Object: migration},
			access.TicketUse{Purpose: logv1.Purpose_PURPOSE_EXEC, Object: vm.Uid})
		return len(uses) < maxTicketUses
	})
	return uses
}

// needsTicket reports whether any VM justifies a use by a host.
func needsTicket(state *cluster.State, host uint64, use access.TicketUse) (needs bool) {
	for snapshot := range state.Snapshots {
		isItsSystem := use.Purpose == logv1.Purpose_PURPOSE_BUILD && slices.Contains(pathsOf(snapshot.Spec, snapshot.Runner), use.Object)
		if isItsSystem && snapshot.NodeId == host {
			return true
		}
	}

	state.VMs("", func(vm *logv1.VM) bool {
		needs = justifiesUse(state, vm, host, use)
		return !needs
	})
	return needs
}

func justifiesUse(state *cluster.State, vm *logv1.VM, host uint64, use access.TicketUse) bool {
	from := vm.Placement.GetNodeId()
	to := vm.Migration.GetOther().GetNodeId()
	hasVM := host == from || host == to
	target := state.Member(use.Target).GetId()
	isMigration := use.Object == access.MigrationObject(vm.Uid, vm.Migration.GetId())

	switch use.Purpose {
	case logv1.Purpose_PURPOSE_IMAGE:
		hasMirror := slices.ContainsFunc(vm.Volumes, func(hold *logv1.VolumeHold) bool {
			return !hold.ReadOnly && copies.On(state.Volume(hold.Volume), host).GetMirror() != nil
		})
		return (hasVM || hasMirror) && mentionsObject(state, vm, use.Object)
	case logv1.Purpose_PURPOSE_BUILD:
		isStandby := slices.Contains(vm.PreparedNodes, host)
		return (hasVM || isStandby) && (mentionsObject(state, vm, use.Object) || slices.Contains(namedPaths(state, vm), use.Object))
	case logv1.Purpose_PURPOSE_DIRECTORY:
		return isMigration && host == to && target == from
	case logv1.Purpose_PURPOSE_MIGRATION:
		return isMigration && host == from && target == to
	}
	return false
}

// mentionsObject reports whether a digest or a store path occurs anywhere in the record of a VM, or in an earlier spec.
func mentionsObject(state *cluster.State, vm *logv1.VM, object string) bool {
	if object == "" {
		return false
	}
	for _, earlier := range state.History(vm.Name) {
		if bytes.Contains(logv1.Encode(earlier), []byte(object)) {
			return true
		}
	}
	return bytes.Contains(logv1.Encode(vm), []byte(object))
}

// showTicketLate checks that a host rejects a ticket after its life, whatever leaders there were since.
func (w *env) showTicketLate(ticket *logv1.Ticket, use access.TicketUse, host *world.Machine, generation uint64) {
	w.RunLater(int64(ticketLimit), func() {
		if host.Daemon == nil || host.Generation != generation {
			return
		}
		if access.CheckTicket(ticket, use, host.Daemon.Moment().Self.LeaderTime) == nil {
			w.FailRun(ticketExpires, "%s accepts a ticket after %v", host.Name, ticketLimit)
		}
	})
}

// requiresUse reports whether the desired state makes a node send a request.
func requiresUse(state *cluster.State, use access.TicketUse) bool {
	holder := state.Member(use.Holder)
	target := state.Member(use.Target)
	if holder == nil || target == nil {
		return false
	}
	if cluster.IsServer(holder) {
		return true
	}

	// The desired state names an object, and the addresses at which the holder finds it.
	isUse := func(object string, addresses ...string) bool {
		if object != use.Object || !slices.Contains(addresses, target.Address) {
			return false
		}
		return state.NodeAt(target.Address).GetId() == target.Id
	}

	_, assignments := state.Assignments(holder.Id, 0)
	for _, a := range assignments {
		isPeer := isUse(access.MigrationObject(a.Uid, a.Migration.GetId()), a.Migration.GetPeerAddress())
		hasRunner := isUse(record.SystemPath(a.Spec, a.Runner), a.RunnerAddresses...)
		hasFallback := isUse(a.Fallback.GetRunner().GetStorePath(), a.FallbackAddresses...)
		hasSource := isUse(record.SourcePath(a.Spec), a.SourceAddress)
		if isPeer || hasRunner || hasFallback || hasSource {
			return true
		}
		isImage := slices.ContainsFunc(a.Artifacts, func(ref *blixardv1.ImageRef) bool { return ref.Digest == use.Object })
		keepsImage := cluster.IsServer(target) || slices.Contains(state.Artifact(use.Object).GetNodes(), target.Id)
		if isImage && keepsImage && isUse(use.Object, target.Address) {
			return true
		}
	}

	for _, root := range state.DesiredRoots(holder.Id) {
		if isUse(root.StorePath, root.Addresses...) {
			return true
		}
	}
	return false
}

// tryGates lets a host request the objects of all VMs at the leader, and show tickets to other hosts that are not valid.
func (w *env) tryGates(r *rand.Rand, leader *world.Machine) {
	server := leader.Daemon.Moment()
	state := server.Current
	traitor := pickRecord(r, state.Nodes)
	if cluster.IsServer(traitor) {
		return
	}

	for _, use := range possibleUses(state) {
		use.Holder = traitor.Key
		use.Target = leader.Sender.Key
		if server.AdmitUse(use, "") == nil && !needsTicket(state, traitor.Id, use) {
			w.FailRun(ticketNeeded, "the gate of %s gives %s %v of %q", leader.Name, traitor.Name, use.Purpose, use.Object)
		}
	}

	for _, host := range w.Machines[:min(len(w.Machines), maxTicketMachines)] {
		if host.Server || host.Daemon == nil {
			continue
		}
		if !w.Excuses(exemption.ServerOfLastGrant, listsServer(host, traitor.Key)) {
			w.showWrongTickets(server, host, traitor.Key)
		}
	}
}

// listsServer reports whether a host has a key among its servers. The convergence checks that no former server stays there.
func listsServer(host *world.Machine, key string) bool {
	return slices.ContainsFunc(host.Daemon.Node.Status().Servers, func(server *logv1.Node) bool { return server.Key == key })
}

// showWrongTickets checks that a host rejects each misuse of a ticket that the leader has issued to itself.
func (w *env) showWrongTickets(leader *frontend.Moment, host *world.Machine, traitorKey string) {
	use := access.TicketUse{Holder: leader.Self.Identity.Key, Purpose: logv1.Purpose_PURPOSE_IMAGE, Object: "image"}
	issued, err := leader.IssueTicket(use, host.Address())
	if err != nil {
		return
	}

	target := host.Daemon.Moment()
	expectRejection := func(what string, use access.TicketUse, ticket string) {
		w.checks["access"]++
		if target.AdmitUse(use, ticket) == nil {
			w.FailRun(ticketNeeded, "%s admits a request with %s", host.Name, what)
		}
	}

	// A host without a lease admits its servers without a ticket.
	if target.Self.Granted {
		expectRejection("no ticket", use, "")
		expectRejection("the ticket for another object", access.TicketUse{Holder: use.Holder, Purpose: use.Purpose, Object: "other"}, issued.Signed)
	}

	use.Holder = traitorKey
	expectRejection("the ticket of another node", use, issued.Signed)

	forged := proto.CloneOf(issued.Ticket)
	forged.Holder.Key = traitorKey
	expectRejection("a ticket that a host has signed", use, frontend.Sign(traitorKey, host.Generation, logv1.Encode(forged)))
}
