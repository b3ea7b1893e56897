package client

import (
	"cmp"
	"math/rand/v2"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/member"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// An admin invites, changes and removes a few users. Intruders know every token and every
// user's key that there ever was, and the keys of hosts. They try requests of all roles with them.

// secrets are the credentials that intruders try.
type secrets struct {
	tokens  []*logv1.Token // as the admin has requested them
	logins  []*logv1.User  // that have succeeded
	spent   string         // the newest invitation with which a machine has joined
	spentBy string         // the name of that machine
	unused  string         // an invitation that intruders learn only after a restore
}

func accessOperation(cmd *logv1.Command) *Operation {
	return &Operation{Verb: Access, Name: OpName(cmd), Command: cmd}
}

// tokenLifetimeMs is the lifetime of the invitations that must not expire in a run.
const tokenLifetimeMs = 3_600_000

// CreateUnusedInvitation creates an invitation that is still open in a later backup.
func (p *Pool) CreateUnusedInvitation() {
	p.secrets.unused = p.w.UniqueName("token")
	token := &logv1.CreateTokenOp{Hash: p.secrets.unused, Kind: logv1.TokenKind_TOKEN_KIND_NODE, LifetimeMs: tokenLifetimeMs}
	p.Do(accessOperation(commandOf(token)))
}

// UserNames are the users that are invited, changed and removed.
var UserNames = []string{"ann", "bob"}

// recent returns one of the last few of a list, or the zero value.
func recent[T any](r *rand.Rand, list []T) (none T) {
	if len(list) == 0 {
		return none
	}
	return chance.Pick(r, list[max(0, len(list)-3):]...)
}

// manageUsers makes the admin change one user, token or key after the other.
func (c *client) manageUsers() {
	authority := c.w.Newest.Authority // a server may be evicted before the new keys are submitted
	c.afterThinking(func() {
		cmd, token := c.drawAdminCommand(authority)
		if cmd.GetSetAuthority() == nil && cmd.GetRecordAuditEvent() == nil {
			c.delegate(cmd)
		}

		c.beginOp(accessOperation(cmd), func(op *Operation) {
			if token != nil {
				token.Id = op.Revision
			}
			c.manageUsers()
		})
	})
}

// drawAdminCommand returns a command of the admin, who has read an authority, and the token that it creates, if any.
func (c *client) drawAdminCommand(read *logv1.Authority) (*logv1.Command, *logv1.Token) {
	r := c.choice
	secrets := &c.pool.secrets
	name := chance.Pick(r, UserNames...)
	role := chance.Pick(r,
		logv1.Role_ROLE_NONE, logv1.Role_ROLE_VIEWER, logv1.Role_ROLE_OPERATOR, logv1.Role_ROLE_EDITOR,
		logv1.Role_ROLE_ADMIN, logv1.Role_ROLE_ADMIN, logv1.Role_ROLE_ADMIN,
	)
	draw := r.IntN(20)

	if member.AreKeysExposed(c.w.Newest.Authority) && r.IntN(2) == 0 {
		return replaceAuthority(read), nil
	}

	if vm := recent(r, world.SortedValues(c.w.Newest.VMs)); vm != nil && r.IntN(10) == 0 {
		auditEvent := &logv1.RecordAuditEventOp{
			Principal: name,
			Name:      vm.Name,
			VmUid:     vm.Uid,
			Node:      vm.Placement.GetNode(),
			Kind:      logv1.AuditKind(1 + r.IntN(len(logv1.AuditKind_name)-1)),
			WallTime:  c.w.Now,
		}
		if auditEvent.Kind != logv1.AuditKind_AUDIT_KIND_EXPORT_DISK {
			return commandOf(auditEvent), nil
		}
		if volume := recent(r, world.SortedValues(c.w.Newest.Volumes)); volume != nil {
			auditEvent.Name = volume.Name
			return commandOf(auditEvent), nil
		}
	}

	// Of 20 commands, 10 create a token, 3 go to each of the other cases, and 1 replaces the keys.
	switch {
	case draw < 10:
		token := &logv1.Token{Hash: c.w.UniqueName("token"), Name: name}
		secrets.tokens = append(secrets.tokens, token)
		return commandOf(&logv1.CreateTokenOp{
			Hash:       token.Hash,
			Name:       name,
			Role:       role,
			LifetimeMs: chance.Pick[uint64](r, 2000, 60_000),
			Kind:       chance.Pick(r, logv1.TokenKind_TOKEN_KIND_USER, logv1.TokenKind_TOKEN_KIND_API),
		}), token
	case draw < 13:
		return commandOf(&logv1.DeleteTokenOp{Id: recent(r, secrets.tokens).GetId()}), nil
	case draw < 16:
		return commandOf(&logv1.DeleteUserOp{Name: name}), nil
	case draw < 19:
		return commandOf(&logv1.SetRoleOp{Name: name, Role: role}), nil
	}
	return replaceAuthority(read), nil
}

// replaceAuthority returns the command that replaces the keys of the cluster.
func replaceAuthority(old *logv1.Authority) *logv1.Command {
	return commandOf(&logv1.SetAuthorityOp{Authority: &logv1.Authority{
		Certificate:      []byte("ca"),
		PrivateKey:       []byte("key"),
		Revision:         old.GetRevision(),
		RetiredCas:       [][]byte{[]byte("notice")},
		SecretId:         []byte("present"),
		RetiredSecretIds: [][]byte{[]byte("retired")},
	}})
}

// delegate lets a user or a token send some commands of the admin. Their tokens must end with their own rights.
func (c *client) delegate(cmd *logv1.Command) {
	user := recent(c.choice, c.pool.secrets.logins)
	token := recent(c.choice, c.pool.secrets.tokens)
	draw := c.choice.IntN(5)

	switch {
	case draw < 2 && user != nil:
		cmd.Principal = user.Name
		cmd.Credential = &logv1.Credential{Key: user.Key}
	case draw == 2 && token != nil:
		cmd.Principal = "token/" + token.Name
		cmd.Credential = &logv1.Credential{Token: token.Hash}
	}
}

// intrude makes an intruder try one request after the other.
func (c *client) intrude() {
	c.afterThinking(func() {
		cmd := c.drawIntrusion()
		c.beginOp(accessOperation(cmd), func(op *Operation) {
			if cmd.GetLogin() != nil && op.Error == nil {
				c.pool.secrets.recordLogin(cmd.Credential)
			}
			c.intrude()
		})
	})
}

// recordLogin stores the key with which a known token was redeemed.
func (s *secrets) recordLogin(credential *logv1.Credential) {
	i := slices.IndexFunc(s.tokens, func(t *logv1.Token) bool { return t.Hash == credential.Token })
	if i >= 0 {
		s.logins = append(s.logins, &logv1.User{Name: s.tokens[i].Name, Key: credential.Key})
	}
}

// drawIntrusion returns a command that disturbs no other client if it is rightly allowed.
func (c *client) drawIntrusion() *logv1.Command {
	r := c.choice
	secrets := &c.pool.secrets
	token := recent(r, secrets.tokens).GetHash()

	// Some intruders redeem a token with a new key.
	switch r.IntN(8) {
	case 0, 1:
		cmd := commandOf(&logv1.LoginOp{})
		cmd.Credential = &logv1.Credential{Key: c.w.UniqueName("key"), Token: token}
		return cmd
	case 2:
		name := cmp.Or(secrets.spentBy, "intruder") // its invitation may still be open for other names
		cmd := commandOf(&logv1.AddNodeOp{Name: name, AnyName: true, Address: "intruder", Host: true, MaxClusterVersion: cluster.MaxClusterVersion})
		cmd.Credential = &logv1.Credential{Key: c.w.UniqueName("key"), Token: chance.Pick(r, token, secrets.spent)}
		return cmd
	}

	// The others send a request with a token, the key of a user, or the key of a host.
	promoted := chance.Pick(r, UserNames...)
	cmd := chance.Pick(r,
		commandOf(&logv1.PowerOp{Name: "absent"}),
		commandOf(&logv1.DeleteVolumeOp{Name: "absent"}),
		commandOf(&logv1.CreateVMOp{Spec: PlainVM()}), // has no name
		commandOf(&logv1.SetRoleOp{Name: promoted, Role: logv1.Role_ROLE_ADMIN}),
	)

	isOutsideProjects := func(vm *logv1.VM) bool { return vm.Project == "" }
	if victims := slices.DeleteFunc(world.SortedValues(c.w.Newest.VMs), isOutsideProjects); len(victims) > 0 && r.IntN(2) == 0 {
		cmd = commandOf(DrawTrespass(r, chance.Pick(r, victims...)))
	}

	userKey := recent(r, secrets.logins).GetKey()
	cmd.Credential = chance.Pick(r, &logv1.Credential{Token: token}, &logv1.Credential{Key: userKey})
	node := chance.Pick(r, c.w.Members...)
	if !node.Server && r.IntN(3) == 0 {
		cmd.Credential = &logv1.Credential{Key: node.Key, LocalUser: chance.Pick(r, "", "0")}
		cmd.Credential.Owner = cmd.Credential.LocalUser != ""
	}
	return cmd
}

func (p *Pool) startIntruders() {
	if len(p.accounts) > 0 {
		p.specialClient(rolesOffset, "roles").changeRoles()
	}
	p.specialClient(adminOffset, "admin").manageUsers()
	p.specialClient(firstIntruderOffset, "intruder 1").intrude()
	p.specialClient(secondIntruderOffset, "intruder 2").intrude()
}
