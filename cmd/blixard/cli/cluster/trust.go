package cluster

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient/contexts"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
)

type contextTrustCmd struct {
	Fingerprint string `arg:"" help:"Output of 'blixard cluster ca fingerprint', from an admin or a server."`
}

var validFingerprint = regexp.MustCompile(`^[0-9a-f]{64}$`)

func (c *contextTrustCmd) Run(ctx context.Context, g *cmdclient.Flags, t *output.Terminal) error {
	if !validFingerprint.MatchString(c.Fingerprint) {
		return failure.Usagef("the fingerprint must be the 64 hexadecimal digits that 'blixard cluster ca fingerprint' prints")
	}
	store := contexts.Open()
	name := cmp.Or(g.Context, store.Current())
	if name == contexts.Local {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "the context local has no CA",
			Next: "set --context to a name from 'blixard context list'",
		}
	}

	login, err := store.Read(name)
	if err != nil {
		return err
	}
	servers := login.Servers
	if len(g.Server) > 0 {
		servers, err = cmdclient.ParseServers(g.Server)
		if err != nil {
			return err
		}
	}
	key, err := mtls.Open(store.Path(name))
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, g.TimeLimit())
	defer cancel()
	remote := client.Dial(servers, key.WithCA(c.Fingerprint))
	defer remote.Close()

	user, err := renewContext(ctx, remote, name, key, c.Fingerprint)
	isUnreachable := connect.CodeOf(err) == connect.CodeUnavailable && client.ErrorDetail(err) == nil
	if isUnreachable {
		return &failure.Failure{
			Code: failure.ExitError,
			What: "no server with this CA responds at " + strings.Join(servers, ", "),
			Why:  failure.AsFailure(err).Error(),
			Next: "check the fingerprint, or set --server to the address of a server",
		}
	}
	if err != nil {
		return err
	}
	return t.PrintText(user, name, fmt.Sprintf("The context %s trusts the new CA.\n", name))
}

// renewContext stores the certificate of the CA with a fingerprint in a context, with the present servers.
func renewContext(ctx context.Context, remote *client.Client, name string, key *mtls.TLS, fingerprint string) (*blixardv1.User, error) {
	renewed, err := remote.API.Access.Login(ctx, &blixardv1.LoginRequest{})
	if err != nil {
		return nil, err
	}
	if mtls.FingerprintOf([]byte(renewed.Certificates)) != fingerprint {
		return nil, &failure.Failure{
			Code: failure.ExitConflict,
			What: "the cluster has replaced its CA again",
			Next: "blixard cluster ca fingerprint",
		}
	}

	// The servers are replaced before the CA is installed. In the other order, an interruption would leave a context
	// that has the new CA, and still trusts the key of an evicted server.
	store := contexts.Open()
	if err := store.Edit(name, func(login *contexts.Login) { setServers(login, renewed.ServerKeys) }); err != nil {
		return nil, err
	}
	if err := key.Install([]byte(renewed.Certificates)); err != nil {
		return nil, err
	}

	endEviction := func(login *contexts.Login) { login.Evicting = "" }
	return renewed.User, store.Edit(name, endEviction)
}

// setServers replaces the keys and the addresses of the servers in a login. The addresses that the user has given stay.
func setServers(login *contexts.Login, servers []*blixardv1.ServerKey) {
	login.Keys = contactsOf(servers)

	login.Servers = nil
	for _, server := range login.Keys {
		login.Servers = append(login.Servers, server.Address)
	}
	login.Servers = append(login.Servers, login.Given...)
}

// contactsOf returns the present servers that have an address, in the form in which a context records them.
func contactsOf(servers []*blixardv1.ServerKey) (contacts []mtls.Contact) {
	for _, server := range servers {
		if !server.Former && server.Address != "" {
			contacts = append(contacts, mtls.Contact{Name: server.Name, Address: server.Address, Key: server.Key})
		}
	}
	return contacts
}
