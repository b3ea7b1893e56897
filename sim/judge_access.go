package sim

import (
	"maps"
	"strings"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A request is executed only with the role that it needs, and an invitation admits one key. A
// forged message has no effect.
//
// The checker has its own model of users and tokens, which follows the executed commands.
type judgeAccess struct {
	commands map[string]*logv1.Command // by principal and request id
	tokens   map[string]*logv1.Token   // by hash
	keys     map[string]string         // of users, by name
	roles    map[string]logv1.Role     // by name
}

const (
	withinRights = "no right is exceeded"
	spentOnce    = "an invitation admits one key"
	onlyMembers  = "what is removed or unknown does not act"
	notForged    = "a forged message has no effect"
)

func (j *judgeAccess) subscribe(w *env) {
	eachGeneration(w, func() { *j = judgeAccess{commands: map[string]*logv1.Command{}} })
	on(w, func(e RequestAccepted) { j.onRequest(e.Command) })
	on(w, func(e NodeStepped) { j.onStep(w, e.Daemon.m, &e.Output) })
	on(w, func(e EntryApplied) { j.onEntry(w, &w.newest, e.Changes) })
	onGap(w, j.loadState)
}

func (j *judgeAccess) onRequest(cmd *logv1.Command) {
	if cmd != nil {
		j.commands[cmd.Principal+"\x00"+cmd.RequestId] = cmd
	}
}

// acceptedCommand returns the client's command that an entry has executed without an error, or nil.
func (j *judgeAccess) acceptedCommand(entry []cluster.Change) *logv1.Command {
	for i := range entry {
		if r, _ := entry[i].Record.(*logv1.DedupeRecord); r != nil && r.Index == entry[i].Index && r.Response.GetError() == nil {
			return j.commands[r.Key]
		}
	}
	return nil
}

// loadState starts the model from a state whose entries the checker has not seen.
func (j *judgeAccess) loadState(v *cluster.State) {
	j.tokens, j.keys, j.roles = map[string]*logv1.Token{}, map[string]string{}, map[string]logv1.Role{}
	for _, t := range v.Tokens() {
		j.tokens[t.Hash] = t
	}
	for _, u := range v.Users() {
		j.keys[u.Name], j.roles[u.Name] = u.Key, u.Role
	}
}

// onStep looks for the answer of a server to a forged Raft message.
func (j *judgeAccess) onStep(w *env, m *Machine, out *core.Output) {
	for i := range out.Messages {
		if m.Server && out.Messages[i].Raft.GetTerm() >= forgedTerm {
			w.failRun(notForged, "%s has the term of a traitor", m.Name)
		}
	}
}

func (j *judgeAccess) onEntry(w *env, n *newest, entry []cluster.Change) {
	for i := range entry {
		switch r := entry[i].Record.(type) {
		case *logv1.Node:
			if r.Host.GetFacts().GetVersion() == forged || r.Address == forged {
				w.failRun(notForged, "%s has the facts that a traitor has reported", r.Name)
			}
		case *logv1.DedupeRecord:
			if strings.HasPrefix(r.Key, forged) {
				w.failRun(notForged, "the command of a traitor is in the log at %d", r.Index)
			}
			if cmd := j.commands[r.Key]; cmd != nil && r.Index == entry[i].Index {
				j.answered(w, n, cmd, r.Response.GetError().GetCode())
			}
		}
	}
}

func (j *judgeAccess) answered(w *env, n *newest, cmd *logv1.Command, code logv1.ErrorCode) {
	maps.DeleteFunc(j.tokens, func(_ string, t *logv1.Token) bool { return t.Deadline < n.meta.LoggedTime })
	if cmd.Credential != nil {
		w.checks["access"]++
		switch code {
		case logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED, logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED, logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED:
		default:
			j.allowed(w, cmd)
		}
	}
	if code != 0 {
		return
	}
	switch op := cmd.Op.(type) {
	case *logv1.Command_CreateToken:
		t := op.CreateToken
		j.tokens[t.Hash] = &logv1.Token{Id: n.index, Kind: t.Kind, Name: t.Name, Role: t.Role, Deadline: n.meta.LoggedTime + t.LifetimeMs*1e6}
	case *logv1.Command_DeleteToken:
		maps.DeleteFunc(j.tokens, func(_ string, t *logv1.Token) bool { return t.Id == op.DeleteToken.Id })
	case *logv1.Command_SetAuthority:
		clear(j.tokens)
	case *logv1.Command_Login:
		t := j.tokens[cmd.Credential.Token]
		j.keys[t.GetName()], j.roles[t.GetName()] = cmd.Credential.Key, t.GetRole()
		delete(j.tokens, cmd.Credential.Token)
	case *logv1.Command_AddNode:
		delete(j.tokens, cmd.Credential.GetToken())
	case *logv1.Command_SetRole:
		j.roles[op.SetRole.Name] = op.SetRole.Role
	case *logv1.Command_DeleteUser:
		delete(j.keys, op.DeleteUser.Name)
	}
}

// allowed checks a command that the cluster has not denied.
func (j *judgeAccess) allowed(w *env, cmd *logv1.Command) {
	c, needs := cmd.Credential, logv1.Role_ROLE_ADMIN
	token := j.tokens[c.Token]
	switch cmd.Op.(type) {
	case *logv1.Command_Login, *logv1.Command_AddNode:
		kind := logv1.TokenKind_TOKEN_KIND_NODE
		if cmd.GetLogin() != nil {
			kind = logv1.TokenKind_TOKEN_KIND_USER
		}
		if token.GetKind() != kind {
			w.failRun(spentOnce, "%s is admitted with %q, which is not an open invitation for it", c.Key, c.Token)
		}
		return
	case *logv1.Command_Power:
		needs = logv1.Role_ROLE_OPERATOR
	case *logv1.Command_DeleteVolume:
		needs = logv1.Role_ROLE_EDITOR
	}
	var has logv1.Role
	if token.GetKind() == logv1.TokenKind_TOKEN_KIND_API {
		has = token.Role
	}
	for _, name := range userNames {
		if c.Key != "" && j.keys[name] == c.Key {
			has = j.roles[name]
		}
	}
	switch op := OpName(cmd); {
	case has == 0:
		w.failRun(onlyMembers, "%s is allowed with the key %q and the token %q", op, c.Key, c.Token)
	case has < needs:
		w.failRun(withinRights, "%s needs %v, and is allowed with %v", op, needs, has)
	}
}
