package daemon

import (
	"context"
	"errors"
	"os"
	"path/filepath"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/bolt"
	"github.com/blixard/blixard/core/loop"
)

// The functions in this file start and replace the node of a daemon. Once the daemon serves requests, their callers
// hold lifecycleMu. The database is opened again for each node, because it reports its writes to that node's inbox.

// diskReserve is space that the database keeps for itself, in bytes. VMs can fill the disk, and the daemon must still be
// able to delete them.
const diskReserve = 64 << 20

// openDisk opens and locks the database. The results are its content, and the inbox for the node that will write to it.
func (d *daemon) openDisk() (core.DiskContents, *loop.Inbox, error) {
	in := loop.NewInbox()
	disk, image, err := bolt.Open(filepath.Join(d.cfg.DataDir, DatabaseFile), bolt.Options{
		Wrote:   func(w core.Wrote) { in.Put(w) },
		Failed:  d.reportFatal,
		Took:    d.metrics.observeWrite,
		Reserve: diskReserve,
	})
	if err != nil {
		return image, nil, explainOpenError(d.cfg.DataDir, err)
	}

	d.disk = disk
	return image, in, nil
}

// explainOpenError adds the remedy to an error of [bolt.Open] if the database belongs to another daemon or version.
func explainOpenError(dataDir string, err error) error {
	f := &failure.Failure{Code: failure.ExitError, What: "can't use the data directory " + dataDir}
	switch {
	case errors.Is(err, bolt.ErrInUse):
		f.What = "another daemon uses the data directory " + dataDir
		f.Next = "stop the other daemon ('systemctl stop blixard' if it is the service), or use another --data-dir"
	case errors.Is(err, bolt.ErrUnknownFormat):
		f.Next = "the database is unchanged: start the version of Blixard that has written it"
	default:
		return err
	}

	f.Why = err.Error()
	if cause := errors.Unwrap(err); cause != nil {
		f.Why = cause.Error() // without the advice of package bolt
	}
	return f
}

// closeDisk closes the database. The daemon has none afterwards, also after an error.
func (d *daemon) closeDisk() error {
	err := d.disk.Close()
	d.disk = nil
	return err
}

// reopenDisk is closeDisk followed by openDisk.
func (d *daemon) reopenDisk() (core.DiskContents, *loop.Inbox, error) {
	if err := d.closeDisk(); err != nil {
		return core.DiskContents{}, nil, err
	}
	return d.openDisk()
}

// startNode starts the node. From then on, only that node writes to the disk.
func (d *daemon) startNode(id core.Identity, image core.DiskContents, in *loop.Inbox) error {
	live, err := newLiveNode(d, id, image, in)
	if err != nil {
		return err
	}
	d.live.Store(live)
	d.behind.Store(nil)

	if id.Server {
		if err := d.renewCertificate(context.Background()); err != nil {
			d.log.Warn("failed to renew this node's certificate", "error", err)
		}
	}
	return nil
}

// startStoredNode opens the disk again, and starts its node. An error ends the daemon.
func (d *daemon) startStoredNode() (err error) {
	defer func() {
		if err != nil {
			d.reportFatal(err)
		}
	}()

	image, in, err := d.reopenDisk()
	if err != nil {
		return err
	}
	id, _, err := core.ReadIdentity(image)
	if err != nil {
		return err
	}
	return d.startNode(id, image, in)
}

// enterCluster writes the node's first batch to disk, and then starts the node as a restart would.
func (d *daemon) enterCluster(first core.Batch) error {
	d.disk.Write(first)
	if err := d.startStoredNode(); err != nil {
		return err
	}

	_ = os.Remove(d.joinIDFile()) // otherwise openCredentials removes it at the next start
	return nil
}

// reenterCluster stops the old node, which may be nil, and starts the node with a new first batch. VMs
// keep running.
func (d *daemon) reenterCluster(old *liveNode, first core.Batch) error {
	if old != nil {
		if err := d.retireNode(old); err != nil {
			return err
		}
	}
	return d.enterCluster(first)
}

// retireNode stops a node, and opens the disk again for the next one. VMs keep running. An error ends the daemon.
func (d *daemon) retireNode(old *liveNode) error {
	d.live.Store(nil)
	old.stopNode()
	old.close()

	if _, _, err := d.reopenDisk(); err != nil {
		d.reportFatal(err)
		return err
	}
	return nil
}

// runs reports whether live is still the node of this daemon.
func (d *daemon) runs(live *liveNode) bool { return !d.ended && d.live.Load() == live }
