package client

import (
	"context"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
)

// LeaderHeader has the address of the leader. Only followers set it, and only together with ServersHeader.
const LeaderHeader = "Blixard-Leader"

const (
	// firstProbePause is the time between the first two probes of one server. Each further pause is twice as long.
	firstProbePause = 10 * time.Second
	// probeLifetime is how long the client relies on the success of a probe.
	probeLifetime = 5 * time.Second
)

// leaderSearch is what a client has learned about the leader. The mutex of serverList protects it.
type leaderSearch struct {
	// named is LeaderHeader of the last answer.
	named string
	// probed is the address of the last probe. The next probe of that address waits until pause has passed.
	probed   string
	probedAt time.Time
	pause    time.Duration
	// confirmedAt is when probed responded as the leader. The zero value means that it has not, or that the client has moved.
	confirmedAt time.Time
}

// approachLeader is called before each change. A change of a VM moves the client to the leader, once a
// probe in the background has reached it. So an unreachable leader delays no call.
//
// The client moves before a change, so that later stale reads find its result. Other changes may
// depend on their server, as the steps of an eviction do.
func (c *Client) approachLeader(procedure string) {
	if !strings.HasPrefix(procedure, "/"+blixardv1connect.VMServiceName+"/") {
		return
	}

	c.servers.mu.Lock()
	defer c.servers.mu.Unlock()
	search := &c.servers.leader
	servers := c.servers.get()
	at := c.cursor.at.Load()

	// The client calls only the addresses in its list.
	leaderIndex := slices.Index(servers, search.named)
	if leaderIndex < 0 {
		return
	}
	currentIndex := int(at) % len(servers)
	if leaderIndex == currentIndex {
		return
	}

	switch {
	case search.named != search.probed: // a new leader
		search.pause = firstProbePause
	case time.Since(search.confirmedAt) < probeLifetime:
		stepsForward := len(servers) + leaderIndex - currentIndex
		c.cursor.at.CompareAndSwap(at, at+uint32(stepsForward))
		search.confirmedAt = time.Time{}
		return
	case time.Since(search.probedAt) < search.pause:
		return
	default: // the last probe of this leader has failed, or is too old
		search.pause *= 2
	}

	search.probed = search.named
	search.probedAt = time.Now()
	search.confirmedAt = time.Time{}
	go c.probeLeader(search.named)
}

// probeLeader records whether a server responds as the leader.
func (c *Client) probeLeader(address string) {
	if !c.respondsAsLeader(address) {
		return
	}

	c.servers.mu.Lock()
	defer c.servers.mu.Unlock()
	if search := &c.servers.leader; search.probed == address { // a probe of another address may have begun
		search.confirmedAt = time.Now()
	}
}

// respondsAsLeader reports whether a server accepts this client, has a quorum, and names no other leader.
func (c *Client) respondsAsLeader(address string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), c.ResponseTimeout)
	defer cancel()

	url := "https://" + address + blixardv1connect.ClusterServiceGetRevisionProcedure
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url, nil)
	if err != nil {
		return false
	}
	req.Header.Set("Content-Type", "application/proto")
	if c.bearer != "" {
		req.Header.Set("Authorization", "Bearer "+c.bearer)
	}

	resp, err := c.http.RoundTrip(req)
	if err != nil {
		return false
	}
	defer resp.Body.Close()
	// After the whole body is read, the next change can use the connection.
	const maxBody = 1 << 10
	_, _ = io.CopyN(io.Discard, resp.Body, maxBody)

	hasQuorum := resp.Header.Get(ServersHeader) != ""
	namesOtherLeader := resp.Header.Get(LeaderHeader) != ""
	return resp.StatusCode == http.StatusOK && hasQuorum && !namesOtherLeader
}
