package contexts

import (
	"encoding/json"
	"os"
	"slices"
	"strings"

	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/vmm/durable"
)

// SaveServers replaces the servers of a context that belongs to a cluster.
func (s Store) SaveServers(name, cluster string, servers []string) error {
	l, err := s.Read(name)
	for _, a := range l.Given {
		if !slices.Contains(servers, a) {
			servers = append(slices.Clip(servers), a)
		}
	}
	if err != nil || l.Cluster != cluster || slices.Equal(l.Servers, servers) {
		return err
	}
	l.Servers = servers
	b, _ := json.MarshalIndent(l, "", "  ") // only strings
	return durable.WriteFile(s.Path(name, loginFile), append(b, '\n'), 0o600)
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
	if known := s.TokenServers(t); known[0] == servers[0] && slices.Equal(slices.Sorted(slices.Values(known)), slices.Sorted(slices.Values(servers))) {
		return nil
	}
	if err := durable.MkdirAll(s.Path(), 0o700); err != nil {
		return err
	}
	return durable.WriteFile(s.tokenFile(t), []byte(strings.Join(servers, "\n")+"\n"), 0o600)
}
