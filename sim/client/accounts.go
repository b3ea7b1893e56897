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
	clients := len(p.Workload.randomClients()) + p.Workload.Meddlers
	users := []string{}
	for i := range (clients + 1) / 2 {
		users = append(users, fmt.Sprint("user", i+1))
	}

	p.createAccount(staffUser)
	for _, name := range users {
		p.createAccount(name)
	}
	p.accounts = users

	// The backup of each server must have the accounts.
	index := p.w.Newest.Index
	lags := func(m *world.Machine) bool { return m.Applied() < index }
	p.w.RunUntil(10*time.Minute, func() bool { return !slices.ContainsFunc(p.w.ServerMachines(), lags) })
}

// createAccount invites a user as an admin, and logs that user in.
func (p *Pool) createAccount(name string) {
	token := &logv1.CreateTokenOp{
		Hash:       "for-" + name,
		Kind:       logv1.TokenKind_TOKEN_KIND_USER,
		Name:       name,
		Role:       logv1.Role_ROLE_ADMIN,
		LifetimeMs: tokenLifetimeMs,
	}
	login := commandOf(&logv1.LoginOp{})
	login.Credential = &logv1.Credential{Key: keyOf(name), Token: token.Hash}

	for _, cmd := range []*logv1.Command{commandOf(token), login} {
		op := p.Do(accessOperation(cmd))
		if !p.w.IsOver() && !op.succeeded() {
			p.w.FailRun("a user can log in", "%v", op)
		}
	}
}

// addCredential gives a command the key of its client, unless a node sends such commands.
func (c *client) addCredential(cmd *logv1.Command) {
	if c.pool.accounts == nil || cmd.Credential != nil {
		return
	}
	isFromNode := cmd.GetAnnounceArtifact() != nil || cmd.GetAddNode() != nil || cmd.GetReadmit() != nil
	isFromServer := cmd.GetSetDeliveredAlerts() != nil || cmd.GetResealSetting() != nil || cmd.GetPopulateVolume() != nil
	if isFromNode || isFromServer || cmd.GetRecordAuditEvent() != nil {
		return
	}

	cmd.Credential = c.credential()
}

// credential returns the key of the client's account, or nil in a world without accounts.
func (c *client) credential() *logv1.Credential {
	switch {
	case c.pool.accounts == nil:
		return nil
	case c.random:
		return &logv1.Credential{Key: keyOf(c.userName())}
	}
	return &logv1.Credential{Key: keyOf(staffUser)}
}

// changeRoles lowers the role of one working user after the other, each for some seconds.
func (c *client) changeRoles() {
	const editor = logv1.Role_ROLE_EDITOR
	user := chance.Pick(c.choice, c.pool.accounts...)
	lower := chance.Pick(c.choice, editor, editor, editor, logv1.Role_ROLE_OPERATOR, logv1.Role_ROLE_VIEWER)

	restore := func() { c.setRoleLater(user, logv1.Role_ROLE_ADMIN, c.changeRoles) }
	c.setRoleLater(user, lower, func() { c.afterThinking(restore) })
}

func (c *client) setRoleLater(user string, role logv1.Role, then func()) {
	c.afterThinking(func() {
		cmd := commandOf(&logv1.SetRoleOp{Name: user, Role: role})
		c.beginOp(accessOperation(cmd), func(*Operation) { then() })
	})
}
