package client

import (
	"math/rand/v2"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/member"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
)

// An admin invites, changes and removes a few users. Intruders know every token and every
// user's key that there ever was, and the keys of hosts. They try requests of all roles with them.

// secrets are the credentials that intruders try.
type secrets struct {
	tokens []*logv1.Token // as the admin has requested them
	logins []*logv1.User  // that have succeeded
	spent  string         // the newest invitation with which a machine has joined
	unused string         // an invitation that intruders learn only after a restore
}

func accessOperation(cmd *logv1.Command) *Operation {
	return &Operation{Verb: Access, Name: OpName(cmd), Command: cmd}
}

// invite creates an invitation for the operator's machine.
func (o *Operator) invite(then func(hash string)) {
	if o.m.Server {
		o.inviteAs(logv1.NodeRole_NODE_ROLE_SERVER, then)
	} else {
		o.inviteAs(logv1.NodeRole_NODE_ROLE_HOST, then)
	}
}

func (o *Operator) inviteAs(role logv1.NodeRole, then func(hash string)) {
	token := &logv1.CreateTokenOp{Hash: o.w.UniqueName("token"), Kind: logv1.TokenKind_TOKEN_KIND_NODE, NodeRole: role, LifetimeMs: 3_600_000}
	o.RunOp(accessOperation(&logv1.Command{Op: &logv1.Command_CreateToken{CreateToken: token}}), func(op *Operation) {
		if op.Unknown || op.Error != nil {
			o.inviteAs(role, then)
			return
		}
		then(token.Hash)
	})
}

// CreateUnusedInvitation creates an invitation that is still open in a later backup.
func (p *Pool) CreateUnusedInvitation() {
	p.secrets.unused = p.w.UniqueName("token")
	token := &logv1.CreateTokenOp{Hash: p.secrets.unused, Kind: logv1.TokenKind_TOKEN_KIND_NODE, LifetimeMs: 3_600_000}
	p.Do(accessOperation(&logv1.Command{Op: &logv1.Command_CreateToken{CreateToken: token}}))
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

func (c *client) manageUsers() {
	read := c.w.Newest.Authority // a server may be evicted before the new keys are submitted
	c.afterThinking(func() {
		r := c.choice
		a := &c.pool.secrets
		cmd := &logv1.Command{}
		name := chance.Pick(r, UserNames...)
		role := min(logv1.Role(1+r.IntN(7)), logv1.Role_ROLE_ADMIN)
		token := &logv1.Token{}
		x := r.IntN(20)
		if member.AreKeysExposed(c.w.Newest.Authority) && r.IntN(2) == 0 {
			x = 19
		}
		switch {
		case x < 10:
			token.Hash = c.w.UniqueName("token")
			token.Name = name
			a.tokens = append(a.tokens, token)
			cmd.Op = &logv1.Command_CreateToken{CreateToken: &logv1.CreateTokenOp{
				Hash: token.Hash, Name: name, Role: role, LifetimeMs: chance.Pick[uint64](r, 2000, 60_000),
				Kind: chance.Pick(r, logv1.TokenKind_TOKEN_KIND_USER, logv1.TokenKind_TOKEN_KIND_API),
			}}
		case x < 13:
			cmd.Op = &logv1.Command_DeleteToken{DeleteToken: &logv1.DeleteTokenOp{Id: recent(r, a.tokens).GetId()}}
		case x < 16:
			cmd.Op = &logv1.Command_DeleteUser{DeleteUser: &logv1.DeleteUserOp{Name: name}}
		case x < 19:
			cmd.Op = &logv1.Command_SetRole{SetRole: &logv1.SetRoleOp{Name: name, Role: role}}
		default:
			cmd.Op = &logv1.Command_SetAuthority{SetAuthority: &logv1.SetAuthorityOp{Authority: &logv1.Authority{
				Certificate: []byte("ca"), PrivateKey: []byte("key"), Revision: read.GetRevision(), RetiredCas: [][]byte{[]byte("notice")},
				SecretId: []byte("present"), RetiredSecretIds: [][]byte{[]byte("retired")},
			}}}
		}
		if cmd.GetSetAuthority() == nil {
			c.delegate(cmd)
		}
		c.beginOp(accessOperation(cmd), func(op *Operation) {
			token.Id = op.Revision
			c.manageUsers()
		})
	})
}

// delegate lets a user or a token send some commands of the admin. Their tokens must end with their own rights.
func (c *client) delegate(cmd *logv1.Command) {
	r := c.choice
	a := &c.pool.secrets
	u := recent(r, a.logins)
	t := recent(r, a.tokens)
	n := r.IntN(5)
	switch {
	case n < 2 && u != nil:
		cmd.Principal = u.Name
		cmd.Credential = &logv1.Credential{Key: u.Key}
	case n == 2 && t != nil:
		cmd.Principal = "token/" + t.Name
		cmd.Credential = &logv1.Credential{Token: t.Hash}
	}
}

func (c *client) intrude() {
	c.afterThinking(func() {
		cmd := c.drawIntrusion()
		c.beginOp(accessOperation(cmd), func(op *Operation) {
			if cmd.GetLogin() != nil && op.Error == nil {
				a := &c.pool.secrets
				if i := slices.IndexFunc(a.tokens, func(t *logv1.Token) bool { return t.Hash == cmd.Credential.Token }); i >= 0 {
					a.logins = append(a.logins, &logv1.User{Name: a.tokens[i].Name, Key: cmd.Credential.Key})
				}
			}
			c.intrude()
		})
	})
}

// drawIntrusion returns a command that disturbs no other client if it is rightly allowed.
func (c *client) drawIntrusion() *logv1.Command {
	r := c.choice
	a := &c.pool.secrets
	token := recent(r, a.tokens).GetHash()
	switch r.IntN(8) {
	case 0, 1:
		return &logv1.Command{Credential: &logv1.Credential{Key: c.w.UniqueName("key"), Token: token}, Op: &logv1.Command_Login{Login: &logv1.LoginOp{}}}
	case 2:
		return &logv1.Command{Credential: &logv1.Credential{Key: c.w.UniqueName("key"), Token: chance.Pick(r, token, a.spent)},
			Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{Name: "intruder", Address: "intruder", Host: true, Level: cluster.Level}}}
	}
	cmd := chance.Pick(r,
		&logv1.Command{Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: "absent"}}},
		&logv1.Command{Op: &logv1.Command_DeleteVolume{DeleteVolume: &logv1.DeleteVolumeOp{Name: "absent"}}},
		&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Spec: PlainVM()}}}, // has no name
		&logv1.Command{Op: &logv1.Command_SetRole{SetRole: &logv1.SetRoleOp{Name: chance.Pick(r, UserNames...), Role: logv1.Role_ROLE_ADMIN}}},
	)
	cmd.Credential = chance.Pick(r, &logv1.Credential{Token: token}, &logv1.Credential{Key: recent(r, a.logins).GetKey()})
	if m := chance.Pick(r, c.w.Members...); !m.Server && r.IntN(3) == 0 {
		cmd.Credential = &logv1.Credential{Key: m.Key, LocalUser: chance.Pick(r, "", "0")}
	}
	return cmd
}

func (p *Pool) startIntruders() {
	if len(p.accounts) > 0 {
		p.namedClient(-len(p.w.Machines)-3006, "roles").changeRoles()
	}
	p.namedClient(-len(p.w.Machines)-3000, "admin").manageUsers()
	p.namedClient(-len(p.w.Machines)-3002, "intruder 1").intrude()
	p.namedClient(-len(p.w.Machines)-3004, "intruder 2").intrude()
}
