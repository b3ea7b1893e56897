package contexts

import (
	"os"
	"slices"
	"strings"

	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/vmm/durable"
)

// SaveServers replaces the servers of a context, unless the context belongs to another cluster.
// The addresses in Login.Given stay.
func (s Store) SaveServers(name, cluster string, servers []string) error {
	login, err := s.Read(name)
	if err != nil {
		return err
	}
	if login.Cluster != cluster {
		return nil
	}

	servers = slices.Clip(servers) // so that append does not write to the caller's array
	for _, address := range login.Given {
		if !slices.Contains(servers, address) {
			servers = append(servers, address)
		}
	}
	if slices.Equal(login.Servers, servers) {
		return nil
	}

	login.Servers = servers
	return writeLogin(s.Path(name), login)
}

func (s Store) tokenFile(t *mtls.Token) string { return s.Path(".token-" + t.Hash()[:16]) }

// TokenServers returns the newest known servers of an API token.
func (s Store) TokenServers(t *mtls.Token) []string {
	b, _ := os.ReadFile(s.tokenFile(t)) // usually, there is no file
	if list := strings.Fields(string(b)); len(list) > 0 {
		return list
	}
	return t.Addresses
}

// SaveTokenServers replaces the servers of an API token. The token itself is not stored.
func (s Store) SaveTokenServers(t *mtls.Token, servers []string) error {
	known := s.TokenServers(t)
	if known[0] == servers[0] && slices.Equal(sorted(known), sorted(servers)) {
		return nil
	}

	if err := durable.MkdirAll(s.Path(), 0o700); err != nil {
		return err
	}
	return durable.WriteFile(s.tokenFile(t), []byte(strings.Join(servers, "\n")+"\n"), 0o600)
}

func sorted(list []string) []string { return slices.Sorted(slices.Values(list)) }
