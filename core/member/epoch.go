package member

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// This file decides when a new boot of a host may follow the previous one.
//
// An epoch is the time in which one boot has the host's leases. The next epoch may begin when no VM of
// the previous boot can be running. Usually a fence and the identities of the hardware show that.
// After an orderly shutdown, the previous boot has reported it: see [NextShutdown].

// HasEvent reports whether the event HostRefused or HostCloned was already added for a boot.
func HasEvent(n *logv1.Node, event vocab.EventType, boot string) bool {
	return slices.Contains(n.GetHost().GetRefusedBoots(), string(event)+" "+boot)
}

// PreviousBoot is the newest epoch of a host, as a new boot finds it.
type PreviousBoot struct {
	Node *logv1.Node
	// VMs has the name of one placed VM for each lease class that is in use.
	VMs map[logv1.LeaseClass]string
	// OnlyVoter is set if the node is the only voter of its cluster.
	OnlyVoter bool
	// LongWindowEnd is a clause with the estimated end of the long window, or "".
	LongWindowEnd string
}

// Refusal returns why a new boot gets no leases after the fence, with the remedy. The result is "" if
// no VM of the previous boot can be running. machine has the identities of the new boot's hardware.
//
//	proof                       VMs under a long lease     VMs under no lease
//	same machine                accepted                   accepted
//	none                        after the long window      after a confirmation
//	none, of the only voter     after the long window      accepted
//	none, after a shutdown      accepted                   accepted
//	another machine             after the long window      after a confirmation; the only voter: after the long window
//	confirmed to be off         accepted                   accepted
//
// A shutdown counts only if neither boot has an identity. Another machine that has run beside the previous boot always needs
// a confirmation, because its disks lack the later writes.
// The only voter has the whole cluster on its disk. A clone of that disk is a separate cluster that
// this one can't control, and a plain reboot must succeed.
func (p PreviousBoot) Refusal(boot string, machine []string) string {
	host := p.Node.Host
	oldMachine := host.GetFacts().GetMachineIds()
	if host.EpochState == logv1.EpochState_EPOCH_STATE_OFF || sameMachine(oldMachine, machine) {
		return ""
	}

	isOtherMachine := len(oldMachine) > 0 && len(machine) > 0
	isClone := HasEvent(p.Node, vocab.EventHostCloned, boot)
	if isOtherMachine && isClone {
		mark.Reach("leases: a clone on another machine asks for the next epoch")
		return text.CopyIsOutdated.With(p.Node.Name)
	}

	// A completed shutdown replaces the proof, except for a clone, whose disks may be outdated.
	lacksIdentities := len(oldMachine) == 0 && len(machine) == 0
	if host.Shutdown.GetComplete() && lacksIdentities && !isClone {
		return ""
	}

	why := text.RebootedUnproven.With()
	if isOtherMachine {
		why = text.OtherMachine.With()
	}
	remedy := "; " + text.ConfirmOffGivesLeases.With(p.Node.Name)

	// No deadline ends a VM without a lease, so waiting proves nothing.
	noLeaseVM := p.VMs[logv1.LeaseClass_LEASE_CLASS_NONE]
	if noLeaseVM != "" && !p.OnlyVoter {
		return text.OldMachineNoLease.With(why, noLeaseVM, remedy)
	}

	awaitedVM := p.VMs[logv1.LeaseClass_LEASE_CLASS_LONG]
	if awaitedVM == "" && isOtherMachine {
		awaitedVM = noLeaseVM
	}
	hasLongWindowPassed := host.EpochState == logv1.EpochState_EPOCH_STATE_FENCED_LONG
	if awaitedVM != "" && !hasLongWindowPassed {
		return text.OldMachineUntilLease.With(why, awaitedVM, p.LongWindowEnd, remedy)
	}
	return ""
}

// NeedsFence reports whether a boot must wait for the fence of an active epoch. The fence waits for
// short leases, so it is not needed in two cases:
//   - The previous boot has completed a shutdown, and the machine has the same identity, or still none.
//   - The host is the only voter, and has no VM with a short lease.
func (p PreviousBoot) NeedsFence(boot string, machine []string) bool {
	host := p.Node.Host

	// The previous boot has not ended if it is this one, or has sent heartbeats beside this one.
	if host.BootId == boot || HasEvent(p.Node, vocab.EventHostCloned, boot) {
		return true
	}
	if p.Refusal(boot, machine) != "" {
		return true
	}

	oldMachine := host.GetFacts().GetMachineIds()
	lacksIdentities := len(oldMachine) == 0 && len(machine) == 0
	if host.Shutdown.GetComplete() && (sameMachine(oldMachine, machine) || lacksIdentities) {
		return false
	}

	hasShortLeases := p.VMs[logv1.LeaseClass_LEASE_CLASS_SHORT] != ""
	return hasShortLeases || !p.OnlyVoter
}

// NextShutdown returns a host's record of its shutdown after the report in the entry at index. nil
// stands for no shutdown. The result is recorded itself if the report changes nothing.
//
//	none ──► begun ──► complete
//	 ▲         │          │
//	 └─────────┴──────────┘ cancelled
//
// Reports may arrive late, after a cancelled shutdown. So a report completes only the shutdown whose
// index it has. A host that has received this index starts no VM until the record is gone.
func NextShutdown(recorded, reported *logv1.Shutdown, index uint64) *logv1.Shutdown {
	switch {
	case reported == nil:
		return nil
	case recorded == nil:
		return &logv1.Shutdown{Index: index}
	case recorded.Complete:
		return recorded
	case reported.Complete && reported.Index == recorded.Index:
		return reported
	}
	mark.ReachIf(reported.Complete && reported.Index != 0, "shutdowns: the completion of a cancelled shutdown arrives during a later one")
	return recorded
}

// ShutdownEvent returns the event of a new result of NextShutdown.
func ShutdownEvent(s *logv1.Shutdown) (kind vocab.EventType, message string) {
	switch {
	case s == nil:
		return vocab.EventHostShutdownCancelled, text.ShutdownCancelled.With()
	case s.Complete:
		return vocab.EventHostShutDown, text.NodeShutDown.With()
	}
	return vocab.EventHostShuttingDown, text.HostShutsDown.With()
}

// ForgetRefusal deletes the refused boot of a host and the marks of all refusals, so that the next one of any boot is recorded again.
func ForgetRefusal(h *logv1.HostState) {
	isRefusal := func(entry string) bool { return strings.HasPrefix(entry, string(vocab.EventHostRefused)+" ") }
	h.RefusedBoots = slices.DeleteFunc(h.RefusedBoots, isRefusal)
	h.RefusedBoot = ""
	h.RefusedMachineIds = nil
}
