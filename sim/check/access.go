package check

import (
	"maps"
	"strings"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/newest"
	"github.com/blixard/blixard/sim/world"
)

// accessChecker checks that a request is executed only with the role that it needs. An invitation admits
// one key, and a forged message has no effect.
//
// The checker has its own model of users and tokens, which follows the executed commands.
type accessChecker struct {
	commands map[string]*logv1.Command // by principal and request id
	tokens   map[string]*logv1.Token   // by hash
	keys     map[string]string         // of users, by name
	roles    map[string]logv1.Role     // by name
	// evicted is the server that was evicted last, in the entry evictedAt.
	evicted, evictedAt uint64
	// isFromBackup is set until the first state of a restored cluster, which must not replace the model.
	isFromBackup bool
}

const (
	withinRights = "no right is exceeded"
	spentOnce    = "an invitation admits one key"
	onlyMembers  = "what is removed or unknown does not act"
	notForged    = "a forged message has no effect"
)

func (ck *accessChecker) subscribe(w *env) {
	eachGeneration(w, func() { *ck = accessChecker{commands: map[string]*logv1.Command{}} })
	on(w, func(e world.RequestAccepted) { ck.onRequest(e.Command) })
	on(w, func(e world.NodeStepped) { ck.onStep(w, e.Daemon.Machine, &e.Output) })
	on(w, func(e world.EntryApplied) { ck.onEntry(w, &w.Newest, e.Changes) })
	on(w, func(world.RestoreBegun) { // docs/backup.md: no invitation survives a restore
		ck.loadState(w.Backup)
		maps.DeleteFunc(ck.tokens, func(_ string, t *logv1.Token) bool { return t.Kind != logv1.TokenKind_TOKEN_KIND_API })
		ck.isFromBackup = true
	})
	onGap(w, func(v *cluster.State) {
		if !ck.isFromBackup {
			ck.loadState(v)
		}
		ck.isFromBackup = false
	})
}

func (ck *accessChecker) onRequest(cmd *logv1.Command) {
	if cmd != nil {
		ck.commands[cmd.Principal+"\x00"+cmd.RequestId] = cmd
	}
}

// acceptedCommand returns the client's command that an entry has executed without an error, or nil.
func (ck *accessChecker) acceptedCommand(entry []cluster.Change) *logv1.Command {
	for i := range entry {
		if r, _ := entry[i].Record.(*logv1.DedupeRecord); r != nil && r.Index == entry[i].Index && r.Response.GetError() == nil {
			return ck.commands[r.Key]
		}
	}
	return nil
}

// loadState starts the model from a state whose entries the checker has not seen.
func (ck *accessChecker) loadState(v *cluster.State) {
	ck.tokens, ck.keys, ck.roles = map[string]*logv1.Token{}, map[string]string{}, map[string]logv1.Role{}
	for _, t := range v.Tokens() {
		ck.tokens[t.Hash] = t
	}
	for _, u := range v.Users() {
		ck.keys[u.Name], ck.roles[u.Name] = u.Key, u.Role
	}
}

// onStep looks for the answer of a server to a forged Raft message.
func (ck *accessChecker) onStep(w *env, m *world.Machine, out *core.Output) {
	for i := range out.Messages {
		if m.Server && out.Messages[i].Raft.GetTerm() >= world.ForgedTerm {
			w.FailRun(notForged, "%s has the term of a traitor", m.Name)
		}
	}
}

func (ck *accessChecker) onEntry(w *env, n *newest.State, entry []cluster.Change) {
	for i := range entry {
		switch r := entry[i].Record.(type) {
		case *logv1.Node:
			if r.Host.GetFacts().GetVersion() == world.Forged || r.Address == world.Forged {
				w.FailRun(notForged, "%s has the facts that a traitor has reported", r.Name)
			}
		case *logv1.DedupeRecord:
			if strings.HasPrefix(r.Key, world.Forged) {
				w.FailRun(notForged, "the command of a traitor is in the log at %d", r.Index)
			}
			if cmd := ck.commands[r.Key]; cmd != nil && r.Index == entry[i].Index {
				ck.onAnswer(w, n, cmd, r.Response)
			}
		}
	}
}

func (ck *accessChecker) onAnswer(w *env, n *newest.State, cmd *logv1.Command, resp *logv1.Response) {
	code := resp.GetError().GetCode()
	maps.DeleteFunc(ck.tokens, func(_ string, t *logv1.Token) bool { return t.Deadline < n.Meta.LoggedTime })
	if cmd.Credential != nil {
		w.checks["access"]++
		switch code {
		case logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED, logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED, logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED:
		default:
			ck.checkAllowed(w, cmd)
		}
	}
	if code != 0 {
		return
	}
	switch op := cmd.Op.(type) {
	case *logv1.Command_CreateToken:
		t := op.CreateToken
		ck.tokens[t.Hash] = &logv1.Token{Id: n.Index, Kind: t.Kind, Name: t.Name, Role: t.Role, Deadline: n.Meta.LoggedTime + t.LifetimeMs*1e6}
	case *logv1.Command_DeleteToken:
		maps.DeleteFunc(ck.tokens, func(_ string, t *logv1.Token) bool { return t.Id == op.DeleteToken.Id })
	case *logv1.Command_SetAuthority:
		clear(ck.tokens)
		ck.checkNewKeys(w, n, op.SetAuthority.Authority)
	case *logv1.Command_RemoveNode:
		if op.RemoveNode.Evict {
			ck.onEviction(n, resp.GetNode())
		}
	case *logv1.Command_Login:
		t := ck.tokens[cmd.Credential.Token]
		ck.keys[t.GetName()], ck.roles[t.GetName()] = cmd.Credential.Key, t.GetRole()
		delete(ck.tokens, cmd.Credential.Token)
	case *logv1.Command_AddNode:
		delete(ck.tokens, cmd.Credential.GetToken())
	case *logv1.Command_SetRole:
		ck.roles[op.SetRole.Name] = op.SetRole.Role
	case *logv1.Command_DeleteUser:
		delete(ck.keys, op.DeleteUser.Name)
	}
}

// checkAllowed checks a command that the cluster has not denied.
func (ck *accessChecker) checkAllowed(w *env, cmd *logv1.Command) {
	c, needs := cmd.Credential, logv1.Role_ROLE_ADMIN
	token := ck.tokens[c.Token]
	switch cmd.Op.(type) {
	case *logv1.Command_Login, *logv1.Command_AddNode:
		kind := logv1.TokenKind_TOKEN_KIND_NODE
		if cmd.GetLogin() != nil {
			kind = logv1.TokenKind_TOKEN_KIND_USER
		}
		if token.GetKind() != kind {
			w.FailRun(spentOnce, "%s is admitted with %q, which is not an open invitation for it", c.Key, c.Token)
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
	for _, n := range w.Newest.Nodes { // any order: keys are unique
		if n.Key == c.Key && c.LocalUser == "" && cluster.IsServer(n) && !n.Lost { // a host was promoted after its key was stolen
			has = logv1.Role_ROLE_ADMIN
		}
	}
	for _, name := range client.UserNames {
		if c.Key != "" && ck.keys[name] == c.Key {
			has = ck.roles[name]
		}
	}
	switch op := client.OpName(cmd); {
	case has == 0:
		w.FailRun(onlyMembers, "%s is allowed with the key %q and the token %q", op, c.Key, c.Token)
	case has < needs:
		w.FailRun(withinRights, "%s needs %v, and is allowed with %v", op, needs, has)
	}
}
