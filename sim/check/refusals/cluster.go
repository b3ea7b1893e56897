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
		p.session(op)
	case *logv1.PutSecretOp:
		p.must(text.SecretExists, !op.Replace && newest.Named[*logv1.Secret](p.Records, op.Name) != nil)
		p.must(text.KeysChanged, p.isRetired(op.Encrypted))
	case *logv1.ResealSecretOp:
		p.must(text.KeysChanged, p.isRetired(op.Encrypted))
	case *logv1.DeleteSecretOp:
		p.deleteSecret(op)
	case *logv1.PatchTagsOp:
		p.must(text.NotFound, !p.exists(op.Kind, op.Name))
	case *logv1.CreateTokenOp:
		isNameTaken := p.anyToken(func(t *logv1.Token) bool { return t.Kind == op.Kind && t.Name == op.Name })
		p.must(text.TokenNameInUse, op.Kind == logv1.TokenKind_TOKEN_KIND_API && isNameTaken)
		p.must(text.InvitedNameIsMember, slices.ContainsFunc(op.NodeNames, func(name string) bool { return p.NodeByName(name) != nil }))
	case *logv1.DeleteTokenOp:
		exists := p.anyToken(func(t *logv1.Token) bool { return t.Id == op.Id })
		p.must(text.TokenNotFound, !exists)
	case *logv1.SetRoleOp:
		hasRecord := newest.Named[*logv1.User](p.Records, op.Name) != nil
		p.must(text.UserNotFound, !hasRecord && !p.isLocalUser(op.Name))
	case *logv1.DeleteUserOp:
		p.must(text.UserNotFound, newest.Named[*logv1.User](p.Records, op.Name) == nil)
		p.must(text.UserKeepsRole, p.keepsRole(op.Name))
	case *logv1.SetAuthorityOp:
		a := newest.Named[*logv1.Authority](p.Records, "")
		p.must(text.KeysChanged, op.Authority.Revision != a.GetRevision())
	}
}

func (p *prediction) session(op *logv1.SessionOp) {
	p.must(text.SessionEnded, !op.End && p.hasEnded(op.Id))

	isNew := op.Id == 0
	open := newest.Count(p.Records, func(s *logv1.Session) bool { return s.Owner == p.cmd.Principal || p.isRestricted() })
	p.must(text.TooManySessions, isNew && open >= record.CurrentLimits().OpenSessions)

	holdsLock := func(s *logv1.Session) bool { return s.Lock == op.Lock && !s.Ended }
	p.must(text.LockHeld, isNew && op.Lock != "" && newest.Any(p.Records, holdsLock))
}

func (p *prediction) deleteSecret(op *logv1.DeleteSecretOp) {
	p.must(text.SecretNotFound, newest.Named[*logv1.Secret](p.Records, op.Name) == nil)

	uses := func(spec *blixardv1.VMSpec) bool {
		return slices.ContainsFunc(spec.Secrets, func(m *blixardv1.SecretMount) bool { return m.Secret == op.Name })
	}
	p.must(text.SecretInUse, p.anyVM(func(vm *logv1.VM) bool { return !vm.Deleting && uses(vm.Spec) }))
}

// exists reports whether there is a resource of a kind with a name.
func (p *prediction) exists(kind logv1.Kind, name string) bool {
	switch kind {
	case logv1.Kind_KIND_VM:
		return p.VM(name) != nil
	case logv1.Kind_KIND_NODE:
		return p.NodeByName(name) != nil
	case logv1.Kind_KIND_VOLUME:
		return p.Volume(name) != nil
	case logv1.Kind_KIND_NETWORK:
		return p.Network(name) != nil
	case logv1.Kind_KIND_SNAPSHOT:
		return p.Snapshot(name) != nil
	case logv1.Kind_KIND_IMAGE:
		return p.file(name) != nil
	}
	return false
}

// isLocalUser reports whether a name has the form local/NODE/USER, with an existing node.
func (p *prediction) isLocalUser(name string) bool {
	rest, isLocal := strings.CutPrefix(name, "local/")
	node, _, _ := strings.Cut(rest, "/")
	return isLocal && p.NodeByName(node) != nil
}

// isRetired reports whether a value begins with the id of a key that was replaced.
func (p *prediction) isRetired(encrypted []byte) bool {
	retired := newest.Named[*logv1.Authority](p.Records, "").GetRetiredSecretIds()
	return slices.ContainsFunc(retired, func(id []byte) bool { return bytes.HasPrefix(encrypted, id) })
}

// settings has the refusals for settings that existing VMs would violate.
func (p *prediction) settings(requested *logv1.Settings) {
	old := p.Meta().Settings

	renewMs, _ := newest.TimesForLease(old, requested.LeaseMs)
	renewMs = cmp.Or(requested.RenewMs, renewMs)
	p.must(text.LeasesTooShort, p.anyVM(func(vm *logv1.VM) bool { return isLeaseTooShort(vm.Spec, renewMs) }))

	longestMs := cmp.Or(requested.MaxVmLeaseMs, old.MaxVmLeaseMs)
	p.must(text.LeasesTooLong, p.anyVM(func(vm *logv1.VM) bool { return vm.Spec.LeaseMs() > longestMs }))

	overcommitMilli := cmp.Or(requested.VcpuOvercommitMilli, old.VcpuOvercommitMilli)
	isOverbooked := func(node *logv1.Node) bool {
		return 1000*node.Host.GetAllocated().GetVcpus() > overcommitMilli*node.Host.GetFacts().GetCapacity().GetVcpus()
	}
	p.must(text.OvercommitTooLow, overcommitMilli < old.VcpuOvercommitMilli && p.anyNode(isOverbooked))

	isOlder := func(node *logv1.Node) bool {
		hasLeft := node.Lost && node.Server == logv1.ServerState_SERVER_STATE_UNSPECIFIED
		return !hasLeft && node.MaxClusterVersion < requested.ClusterVersion
	}
	p.must(text.ClusterVersionUnsupported, requested.ClusterVersion > old.ClusterVersion && p.anyNode(isOlder))
}

// keepsRole reports whether a user is a local one of a server, or of a node whose local users all have a role.
func (p *prediction) keepsRole(name string) bool {
	nodeID := newest.Named[*logv1.User](p.Records, name).GetNodeId()
	isGroupWithRole := func(u *logv1.User) bool { return strings.HasPrefix(name, u.Name+"/") && u.Role > logv1.Role_ROLE_NONE }
	return nodeID != 0 && (p.Node(nodeID).GetServer() != 0 || newest.Any(p.Records, isGroupWithRole))
}
