package hostapi

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/access"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
)

// A live migration is not a Connect call. The connection begins as an HTTP Upgrade, and then carries
// the hypervisors' opaque bytes in both directions, with TCP's flow control. Each side closes its own
// direction. A bidirectional Connect stream takes three times the CPU time: see docs/benchmarks.md.
//
//	source host ── Upgrade: VM, migration, machine ──► target host
//	            ◄── 101, or the error ──
const (
	migrationProtocol = "blixard-migration-v1"
	clusterHeader     = "Blixard-Cluster"
	targetHeader      = "Blixard-To"
	shapeHeader       = "Blixard-Shape"

	maxShape = 16 << 10
	// admitTimeout is how long the target may take to accept a transfer, and dialTimeout how long to connect.
	admitTimeout = 10 * time.Second
	dialTimeout  = 2 * time.Second
)

// Migrations is a host's part in the migrations of other hosts.
type Migrations interface {
	// AdmitTransfer accepts or rejects a transfer to this host. The returned function receives the data,
	// and closes the stream when the transfer has succeeded or failed.
	AdmitTransfer(context.Context, Transfer) (receive func(context.Context, Stream) error, err error)
	// ExportVolume writes a volume of a VM that has stopped for an offline migration.
	ExportVolume(ctx context.Context, uid string, migration uint64, volume string, w io.Writer) error
}

// Transfer describes one stream of a live migration: the memory or a disk of a guest.
type Transfer struct {
	// Node and Address identify the other host.
	Node      uint64
	Address   string
	UID       string
	Migration uint64
	// Shape describes the virtual machine on the source, so that the target can check compatibility.
	Shape string
	// Disk names the disk to transfer, and is empty for the memory.
	Disk string
}

// Stream is the connection of a Transfer. Each direction can be closed separately.
type Stream interface {
	io.ReadWriteCloser
	CloseWrite() error
	SetWriteDeadline(time.Time) error
}

// upgraded is a Stream that reads through a buffer, which may have data after the HTTP header.
type upgraded struct {
	Stream
	in *bufio.Reader
}

func (u upgraded) Read(b []byte) (int, error) { return u.in.Read(b) }

// OpenTransfer opens a transfer to another host, and returns after that host has accepted it.
func (c *Client) OpenTransfer(ctx context.Context, t Transfer) (Stream, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout+admitTimeout)
	defer cancel()
	query := url.Values{"uid": {t.UID}, "migration": {strconv.FormatUint(t.Migration, 10)}, "disk": {t.Disk}}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, c.url(t.Address)+gate.MigrationPath+"?"+query.Encode(), nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Connection", "Upgrade")
	req.Header.Set("Upgrade", migrationProtocol)
	req.Header.Set(clusterHeader, c.store.Identity().ClusterID)
	req.Header.Set(targetHeader, strconv.FormatUint(t.Node, 10))
	req.Header.Set(shapeHeader, url.QueryEscape(t.Shape))
	req.Header.Set(gate.ObjectHeader, access.MigrationObject(t.UID, t.Migration))
	if req, err = c.gate.WithTicket(req); err != nil {
		return nil, err
	}
	conn, err := c.tls.Dial(req.Context(), t.Address, "http/1.1")
	if err != nil {
		return nil, fmt.Errorf("can't reach the host %s: %w", t.Address, err)
	}
	in, err := requestUpgrade(ctx, conn, req)
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("the host %s rejected the migration: %w", t.Address, err)
	}
	return upgraded{conn.(Stream), in}, nil
}

// requestUpgrade sends an Upgrade request, and returns a reader for the data after the response
// header.
func requestUpgrade(ctx context.Context, conn net.Conn, req *http.Request) (*bufio.Reader, error) {
	deadline, _ := ctx.Deadline()
	conn.SetDeadline(deadline)
	defer conn.SetDeadline(time.Time{})
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if err := req.Write(conn); err != nil {
		return nil, err
	}
	in := bufio.NewReader(conn)
	resp, err := http.ReadResponse(in, req)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode != http.StatusSwitchingProtocols {
		return nil, statusError(resp)
	}
	return in, nil
}

// TransferHandler serves gate.MigrationPath on the target host.
type TransferHandler struct {
	Store      backend.Store
	Migrations Migrations
	// Stopping ends when the node stops. A transfer is then cancelled, and the guest continues on the source host.
	Stopping context.Context
	Log      *slog.Logger
}

func (h TransferHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	t, status, err := h.parseTransfer(r)
	if err != nil {
		http.Error(w, err.Error(), status)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), admitTimeout)
	receive, err := h.Migrations.AdmitTransfer(ctx, t)
	cancel()
	if err != nil {
		http.Error(w, err.Error(), http.StatusConflict)
		return
	}
	conn, rw, err := http.NewResponseController(w).Hijack()
	if err != nil {
		h.Log.Warn("can't receive a guest", "err", err)
		http.Error(w, "the transfer of a guest needs HTTP/1.1", http.StatusHTTPVersionNotSupported)
		_ = receive(ctx, closedStream{}) // ctx has ended, so this only releases what was admitted
		return
	}
	conn.SetDeadline(time.Time{})
	if _, err := io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: "+migrationProtocol+"\r\n\r\n"); err != nil {
		conn.Close()
	}
	if err := receive(h.Stopping, upgraded{conn.(Stream), rw.Reader}); err != nil {
		h.Log.Info("the transfer of a guest ended", "from", t.Node, "uid", t.UID, "migration", t.Migration, "disk", t.Disk, "err", err)
	}
}

// parseTransfer returns the transfer in a request, or an error with its HTTP status.
func (h TransferHandler) parseTransfer(r *http.Request) (t Transfer, status int, err error) {
	self := h.Store.Identity()
	query := r.URL.Query()
	migration, migrationErr := strconv.ParseUint(query.Get("migration"), 10, 64)
	shape, shapeErr := url.QueryUnescape(r.Header.Get(shapeHeader))
	t = Transfer{Node: gate.CallerOf(r.Context()).Node.GetId(), UID: query.Get("uid"), Migration: migration, Shape: shape, Disk: query.Get("disk")}
	switch {
	case r.Header.Get("Upgrade") != migrationProtocol:
		return t, http.StatusUpgradeRequired, errors.New("this path is for live migrations, and requires Upgrade: " + migrationProtocol)
	case r.Header.Get(clusterHeader) != self.ClusterID || r.Header.Get(targetHeader) != strconv.FormatUint(self.ID, 10):
		return t, http.StatusMisdirectedRequest, fmt.Errorf("this is node %d, and the request is for another node or cluster", self.ID)
	case migrationErr != nil || shapeErr != nil || len(shape) > maxShape:
		return t, http.StatusBadRequest, errors.New("the headers do not name the guest")
	}
	return t, http.StatusForbidden, gate.RequireObject(r.Context(), access.MigrationObject(t.UID, t.Migration))
}

// closedStream is a Stream that has ended.
type closedStream struct{}

func (closedStream) Read([]byte) (int, error) { return 0, io.EOF }

func (closedStream) Write([]byte) (int, error) { return 0, io.ErrClosedPipe }

func (closedStream) Close() error { return nil }

func (closedStream) CloseWrite() error { return nil }

func (closedStream) SetWriteDeadline(time.Time) error { return nil }

func (s service) ReadMovingVolume(ctx context.Context, req *hostv1.ReadMovingVolumeRequest, stream *connect.ServerStream[hostv1.Chunk]) error {
	if err := gate.RequireObject(ctx, access.MigrationObject(req.VmUid, req.MigrationId)); err != nil {
		return err
	}
	return sendExport(ctx, stream, func(ctx context.Context, w io.Writer) error {
		return s.host.Migrations.ExportVolume(ctx, req.VmUid, req.MigrationId, req.VolumeUid, w)
	})
}

// OpenVolume opens the stream of Migrations.ExportVolume at another host.
func (c *Client) OpenVolume(ctx context.Context, address, uid string, migration uint64, volume string) (io.ReadCloser, error) {
	service := c.service(address, access.MigrationObject(uid, migration))
	request := &hostv1.ReadMovingVolumeRequest{VmUid: uid, MigrationId: migration, VolumeUid: volume}
	return openExport(ctx, service.ReadMovingVolume, request, address, "the disk")
}
