package client

import (
	"fmt"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// Two random clients share a user. All other clients have the key of one admin, whose role never changes.

const staffUser = "staff"

func keyOf(user string) string { return "key-of-" + user }

// CreateAccounts invites the users of the workload as admins, and logs them in.
func (p *Pool) CreateAccounts() {
	m := p.Workload
	names := []string{staffUser}
	for i := range (m.Clients + min(m.Files, 1) + m.Explorers + m.Containers + m.Copies + 1) / 2 {
		names = append(names, fmt.Sprint("user", i+1))
	}
	for _, name := range names {
		token := &logv1.CreateTokenOp{
			Hash: "for-" + name, Kind: logv1.TokenKind_TOKEN_KIND_USER, Name: name, Role: logv1.Role_ROLE_ADMIN, LifetimeMs: 3_600_000,
		}
		for _, cmd := range []*logv1.Command{
			{Op: &logv1.Command_CreateToken{CreateToken: token}},
			{Op: &logv1.Command_Login{Login: &logv1.LoginOp{}}, Credential: &logv1.Credential{Key: keyOf(name), Token: token.Hash}},
		} {
			if op := p.Do(accessOperation(cmd)); !p.w.IsOver() && (op.Unknown || op.Error != nil) {
				p.w.FailRun("a user can log in", "%v", op)
			}
		}
	}
	p.accounts = names[1:]
	index := p.w.Newest.Index
	p.w.RunUntil(10*time.Minute, func() bool { // the backup of each server must have the accounts
		return !slices.ContainsFunc(p.w.ServerMachines(), func(m *world.Machine) bool { return m.Applied() < index })
	})
}

// addCredential gives a command the key of its client, unless a node sends such commands.
func (c *client) addCredential(cmd *logv1.Command) {
	switch {
	case c.pool.accounts == nil, cmd.Credential != nil, cmd.GetAnnounce() != nil, cmd.GetAddNode() != nil, cmd.GetReadmit() != nil:
	case c.random:
		cmd.Credential = &logv1.Credential{Key: keyOf(c.userName())}
	default:
		cmd.Credential = &logv1.Credential{Key: keyOf(staffUser)}
	}
}

// changeRoles lowers the role of one working user after the other, each for some seconds.
func (c *client) changeRoles() {
	name := chance.Pick(c.choice, c.pool.accounts...)
	set := func(role logv1.Role, then func()) {
		c.afterThinking(func() {
			c.beginOp(accessOperation(NewOperation(&logv1.SetRoleOp{Name: name, Role: role}).Command), func(*Operation) { then() })
		})
	}
	const editor = logv1.Role_ROLE_EDITOR
	set(chance.Pick(c.choice, editor, editor, editor, logv1.Role_ROLE_OPERATOR, logv1.Role_ROLE_VIEWER), func() {
		c.afterThinking(func() { set(logv1.Role_ROLE_ADMIN, c.changeRoles) })
	})
}
