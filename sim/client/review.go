package client

import (
	"slices"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
)

// grants is the admin's memory of who has access, which outlasts a disaster. The keys are those of the records.
type grants struct {
	users  map[string]*logv1.User
	tokens map[string]*logv1.Token
}

func rememberGrants(w *world.World) grants {
	g := grants{users: map[string]*logv1.User{}, tokens: map[string]*logv1.Token{}}
	world.Observe(w, func(e world.EntryApplied) {
		for i := range e.Changes {
			key := e.Changes[i].Key
			switch record := e.Changes[i].Record.(type) {
			case *logv1.User:
				g.users[key] = record
			case *logv1.Token:
				g.tokens[key] = record
			case nil:
				delete(g.users, key)
				delete(g.tokens, key)
			}
		}
	})
	return g
}

// ReviewAccess repeats each revocation that a restore has undone, and then reviews the access. Each user, token and
// node of the backup tries a request before that, and again afterwards. The call must follow the restore at once.
func (p *Pool) ReviewAccess(home *world.Machine, then func()) {
	commands := p.requestsOfBackup(home)
	for _, op := range append(p.lostRevocations(), &logv1.ReviewAccessOp{}) {
		cmd := commandOf(op)
		cmd.Credential = &logv1.Credential{Key: home.Sender.Key}
		commands = append(commands, cmd)
	}
	commands = append(commands, p.requestsOfBackup(home)...)
	p.sendInOrder(commands, then)
}

// lostRevocations returns the operations after which the restored cluster grants no more than the lost one did.
func (p *Pool) lostRevocations() (ops []proto.Message) {
	tokens := world.SortedValues(p.grants.tokens)
	for _, restored := range p.w.Backup.Tokens() {
		isStillGranted := slices.ContainsFunc(tokens, func(t *logv1.Token) bool { return t.Hash == restored.Hash })
		if !isStillGranted {
			ops = append(ops, &logv1.DeleteTokenOp{Id: restored.Id})
		}
	}

	users := world.SortedValues(p.grants.users)
	for _, restored := range p.w.Backup.Users() {
		i := slices.IndexFunc(users, func(u *logv1.User) bool { return u.Key == restored.Key })
		switch {
		case restored.Key == "": // no client changes the roles of local users
		case i < 0:
			ops = append(ops, &logv1.DeleteUserOp{Name: restored.Name})
		case users[i].Role < restored.Role:
			ops = append(ops, &logv1.SetRoleOp{Name: restored.Name, Role: users[i].Role})
		}
	}

	if len(ops) > 0 {
		p.w.CountEvent("RevokedAgain")
	}
	return ops
}

// requestsOfBackup returns a harmless request of an admin for each credential in the restored state.
func (p *Pool) requestsOfBackup(home *world.Machine) (commands []*logv1.Command) {
	add := func(c *logv1.Credential) {
		cmd := commandOf(&logv1.DeleteUserOp{Name: "absent"})
		cmd.Credential = c
		commands = append(commands, cmd)
	}

	for _, token := range p.w.Backup.Tokens() {
		add(&logv1.Credential{Token: token.Hash})
	}
	for _, user := range p.w.Backup.Users() {
		add(&logv1.Credential{Key: user.Key})
	}
	for n := range p.w.Backup.Nodes {
		if n.Id != home.ID {
			add(&logv1.Credential{Key: n.Key})
		}
	}
	return commands
}

// sendInOrder sends each command until it has an answer.
func (p *Pool) sendInOrder(commands []*logv1.Command, then func()) {
	if len(commands) == 0 {
		then()
		return
	}

	p.restorer.beginOp(accessOperation(commands[0]), func(op *Operation) {
		isExpired := op.Error.GetCode() == logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED
		if !op.Unknown && !isExpired {
			commands = commands[1:]
		}
		p.w.RunLater(1, func() { p.sendInOrder(commands, then) })
	})
}
