package cluster

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A host's disk can be copied, so a new boot may be a second machine while the first still runs.
// Hardware identities distinguish the two, because they are not on the disk.

// macKind is the kind of identity of which a machine can have several.
const macKind = "mac"

// sameMachine reports whether identities of the hardware prove that two boots ran on one
// machine. Each kind of identity that both boots have must agree: vendors give the same
// serial number to many boards, and a network card can be moved. Network cards alone are
// a proof only if none is missing.
func sameMachine(was, is []string) bool {
	proven := false
	for _, id := range was {
		kind, _, _ := strings.Cut(id, ":")
		ofKind := func(id string) bool { return strings.HasPrefix(id, kind+":") }
		if !slices.ContainsFunc(is, ofKind) {
			continue
		}
		common, all := 0, 0
		for _, other := range was {
			if ofKind(other) {
				all++
				if slices.Contains(is, other) {
					common++
				}
			}
		}
		if common == 0 {
			return false
		}
		proven = proven || kind != macKind || common == all
	}
	return proven
}

// whyBootRefused returns why a new boot gets no leases, with the remedy. The result is "" if no VM
// of the previous boot can be running.
//
//	proof                       VMs under a long lease     VMs under no lease
//	same machine                accepted                   accepted
//	none                        after the long window      after a confirmation
//	none, of the only voter     after the long window      accepted
//	another machine             after the long window      after a confirmation; the only voter: after the long window
//	confirmed to be off         accepted                   accepted
//
// The only voter has the whole cluster on its disk. A copy of that disk is a separate cluster that
// this one can't control, and a plain reboot must succeed.
func (s *State) whyBootRefused(n *logv1.Node, machine []string) string {
	h := n.GetHost()
	was := h.GetFacts().GetMachineIds()
	if h.EpochState == logv1.EpochState_EPOCH_STATE_OFF || sameMachine(was, machine) {
		return ""
	}
	long, none := "", ""
	s.Placed(n.Id, func(vm *logv1.VM) bool {
		switch placementOn(vm, n.Id).Lease {
		case logv1.LeaseClass_LEASE_CLASS_LONG:
			long = vm.Name
		case logv1.LeaseClass_LEASE_CLASS_NONE:
			none = vm.Name
		}
		return none == "" || long == ""
	})
	why := text.RebootedUnproven.With()
	another := len(was) > 0 && len(machine) > 0
	if another {
		why = text.OtherMachine.With()
	}
	confirm := "; " + text.ConfirmOffGivesLeases.With(n.Name)
	sole := slices.Equal(s.meta.Voters, []uint64{n.Id})
	switch {
	case none != "" && !sole:
		return text.OldMachineNoLease.With(why, none, confirm)
	case (long != "" || none != "" && another) && h.EpochState != logv1.EpochState_EPOCH_STATE_FENCED_LONG:
		if long == "" {
			long = none
		}
		return text.OldMachineUntilLease.With(why, long, s.windowEndClause(n, true), confirm)
	}
	return ""
}
