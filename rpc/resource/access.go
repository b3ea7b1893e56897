package resource

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Token returns a token without its secret.
func Token(t *logv1.Token) *blixardv1.Token {
	return &blixardv1.Token{
		Id:         t.Id,
		Kind:       blixardv1.TokenKind(t.Kind),
		Name:       t.Name,
		Role:       blixardv1.Role(t.Role),
		NodeRole:   blixardv1.NodeRole(t.NodeRole),
		NodeNames:  t.NodeNames,
		ExpireTime: t.ExpireTime,
		Creator:    t.Creator,
	}
}

// User returns a user of the public API.
func User(u *logv1.User) *blixardv1.User {
	return &blixardv1.User{Name: u.Name, Role: blixardv1.Role(u.Role), Key: u.Key, CreateTime: u.CreateTime}
}
