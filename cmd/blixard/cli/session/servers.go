package session

import (
	"github.com/blixard/blixard/cmd/blixard/cli/contexts"
	"github.com/blixard/blixard/rpc/mtls"
)

// keepServersCurrent stores the servers that answers name, for later commands with the same context or
// token. This command also uses them, unless the user has chosen its servers. A failure to store them
// is left to the next command: the home directory of a CI job is often read-only.
func (s *Session) keepServersCurrent(isChosen bool) {
	store := contexts.Open()
	var login contexts.Login
	if token, err := mtls.ParseToken(s.tls.Bearer()); err == nil {
		s.OnServers(func(list []string) { _ = store.SaveTokenServers(token, list) })
	} else if login, err = store.Read(s.Flags.Context); err == nil {
		s.OnServers(func(list []string) { _ = store.SaveServers(s.Flags.Context, login.Cluster, list) })
	}
	if !isChosen {
		s.FollowServers(login.Given...)
	}
}
