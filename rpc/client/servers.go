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
	follows bool
	kept    []string
	report  func([]string)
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

var plainAddress = regexp.MustCompile(`^([\w.-]+|\[[\w:.%-]+\]):\d{1,5}$`)

// learnServers uses the servers in an answer. Only TLS proves that the sender is a server of this
// cluster: a Unix socket may belong to another one.
func (c *Client) learnServers(resp *http.Response) {
	header := resp.Header.Get(ServersHeader)
	from := resp.Request.URL
	if header == "" || from.Scheme != "https" || resp.StatusCode != http.StatusOK {
		return
	}
	l := &c.servers
	l.mu.Lock()
	defer l.mu.Unlock()
	l.leader.named = resp.Header.Get(LeaderHeader)
	if !l.follows && l.report == nil || header == l.header && from.Host == l.sender {
		return
	}
	named := slices.DeleteFunc(strings.Split(header, ","), func(a string) bool { return !plainAddress.MatchString(a) })
	if len(named) == 0 {
		return
	}
	var list []string
	for _, a := range slices.Concat([]string{from.Host}, l.kept, named) {
		if !slices.Contains(list, a) && (slices.Contains(named, a) || slices.Contains(l.kept, a)) {
			list = append(list, a)
		}
	}
	if l.report != nil {
		l.report(list)
	}
	if l.follows && header != l.header { // rotated, so that the cursor stays at the sender
		cut := len(list) - int(c.cursor.at.Load())%len(list)
		l.list.Store(new(slices.Concat(list[cut:], list[:cut])))
	}
	l.header = header
	l.sender = from.Host
}
