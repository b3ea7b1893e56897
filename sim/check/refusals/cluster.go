package refusals

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world/newest"
)

// clusterOp has the refusals for settings, sessions, secrets, labels and users.
func (p *prediction) clusterOp(op proto.Message) {
	switch op := op.(type) {
	case *logv1.SetSettingsOp:
		p.settings(op.Settings)
	case *logv1.SessionOp:
		p.must(text.SessionEnded, !op.End && p.hasEnded(op.Id))
		p.must(text.TooManySessions, op.Id == 0 && newest.Count(p.Records, func(*logv1.Session) bool { return true }) >= record.CurrentLimits().OpenSessions)
		p.must(text.LockHeld, op.Id == 0 && op.Lock != "" && newest.Any(p.Records, func(s *logv1.Session) bool { return s.Lock == op.Lock && !s.Ended }))
	case *logv1.PutSecretOp:
		p.must(text.SecretExists, !op.Replace && newest.Named[*logv1.Secret](p.Records, op.Name) != nil)
		p.must(text.KeysChanged, p.isRetired(op.Encrypted))
	case *logv1.ResealSecretOp:
		p.must(text.KeysChanged, p.isRetired(op.Encrypted))
	case *logv1.DeleteSecretOp:
		p.must(text.SecretNotFound, newest.Named[*logv1.Secret](p.Records, op.Name) == nil)
		uses := func(s *blixardv1.VMSpec) bool {
			return slices.ContainsFunc(s.Secrets, func(m *blixardv1.SecretMount) bool { return m.Secret == op.Name })
		}
		p.must(text.SecretInUse, newest.Any(p.Records, func(vm *logv1.VM) bool { return !vm.Deleting && uses(vm.Spec) }))
		p.may(text.SecretInUse, newest.Any(p.Records, func(vm *logv1.VM) bool {
			return uses(vm.Spec) || slices.ContainsFunc(p.History(vm.Name), func(g *logv1.Generation) bool { return uses(g.Spec) })
		}))
	case *logv1.TagOnlyOp:
		p.must(text.NotFound, !map[logv1.Kind]bool{
			logv1.Kind_KIND_VM: p.VM(op.Name) != nil, logv1.Kind_KIND_NODE: p.NodeByName(op.Name) != nil,
			logv1.Kind_KIND_VOLUME: p.Volume(op.Name) != nil, logv1.Kind_KIND_NETWORK: p.Network(op.Name) != nil,
			logv1.Kind_KIND_SNAPSHOT: p.Snapshot(op.Name) != nil, logv1.Kind_KIND_IMAGE: p.file(op.Name) != nil,
		}[op.Kind])
	case *logv1.CreateTokenOp:
		p.must(text.TokenNameInUse, op.Kind == logv1.TokenKind_TOKEN_KIND_API &&
			newest.Any(p.Records, func(t *logv1.Token) bool { return t.Kind == op.Kind && t.Name == op.Name }))
	case *logv1.DeleteTokenOp:
		p.must(text.TokenNotFound, !newest.Any(p.Records, func(t *logv1.Token) bool { return t.Id == op.Id }))
	case *logv1.SetRoleOp:
		node, isLocal := strings.CutPrefix(op.Name, "local/")
		node, _, _ = strings.Cut(node, "/")
		p.must(text.UserNotFound, newest.Named[*logv1.User](p.Records, op.Name) == nil && !(isLocal && p.NodeByName(node) != nil))
	case *logv1.DeleteUserOp:
		p.must(text.UserNotFound, newest.Named[*logv1.User](p.Records, op.Name) == nil)
	case *logv1.SetAuthorityOp:
		a := newest.Named[*logv1.Authority](p.Records, "")
		p.must(text.KeysChanged, op.Authority.Revision != a.GetRevision())
		p.may(text.KeysChanged, len(a.GetEvictions()) > 0)
	}
}

// isRetired reports whether a value begins with the id of a key that was replaced.
func (p *prediction) isRetired(encrypted []byte) bool {
	retired := newest.Named[*logv1.Authority](p.Records, "").GetRetiredSecretIds()
	return slices.ContainsFunc(retired, func(id []byte) bool { return bytes.HasPrefix(encrypted, id) })
}

func (p *prediction) settings(s *logv1.Settings) {
	old := p.Meta().Settings
	renew := cmp.Or(s.RenewMs, old.RenewMs)
	longest := cmp.Or(s.MaxVmLeaseMs, old.MaxVmLeaseMs)
	p.must(text.LeasesTooShort, newest.Any(p.Records, func(vm *logv1.VM) bool { return vm.Spec.LeaseMs() != 0 && vm.Spec.LeaseMs() < 3*renew }))
	p.must(text.LeasesTooLong, newest.Any(p.Records, func(vm *logv1.VM) bool { return vm.Spec.LeaseMs() > longest }))
	milli := cmp.Or(s.VcpuOvercommitMilli, old.VcpuOvercommitMilli)
	p.must(text.OvercommitTooLow, milli < old.VcpuOvercommitMilli && newest.Any(p.Records, func(n *logv1.Node) bool {
		return 1000*n.Host.GetAllocated().GetVcpus() > milli*n.Host.GetFacts().GetCapacity().GetVcpus()
	}))
}
