package client

import (
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/blixard/blixard/rpc/mtls"
)

// ServersHeader has the addresses of the cluster's servers, separated by commas. A server that has a
// quorum sets it in its answers to callers with a right.
const ServersHeader = "Blixard-Servers"

// serverList has the addresses that a client calls.
type serverList struct {
	list atomic.Pointer[[]string]

	mu      sync.Mutex
	follows bool           // FollowServers was called
	kept    []string       // of FollowServers
	report  func([]string) // of OnServers
	// header and sender are those of the last answer that was used.
	header, sender string
	leader         leaderSearch
}

func (l *serverList) get() []string { return *l.list.Load() }

// DialToken returns a client of the cluster that has issued an API token. The client follows the servers.
func DialToken(token *mtls.Token) *Client {
	c := Dial(token.Addresses, token.TLS())
	c.FollowServers()
	return c
}

// FollowServers makes the client call the servers that answers name, and forget all other addresses
// except keep. Use keep for addresses that the cluster does not have, such as that of a load balancer.
func (c *Client) FollowServers(keep ...string) {
	c.servers.mu.Lock()
	defer c.servers.mu.Unlock()
	c.servers.follows = true
	c.servers.kept = keep
}

// OnServers sets a function that gets the addresses of the servers, with the responding one first. The
// function is called for the first answer that names them, and after each change.
func (c *Client) OnServers(report func(addresses []string)) {
	c.servers.mu.Lock()
	defer c.servers.mu.Unlock()
	c.servers.report = report
}

// plainAddress matches HOST:PORT. So an answer can't direct the client to a Unix socket.
var plainAddress = regexp.MustCompile(`^([\w.-]+|\[[\w:.%-]+\]):\d{1,5}$`)

// learnServers uses the servers in an answer.
func (c *Client) learnServers(resp *http.Response) {
	header := resp.Header.Get(ServersHeader)
	if header == "" || resp.StatusCode != http.StatusOK {
		return
	}
	// Only TLS proves that the sender is a server of this cluster: a Unix socket may belong to another one.
	if resp.Request.URL.Scheme != "https" {
		return
	}
	sender := resp.Request.URL.Host

	known := &c.servers
	known.mu.Lock()
	defer known.mu.Unlock()
	known.leader.named = resp.Header.Get(LeaderHeader)

	isWanted := known.follows || known.report != nil
	isNew := header != known.header || sender != known.sender
	if !isWanted || !isNew {
		return
	}
	named := parseServers(header)
	if len(named) == 0 {
		return
	}

	addresses := mergeServers(sender, known.kept, named)
	if known.report != nil {
		known.report(addresses)
	}
	if known.follows && header != known.header {
		rotated := rotateTo(addresses, c.cursor.at.Load()) // the client stays with the sender
		known.list.Store(&rotated)
	}
	known.header = header
	known.sender = sender
}

// parseServers returns the valid addresses in a ServersHeader.
func parseServers(header string) []string {
	return slices.DeleteFunc(strings.Split(header, ","), func(address string) bool {
		return !plainAddress.MatchString(address)
	})
}

// mergeServers returns each address in kept and named once. If sender is among them, it comes first.
func mergeServers(sender string, kept, named []string) []string {
	all := slices.Concat(kept, named)
	var merged []string
	if slices.Contains(all, sender) {
		merged = append(merged, sender)
	}
	for _, address := range all {
		if !slices.Contains(merged, address) {
			merged = append(merged, address)
		}
	}
	return merged
}

// rotateTo returns a rotation of addresses in which a cursor with the value at points to the first of them.
func rotateTo(addresses []string, at uint32) []string {
	cut := len(addresses) - int(at)%len(addresses)
	return slices.Concat(addresses[cut:], addresses[:cut])
}
