package daemon

import (
	"errors"
	"fmt"
	"net"
	"path/filepath"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/rpc/apierr"
)

// A daemon whose program is older than its cluster can't run its node. The daemon still serves its Unix socket,
// because the way back from an upgrade is a restore or a rejoin with the node's identity. A node that the
// restored cluster lacks needs an invitation. Other nodes get no answer, so a restore finds no old server.

// stayBehind records that a node can't run, and reports whether err is the cause of that.
func (d *daemon) stayBehind(id core.Identity, err error) bool {
	behind, ok := errors.AsType[*cluster.BehindError](err)
	if !ok {
		return false
	}

	const advice = "install the newer version again; or return to this one with 'blixard cluster restore FILE' on one server, " +
		"and 'blixard cluster rejoin ADDRESS' on each other node"
	message := behind.Error()

	d.hidesPort.Store(true)
	d.behind.Store(&core.Status{Identity: id, Behind: apierr.Behind(message, advice)})
	d.log.Error("this node takes no part in the cluster; its VMs run until their leases expire", "why", message, "next", advice)
	return true
}

// handleLoopError ends the daemon, unless the node has only found a newer cluster version in its log or in a Grant.
func (d *daemon) handleLoopError(live *liveNode) {
	if !errors.Is(live.loop.err, core.ErrBehind) {
		d.reportFatal(d.explainOutdated(live.loop.err))
		return
	}

	d.lifecycleMu.Lock()
	defer d.lifecycleMu.Unlock()
	if d.runs(live) {
		d.stayBehind(live.loop.status.Load().Identity, live.loop.err)
		_ = d.retireNode(live) // an error ends the daemon
	}
}

// explainOutdated adds the next step to core.ErrOutdated, and returns other errors unchanged.
func (d *daemon) explainOutdated(err error) error {
	if !errors.Is(err, core.ErrOutdated) {
		return err
	}

	name := d.Status().Identity.Name
	database := filepath.Join(d.cfg.DataDir, DatabaseFile)
	return &failure.Failure{
		Code: failure.ExitError,
		What: fmt.Sprintf("the data directory %s is an outdated clone of the server %s", d.cfg.DataDir, name),
		Why:  core.ErrOutdated.Error(),
		Next: fmt.Sprintf("use the newer data directory; if it is gone, run 'blixard node remove --lost %s', delete %s, and join as a new node",
			name, database),
	}
}

// errNoNode returns why the daemon has no node.
func (d *daemon) errNoNode() error {
	if st := d.behind.Load(); st != nil {
		return st.Behind
	}
	return errNoCluster
}

// nodePort is a listener that closes each connection while the node is behind, except during a join or rejoin.
type nodePort struct {
	net.Listener
	d *daemon
}

func (p nodePort) Accept() (net.Conn, error) {
	for {
		conn, err := p.Listener.Accept()
		if err != nil || !p.isHidden() {
			return conn, err
		}
		conn.Close()
	}
}

func (p nodePort) isHidden() bool {
	if p.d.behind.Load() == nil {
		return false
	}
	return p.d.hidesPort.Load() && !p.d.rejoining.Load()
}
