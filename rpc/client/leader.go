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
	l := &c.servers.leader
	list := c.servers.get()
	at := c.cursor.at.Load()
	i := slices.Index(list, l.named)
	if i < 0 || i == int(at)%len(list) {
		return
	}
	switch {
	case l.named != l.probed:
		l.pause = firstProbePause
	case time.Since(l.confirmedAt) < probeLifetime:
		c.cursor.at.CompareAndSwap(at, at+uint32(len(list)+i-int(at)%len(list)))
		l.confirmedAt = time.Time{}
		return
	case time.Since(l.probedAt) < l.pause:
		return
	default:
		l.pause *= 2
	}
	l.probed = l.named
	l.probedAt = time.Now()
	l.confirmedAt = time.Time{}
	go c.probeLeader(l.named)
}

// probeLeader records whether a server accepts this client, has a quorum, and names no other leader.
func (c *Client) probeLeader(address string) {
	ctx, cancel := context.WithTimeout(context.Background(), c.ResponseTimeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+address+blixardv1connect.ClusterServiceGetRevisionProcedure, nil)
	if err != nil {
		return
	}
	r.Header.Set("Content-Type", "application/proto")
	if c.bearer != "" {
		r.Header.Set("Authorization", "Bearer "+c.bearer)
	}
	resp, err := c.http.RoundTrip(r)
	if err != nil {
		return
	}
	io.CopyN(io.Discard, resp.Body, 1<<10) // the next change can use the connection
	resp.Body.Close()
	c.servers.mu.Lock()
	defer c.servers.mu.Unlock()
	leads := resp.StatusCode == http.StatusOK && resp.Header.Get(ServersHeader) != "" && resp.Header.Get(LeaderHeader) == ""
	if l := &c.servers.leader; leads && l.probed == address {
		l.confirmedAt = time.Now()
	}
}
