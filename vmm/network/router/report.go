package router

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/links"
	"github.com/blixard/blixard/vmm/network/listeners"
	"github.com/blixard/blixard/vmm/network/tunnel"
)

// The limits of a logv1.HostNetwork.
const (
	maxAddresses = 64
	maxRoutes    = 256
	maxDetail    = 200
)

// routesInterval is the time between two looks at the machine's routes, which can be many.
const routesInterval = 10 * time.Second

// report completes the backend's report, and passes it on if it is new. problem may be nil.
func (c *Client) report(r *logv1.HostNetwork, problem error) {
	r.Mode = c.cfg.Mode
	r.PublicKey = tunnel.PublicKey(c.cfg.Key)
	r.Port = uint32(c.state.Table.Port())

	r.Detail = c.detail(r.Detail, problem)
	c.nameOwners(r.PortConflicts)

	// The last addresses and routes remain if they can't be read now.
	r.Addresses = c.reported.GetAddresses()
	if addresses, err := links.Addresses(); err == nil {
		r.Addresses = sortedTexts(addresses[:min(len(addresses), maxAddresses)])
	}

	r.Routes = c.reported.GetRoutes()
	addressesChanged := !slices.Equal(r.Addresses, c.reported.GetAddresses())
	if addressesChanged || time.Since(c.routesAt) > routesInterval {
		if routes, err := links.Routes(); err == nil {
			r.Routes = routes[:min(len(routes), maxRoutes)]
			c.routesAt = time.Now()
		}
	}

	if !proto.Equal(r, c.reported) {
		c.reported = r
		c.cfg.Report(r)
	}
}

// nameOwners replaces the sockets in conflicts by their programs, which the router has no right to look up.
func (c *Client) nameOwners(conflicts []*logv1.PortConflict) {
	owners := map[uint32]string{}
	for _, conflict := range conflicts {
		inode := conflict.SocketInode
		if inode == 0 {
			continue
		}

		// Owner reads the open files of all processes, so its result is kept for the next call.
		owners[inode] = c.owners[inode]
		if owners[inode] == "" {
			owners[inode] = strings.ToValidUTF8(listeners.Owner(inode), "?")
		}
		conflict.Program = owners[inode]
		conflict.SocketInode = 0
	}
	c.owners = owners
}

// detail returns HostNetwork.detail: the first line of the problem, or else Config.Detail, or else the backend's text.
func (c *Client) detail(ofBackend string, problem error) string {
	text := ofBackend
	if problem != nil {
		text, _, _ = strings.Cut(problem.Error(), "\n")
	} else if c.cfg.Detail != "" {
		text = c.cfg.Detail
	}

	if len(text) > maxDetail {
		text = text[:maxDetail]
	}
	return strings.ToValidUTF8(text, "") // the cut may have split a character
}

func sortedTexts(addresses []netip.Prefix) (list []string) {
	for _, a := range addresses {
		list = append(list, a.String())
	}
	slices.Sort(list)
	return list
}
