package replica

import (
	"cmp"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// CompareEpochs orders two epochs. Nil is before all others.
func CompareEpochs(a, b *logv1.Incarnation) int {
	return cmp.Or(cmp.Compare(a.GetGeneration(), b.GetGeneration()), cmp.Compare(a.GetIndex(), b.GetIndex()))
}

// SameCopy reports whether two ids name the same file.
func SameCopy(a, b *logv1.CopyRef) bool {
	return a.GetNodeId() == b.GetNodeId() && a.GetCopyId() == b.GetCopyId()
}

// NeedsSession reports whether a host's desired state has a mirror that must catch up, be dropped, be verified, or show
// that it works again. The writer's host then runs a session, even without a guest.
func NeedsSession(desired *logv1.DesiredReplication) bool {
	return desired.GetWriter() && slices.ContainsFunc(desired.Peers, needsWork)
}

func needsWork(p *logv1.CopyPeer) bool {
	mustJoin := !p.InSync && !p.Retiring
	mustLeave := p.InSync && p.Retiring
	mustBeVerified := p.InSync && p.Verification != nil
	return mustJoin || mustLeave || mustBeVerified || p.Failing
}

// MayReplace reports whether the host may replace the file of a copy without a session. No mirror is in sync, and
// no session with that desired state proposes to add one. The result of MarkChanged must be stored first.
func MayReplace(desired *logv1.DesiredReplication) bool {
	isOrMayBeInSync := func(p *logv1.CopyPeer) bool { return p.InSync || !p.Retiring }
	return desired.GetWriter() && !slices.ContainsFunc(desired.Peers, isOrMayBeInSync)
}
