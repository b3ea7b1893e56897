package cmdclient

import (
	"slices"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient/contexts"
	"github.com/blixard/blixard/rpc/mtls"
)

// keepServersCurrent stores the servers that answers name, for later commands with the same context or
// token. This command also uses them, unless the user has chosen its servers. A failure to store them
// is left to the next command: the home directory of a CI job is often read-only.
func (cli *Client) keepServersCurrent(userChoseServers bool) {
	store := contexts.Open()
	var login contexts.Login
	if token, err := mtls.ParseToken(cli.tls.Bearer()); err == nil {
		cli.OnServers(func(list []string) { _ = store.SaveTokenServers(token, list) })
	} else if login, err = store.Read(cli.Flags.Context); err == nil {
		cli.OnServers(func(list []string) { _ = store.SaveServers(cli.Flags.Context, login.Cluster, list) })
		cli.consultRecordedServers(login)
	}

	if !userChoseServers {
		cli.FollowServers(login.Given...)
	}
}

// consultRecordedServers asks the servers of the login for the notice of the CA, if answers have changed the list since.
// An evicted server may have named only itself. The command does not wait, because these servers may be gone.
func (cli *Client) consultRecordedServers(login contexts.Login) {
	isForgotten := func(server mtls.Contact) bool { return !slices.Contains(login.Servers, server.Address) }
	hasChanged := len(login.Servers) != len(login.Keys) || slices.ContainsFunc(login.Keys, isForgotten)
	if !hasChanged {
		return
	}

	for _, server := range login.Keys {
		go cli.tls.Consult(server)
	}
}
