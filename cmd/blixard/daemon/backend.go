package daemon

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/log/v1/logv1connect"
	"github.com/blixard/blixard/rpc"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/peer"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/runner"
)

// The daemon implements rpc.Backend and rpc.Logs by delegating to its node.

var errNoCluster = &apierr.Refusal{Detail: &logv1.Error{
	Code:    logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION,
	Message: "this node is not in a cluster",
	Advice:  "run 'blixard cluster init' to create a cluster, or 'blixard cluster join TOKEN' to join one"}}

func (d *daemon) Do(ctx context.Context, cmd *logv1.Command) (*logv1.Response, error) {
	w := d.world.Load()
	if w == nil {
		return nil, errNoCluster
	}
	r, err := w.callNode(ctx, w.loop, core.Request{Command: cmd})
	return r.Response, err
}

func (d *daemon) Read(ctx context.Context, stale bool) (*cluster.State, error) {
	w := d.world.Load()
	if w == nil {
		return nil, errNoCluster
	}
	r, err := w.callNode(ctx, w.loop, core.Request{Stale: stale})
	return r.View, err
}

func (d *daemon) One(ctx context.Context, name string, stale bool) (*cluster.One, error) {
	w := d.world.Load()
	if w == nil {
		return nil, errNoCluster
	}
	r, err := w.callNode(ctx, w.loop, core.Request{Stale: stale, VM: name})
	return r.One, err
}

func (d *daemon) Await(ctx context.Context, after uint64) (*cluster.State, error) {
	w := d.world.Load()
	if w == nil {
		return nil, errNoCluster
	}
	r, err := w.callNode(ctx, w.loop, core.Request{After: after})
	return r.View, err
}

func (d *daemon) Status() core.Status {
	if w := d.world.Load(); w != nil {
		return *w.loop.status.Load()
	}
	return core.Status{Identity: d.self}
}

func (d *daemon) Logs(ctx context.Context, q rpc.LogQuery) (rpc.Log, error) {
	w := d.world.Load()
	if w == nil || w.host == nil {
		return nil, fs.ErrNotExist
	}
	open := w.host.Logs
	if q.Build {
		open = w.host.BuildLogs
	}
	r, err := open(ctx, q.UID, q.Follow, q.Tail)
	switch {
	case errors.Is(err, runner.ErrNoLog):
		return nil, fs.ErrNotExist // as rpc.Logs requires
	case err != nil:
		return nil, err
	case q.Position != "":
		r.Resume(q.Position)
	}
	return r, nil
}

// Admit implements rpc.Arrivals.
func (d *daemon) Admit(ctx context.Context, p peer.Passage) (func(context.Context, peer.Stream) error, error) {
	w := d.world.Load()
	if w == nil || w.host == nil {
		return nil, errors.New("this node does not run VMs (started with --role server)")
	}
	take, err := w.host.Admit(ctx, runner.MigrationStream(p))
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context, from peer.Stream) error { return take(ctx, from) }, nil
}

// ReadDisk and the next three methods implement rpc.Disks.
func (d *daemon) ReadDisk(ctx context.Context, volume, vm, disk string, send func(*logv1.VolumeData) error) error {
	w := d.world.Load()
	if w == nil || w.host == nil {
		return errors.New("this node does not run VMs (started with --role server)")
	}
	return w.host.ReadDisk(ctx, volume, vm, disk, send)
}

func (d *daemon) WriteVolume(ctx context.Context, volume string, next func() (*logv1.VolumeData, error)) error {
	w := d.world.Load()
	if w == nil || w.host == nil {
		return errors.New("this node does not run VMs (started with --role server)")
	}
	return w.host.WriteVolume(ctx, volume, next)
}

func (d *daemon) ReadSnapshot(ctx context.Context, snapshot string, send func(*logv1.VolumeData) error) error {
	w := d.world.Load()
	if w == nil || w.host == nil {
		return errors.New("this node does not run VMs (started with --role server)")
	}
	return w.host.ReadSnapshot(ctx, snapshot, send)
}

func (d *daemon) WriteSnapshot(ctx context.Context, snapshot string, next func() (*logv1.VolumeData, error)) (*logv1.SnapshotImage, error) {
	w := d.world.Load()
	if w == nil || w.host == nil {
		return nil, errors.New("this node does not run VMs (started with --role server)")
	}
	return w.host.WriteSnapshot(ctx, snapshot, next)
}

// ListLeft and the next two methods implement rpc.LeftDisks.
func (d *daemon) ListLeft() ([]*logv1.LeftDisk, error) {
	w := d.world.Load()
	if w == nil || w.host == nil {
		return nil, nil
	}
	return w.host.ListLeftovers()
}

func (d *daemon) AttachLeft(ctx context.Context, id, volume string) error {
	w := d.world.Load()
	if w == nil || w.host == nil {
		return errors.New("this node does not run VMs")
	}
	return w.host.AttachLeftover(ctx, id, volume)
}

func (d *daemon) DeleteLeft(id string) error {
	w := d.world.Load()
	if w == nil || w.host == nil {
		return errors.New("this node does not run VMs")
	}
	return w.host.DeleteLeftover(id)
}

// Export implements rpc.Closures.
func (d *daemon) Export(ctx context.Context, storePath string, to io.Writer) error {
	w := d.world.Load()
	if w == nil || w.builder == nil {
		return fs.ErrNotExist
	}
	err := w.builder.Export(ctx, storePath, to)
	if errors.Is(err, nix.ErrNotHeld) {
		return fs.ErrNotExist
	}
	return err
}

func (d *daemon) Init(ctx context.Context, settings *logv1.Settings, ca *logv1.Authority) error {
	d.lifecycleMu.Lock()
	defer d.lifecycleMu.Unlock()
	if err := d.checkNotMember(); err != nil {
		return err
	}
	if !d.self.Server {
		return failedPrecondition("the first node of a cluster must be a server, and this node is not one", "serve --role server --role host")
	}
	if err := d.keyring.EnsureSecret(); err != nil {
		return err
	}
	id := d.self
	id.ClusterID, id.Generation, id.ID = newClusterID(), 1, cluster.FirstID
	batch, err := core.Found(id, settings, ca, readTime(bootClock{}))
	if err != nil {
		return &apierr.Refusal{Detail: &logv1.Error{Code: logv1.ErrorCode_ERROR_CODE_INVALID,
			Message: err.Error(), Advice: "correct the settings", Field: "settings"}}
	}
	if err := d.enterCluster(batch); err != nil {
		return err
	}
	return d.awaitLeader(ctx)
}

// initAlone creates the cluster of a node that no other node can reach.
func (d *daemon) initAlone() error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	ca, err := rpc.NewAuthority("")
	if err != nil {
		return err
	}
	return d.Init(ctx, &logv1.Settings{VcpuOvercommitMilli: 4000}, ca)
}

func (d *daemon) Join(ctx context.Context, invitation *mtls.Token, advertise string) error {
	d.lifecycleMu.Lock()
	defer d.lifecycleMu.Unlock()
	if err := d.checkNotMember(); err != nil {
		return err
	}
	if err := d.openPort(advertise, invitation.Addresses[0]); err != nil {
		return err
	}
	if IsLoopback(d.self.Address) && !IsLoopback(invitation.Addresses[0]) {
		return failedPrecondition("the servers can't reach this node at "+d.self.Address, "restart the node with --listen HOST:PORT")
	}
	if err := writeDurably(d.joinIDFile(), ""); err != nil {
		return err
	}
	c := client.Dial(invitation.Addresses, d.tls.WithToken(invitation))
	defer c.Close()
	r, err := client.Service(c, logv1connect.NewMemberServiceClient).AddMember(ctx, &logv1.AddMemberRequest{
		Name: d.self.Name, AnyName: d.cfg.AnyName, Address: d.self.Address,
		Server: d.self.Server, Host: d.self.Host, Level: cluster.Level})
	if err != nil {
		return notAdmitted(strings.Join(invitation.Addresses, ", "), err)
	}
	batch, err := d.takeAdmission(d.self, r)
	if err != nil {
		return err
	}
	d.self.Name = r.Name
	return d.enterCluster(batch)
}

// notAdmitted returns why a server did not admit this node.
func notAdmitted(server string, err error) error {
	if detail, _ := apierr.Refused(err); detail != nil {
		return &apierr.Refusal{Detail: detail}
	}
	// Not UNAVAILABLE, which would mean that this node could not be asked.
	return failedPrecondition(fmt.Sprintf("cannot ask %s to admit this node: %v", server, errors.Unwrap(err)),
		"check that a server of the cluster listens there, and that no firewall blocks the port; then try again")
}

func (d *daemon) checkNotMember() error {
	switch w := d.world.Load(); {
	case d.ended:
		return context.Canceled
	case w != nil:
		return failedPrecondition("this node is already in the cluster "+w.loop.status.Load().Identity.ClusterID,
			"'blixard cluster status' shows the cluster; to join another one, start the node with an empty data directory")
	}
	return nil
}

func failedPrecondition(message, advice string) error {
	return &apierr.Refusal{Detail: &logv1.Error{
		Code: logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, Message: message, Advice: advice}}
}

// enterCluster writes the node's first batch to disk, and then starts the node as a restart would.
func (d *daemon) enterCluster(first core.Batch) error {
	d.disk.Write(first)
	err := d.disk.Close()
	d.disk = nil
	var image core.Image
	var in *inbox
	if err == nil {
		image, in, err = d.openDisk()
	}
	if err == nil {
		var id core.Identity
		if id, _, err = core.ReadIdentity(image); err == nil {
			err = d.startNode(id, image, in)
		}
	}
	if err != nil {
		d.reportFatal(err)
		return err
	}
	os.Remove(d.joinIDFile())
	return nil
}

// awaitLeader waits until the node has a leader, so that the client's next request succeeds.
func (d *daemon) awaitLeader(ctx context.Context) error {
	for d.Status().Leader == 0 {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(10 * time.Millisecond):
		}
	}
	return nil
}

func newClusterID() string {
	var b [16]byte
	rand.Read(b[:]) // never fails
	return hex.EncodeToString(b[:])
}
