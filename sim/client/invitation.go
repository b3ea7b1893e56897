package client

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Most invitations have several names, as when machines share one secret: the name of the machine that joins now, and
// those under which other machines would join next. These use the same invitation later, unless it has ended.

// invitations are the invitations of all operators.
type invitations struct {
	count int
	// shared has the invitations with names. Each lists the names that no operator has tried yet.
	shared []*logv1.CreateTokenOp
}

// take returns the hash of an invitation for a role and a name, or "". Each name is handed out once.
func (all *invitations) take(role logv1.NodeRole, name string) string {
	for _, token := range all.shared {
		if i := slices.Index(token.NodeNames, name); i >= 0 && token.NodeRole == role {
			token.NodeNames = slices.Delete(token.NodeNames, i, i+1)
			return token.Hash
		}
	}
	return ""
}

func (o *Operator) invitedRole() logv1.NodeRole {
	if o.m.Server {
		return logv1.NodeRole_NODE_ROLE_SERVER
	}
	return logv1.NodeRole_NODE_ROLE_HOST
}

// findInvitation is like invite, but prefers an invitation that another operator has created for the name.
func (o *Operator) findInvitation(name string, then func(hash string)) {
	hash := o.pool.invitations.take(o.invitedRole(), name)
	if hash == "" {
		o.invite(name, then)
		return
	}
	o.w.CountEvent("SharedInvitation")
	then(hash)
}

// invite creates an invitation with which the operator's machine can join under a name. Each fourth has no names.
func (o *Operator) invite(name string, then func(hash string)) {
	var names []string
	o.pool.invitations.count++
	if o.pool.invitations.count%4 != 0 {
		names = append([]string{name}, o.nextNamesOfOthers()...)
	}
	o.inviteAs(o.invitedRole(), names, then)
}

// nextNamesOfOthers returns the names under which the other machines with the same role would join next.
func (o *Operator) nextNamesOfOthers() (names []string) {
	for _, m := range o.w.Machines {
		name := nthName(m, m.NamesUsed+1)
		if m != o.m && m.Server == o.m.Server && o.w.Newest.NodeByName(name) == nil {
			names = append(names, name)
		}
	}
	return names
}

// inviteAs creates an invitation. The first of names is that of the operator's machine.
func (o *Operator) inviteAs(role logv1.NodeRole, names []string, then func(hash string)) {
	token := &logv1.CreateTokenOp{
		Hash:       o.w.UniqueName("token"),
		Kind:       logv1.TokenKind_TOKEN_KIND_NODE,
		NodeRole:   role,
		NodeNames:  names,
		LifetimeMs: tokenLifetimeMs,
	}
	o.RunOp(accessOperation(commandOf(token)), func(op *Operation) {
		if !op.succeeded() { // a member may have one of the names, or the cluster version may be too low for them
			o.inviteAs(role, nil, then)
			return
		}

		if len(names) > 1 {
			rest := &logv1.CreateTokenOp{Hash: token.Hash, NodeRole: role, NodeNames: slices.Clone(names[1:])}
			o.pool.invitations.shared = append(o.pool.invitations.shared, rest)
		}
		then(token.Hash)
	})
}
