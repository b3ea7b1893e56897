package cluster

import (
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const (
	nodeToken = logv1.TokenKind_TOKEN_KIND_NODE
	userToken = logv1.TokenKind_TOKEN_KIND_USER
	apiToken  = logv1.TokenKind_TOKEN_KIND_API
)

// tokenOp returns a token of an editor or a host, which is valid for an hour.
func tokenOp(kind logv1.TokenKind, name string) *logv1.CreateTokenOp {
	return &logv1.CreateTokenOp{Hash: fmt.Sprint(kind, name), Kind: kind, Name: name, Role: roleEditor, NodeRole: logv1.NodeRole_NODE_ROLE_HOST, LifetimeMs: 3_600_000}
}

func (s *scene) addToken(creator string, kind logv1.TokenKind, name string) *logv1.Token {
	s.t.Helper()
	r := s.apply(&logv1.Command{Principal: creator, Op: commandOf(tokenOp(kind, name)).Op})
	wantAccepted(s.t, r)
	return r.GetToken()
}

func TestValidateTokenNamesTheField(t *testing.T) {
	for op, field := range map[*logv1.CreateTokenOp]string{
		{}: "kind", {Kind: apiToken + 1}: "kind",
		{Kind: nodeToken, NodeRole: -1}: "node_role", {Kind: nodeToken, NodeRole: logv1.NodeRole_NODE_ROLE_STANDBY + 1}: "node_role",
		{Kind: nodeToken, LifetimeMs: 999}: "lifetime", {Kind: nodeToken, LifetimeMs: maxTokenLifetimeMs + 1}: "lifetime",
		{Kind: nodeToken, LifetimeMs: 1000}: "", {Kind: nodeToken, LifetimeMs: maxTokenLifetimeMs}: "",
		{Kind: userToken, LifetimeMs: 1000}: "role", {Kind: apiToken, LifetimeMs: 1000, Role: roleNone, Hash: "hash"}: "name",
	} {
		if err := newScene(t).request(op).Error; err.GetField() != field || (err == nil) != (field == "") {
			t.Errorf("%v: %v", op, err)
		}
	}
}

func TestTokenHasOnlyTheFieldsOfItsKind(t *testing.T) {
	s := newScene(t)
	s.addToken("bob", apiToken, "other")
	for _, want := range []*logv1.Token{
		{Kind: nodeToken, NodeRole: logv1.NodeRole_NODE_ROLE_HOST}, {Kind: userToken, Name: "ci", Role: roleEditor},
		{Kind: apiToken, Name: "ci", Role: roleEditor}, {Kind: userToken, Name: "ci", Role: roleEditor},
	} {
		op := tokenOp(want.Kind, "ci")
		got := s.accept(op).GetToken()
		want.Hash = op.Hash
		want.Id = s.index
		want.Creator = "alice"
		want.LifetimeMs = 3_600_000
		want.Deadline = s.now + uint64(time.Hour)
		want.ExpireTime = timestamppb.New(s.wallTime().AsTime().Add(time.Hour))
		wantProto(t, got, want)
	}
	s.refuse(tokenOp(apiToken, "ci"), codeExists, text.TokenNameInUse, "ci")
}

func TestTokenIsValidUntilItsDeadline(t *testing.T) {
	s := equippedScene(t)
	s.runVM("web", imageSpec()) // keeps the kernel from being collected
	token := s.addToken("bob", apiToken, "ci")
	later := s.addToken("bob", nodeToken, "")
	wantRule(t, "an entry is due after the longest pause of the log", s.CollectDue(s.now+tokenClockStep), false)
	wantRule(t, "an entry is due after a longer pause", s.CollectDue(s.now+tokenClockStep+1), true)
	s.collectAfter(token.Deadline)
	wantList(t, s.Tokens(), later)
	for late := range uint64(2) {
		s.setNextTime(later.Deadline + late)
		s.apply(&logv1.PlaceOp{})
		wantEqual(t, s.Allowed(&logv1.Credential{Key: "key", Token: later.Hash}, access.Join) == nil, late == 0)
	}
}

// withToken returns the command for an operation, from a new key that shows a token.
func withToken(token *logv1.Token, op proto.Message) *logv1.Command {
	cmd := commandOf(op)
	cmd.Principal = tokenPrincipal(token)
	cmd.Credential = &logv1.Credential{Key: "new key", Token: token.Hash}
	return cmd
}

func (s *scene) addAdminToken(name string) *logv1.Token {
	op := tokenOp(apiToken, name)
	op.Role = roleAdmin
	return s.accept(op).GetToken()
}

func TestWallClockRefusesATokenButDoesNotDeleteIt(t *testing.T) {
	s := newScene(t)
	join := withToken(s.addToken("bob", nodeToken, ""), &logv1.AddNodeOp{Name: "late", Address: "late:1", Host: true, MaxClusterVersion: MaxClusterVersion})
	login := withToken(s.addToken("bob", userToken, "eve"), &logv1.LoginOp{})
	change := withToken(s.addAdminToken("ci"), tokenOp(apiToken, "child"))

	const outage = int64(400 * 24 * time.Hour)
	s.wall += outage
	for _, cmd := range []*logv1.Command{change, join, login} {
		wantEqual(t, s.apply(cmd).GetError().GetCode(), unauthenticated)
	}
	s.apply(&logv1.PruneArtifactsOp{})

	// The clock was wrong, and is corrected.
	s.wall -= outage
	wantAccepted(t, s.apply(change))
}

func TestTokenEndsNoLaterThanItsCreator(t *testing.T) {
	s := newScene(t)
	parent := s.addAdminToken("ci")
	for _, kind := range []logv1.TokenKind{nodeToken, userToken, apiToken} {
		child := s.apply(withToken(parent, tokenOp(kind, "child"))).GetToken()
		wantEqual(t, child.Deadline, parent.Deadline)
		wantProto(t, child.ExpireTime, parent.ExpireTime)
	}

	short := tokenOp(apiToken, "short")
	short.LifetimeMs = 1000
	child := s.apply(withToken(parent, short)).GetToken()
	wantEqual(t, child.Deadline, s.now+uint64(time.Second))
	wantEqual(t, child.ExpireTime.AsTime().UnixNano(), s.wall+int64(time.Second))
}

func TestRevocationIncludesTokensCreatedWithTheToken(t *testing.T) {
	s := newScene(t)
	namesake := s.addToken("bob", userToken, "ci")
	parent := s.addToken("bob", apiToken, "ci")
	other := s.addToken("bob", apiToken, "other")
	s.addToken("token/ci", apiToken, "child")
	s.addToken("token/child", nodeToken, "")
	s.refuse(&logv1.DeleteTokenOp{Id: 55}, codeNotFound, text.TokenNotFound, 55)
	s.accept(&logv1.DeleteTokenOp{Id: namesake.Id})
	wantEqual(t, len(s.Tokens()), 4)
	wantProto(t, s.accept(&logv1.DeleteTokenOp{Id: parent.Id}).GetToken(), parent)
	wantList(t, s.Tokens(), other)
}

func TestNewAuthorityRevokesAllTokens(t *testing.T) {
	s := newScene(t)
	s.addToken("bob", apiToken, "ci")
	s.refuse(&logv1.SetAuthorityOp{}, codeInvalid, text.OperationUnknown)
	op := &logv1.SetAuthorityOp{Authority: &logv1.Authority{Certificate: []byte("der")}}
	s.accept(op)
	wantProto(t, s.Authority(), &logv1.Authority{Certificate: []byte("der"), Revision: s.Revision()})
	wantList(t, s.Tokens())
	s.wantEvents(event{"AuthorityReplaced", "", "", text.AuthorityReplaced.With()})
}

func TestTokensAreLimited(t *testing.T) {
	s := newScene(t)
	for i := range maxTokens - 1 {
		s.lastTx().putRecord(fmt.Sprint(tokenPrefix, i), &logv1.Token{})
	}
	s.accept(tokenOp(apiToken, "last"))
	s.refuse(tokenOp(apiToken, "more"), codeExhausted, text.TooManyTokens, maxTokens)
}
