package session

import (
	"slices"

	"github.com/blixard/blixard/cmd/blixard/cli/session/contexts"
	"github.com/blixard/blixard/rpc/mtls"
)

// keepServersCurrent stores the servers that answers name, for later commands with the same context or
// token. This command also uses them, unless the user has chosen its servers. A failure to store them
// is left to the next command: the home directory of a CI job is often read-only.
func (s *Session) keepServersCurrent(userChoseServers bool) {
	store := contexts.Open()
	var login contexts.Login
	if token, err := mtls.ParseToken(s.tls.Bearer()); err == nil {
		s.OnServers(func(list []string) { _ = store.SaveTokenServers(token, list) })
	} else if login, err = store.Read(s.Flags.Context); err == nil {
		s.OnServers(func(list []string) { _ = store.SaveServers(s.Flags.Context, login.Cluster, list) })
		s.consultRecordedServers(login)
	}

	if !userChoseServers {
		s.FollowServers(login.Given...)
	}
}

// consultRecordedServers asks the servers of the login for the notice of the CA, if answers have changed the list since.
// An evicted server may have named only itself. The command does not wait, because these servers may be gone.
func (s *Session) consultRecordedServers(login contexts.Login) {
	isForgotten := func(server mtls.Contact) bool { return !slices.Contains(login.Servers, server.Address) }
	hasChanged := len(login.Servers) != len(login.Keys) || slices.ContainsFunc(login.Keys, isForgotten)
	if !hasChanged {
		return
	}

	for _, server := range login.Keys {
		go s.tls.Consult(server)
	}
}
