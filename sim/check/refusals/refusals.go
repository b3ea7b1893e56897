// Package refusals is the checker "refusals", which predicts the answer to a request from the records before its entry.
//
// Each operation lists its refusals, in one of two ways:
//
//	must(reason, condition)   the request is refused if the condition holds, and has this reason only then
//	may(reason, condition)    the request has this reason only if the condition holds
//
// A request without a possible refusal must be accepted. If several apply, the cluster may return any of them.
// A refusal by the scheduler is required for missing vCPUs, memory, disk space and labels. The checkers of placements judge the other obstacles.
// The checker "access" predicts the refusals for roles. Errors that depend only on the request are left to unit tests.
package refusals

import (
	"cmp"
	"fmt"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world/newest"
)

// The promises about answers.
const (
	Refused  = "a forbidden request is refused"
	Accepted = "a request is refused only for a true reason"
)

// prediction collects the refusals of one request.
type prediction struct {
	newest.Records
	cmd      *logv1.Command
	isStart  bool // the request gives a stopped VM its resources back
	required []string
	possible map[string]bool // by reason; false if the operation has this refusal, and its condition does not hold
}

func (p *prediction) must(t *text.Template, holds bool) {
	p.may(t, holds)
	if holds {
		p.required = append(p.required, t.Name)
	}
}

func (p *prediction) may(t *text.Template, holds bool) {
	p.possible[t.Name] = p.possible[t.Name] || holds
}

// Check compares the answer to a command with the prediction. err is nil if the command was accepted.
// Check returns the broken promise and an explanation, or two empty strings.
func Check(before newest.Records, cmd *logv1.Command, err *logv1.Error) (promise, why string) {
	p := &prediction{Records: before, cmd: cmd, possible: map[string]bool{}}
	p.anyOp()
	op := newest.OpOf(cmd)
	p.vmOp(op)
	p.snapshotOp(op)
	p.volumeOp(op)
	p.imageOp(op)
	p.nodeOp(op)
	p.networkOp(op)
	p.clusterOp(op)
	isPossible, isListed := p.possible[err.GetReason()]
	switch {
	case err == nil && len(p.required) > 0:
		return Refused, fmt.Sprintf("is accepted, want %v", p.required)
	case err == nil, isPossible, !isListed && err.Code == logv1.ErrorCode_ERROR_CODE_INVALID:
		return "", ""
	}
	return Accepted, fmt.Sprintf("is refused with %s %q, want %v", err.Reason, err.Args, p.required)
}

// anyOp has the refusals that all operations share.
func (p *prediction) anyOp() {
	c := p.cmd
	revision, _ := record.RequestRevision(c.RequestId)
	p.must(text.RequestIDFromFuture, revision > p.Meta().Applied)
	// Simulated users name only existing fields. After a rename, their updates would otherwise stop unnoticed.
	p.may(text.MaskUnknown, false)
	p.must(text.RequestIDExpired, revision < p.Meta().Restored)
	p.may(text.RequestIDExpired, true) // the client checks the age of its id
	for _, t := range []*text.Template{text.CallerUnknown, text.TokenInvalid, text.RoleTooLow, text.NodesOnly, text.AccessUnreviewed} {
		p.may(t, c.Credential != nil)
	}
	p.must(text.SessionEnded, p.hasEnded(c.Session) || p.hasEnded(c.IfSession))
	if kind, name := record.SubjectOf(c); kind == logv1.Kind_KIND_VM {
		vm := p.VM(name)
		p.must(text.VMNotFound, vm == nil && c.GetTagOnly() == nil)
		p.must(text.UIDDiffers, vm != nil && differs(c.IfUid, vm.Uid))
		p.must(text.RevisionDiffers, c.IfRevision != 0 && c.IfRevision < vm.GetChangeRevision())
	} else {
		p.may(text.UIDDiffers, c.IfUid != "")
		p.may(text.RevisionDiffers, c.IfRevision != 0)
	}
}

// isRestricted reports whether the caller is certainly not an admin.
func (p *prediction) isRestricted() bool {
	c := p.cmd.Credential
	if c.GetToken() != "" {
		return newest.Any(p.Records, func(t *logv1.Token) bool { return t.Hash == c.Token && t.Role != logv1.Role_ROLE_ADMIN })
	}
	return c.GetKey() != "" && newest.Any(p.Records, func(u *logv1.User) bool { return u.Key == c.Key && u.Role != logv1.Role_ROLE_ADMIN })
}

func (p *prediction) hasEnded(session uint64) bool {
	return session != 0 && (p.Session(session) == nil || p.Session(session).Ended)
}

// differs reports whether a request names a value, and the record has another one.
func differs[T comparable](requested, recorded T) bool {
	return cmp.Or(requested, recorded) != recorded
}
