package rpc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/blixard/blixard/rpc/peer"
)

// A live migration uses its own connection. Like a peer connection, it begins as an HTTP Upgrade on
// the API port, between two nodes of one cluster. Afterwards it carries the hypervisors' opaque
// bytes in both directions, with TCP's flow control, until either side closes it.
//
//	source host ── Upgrade: VM, migration, machine ──► target host
//	            ◄── 101, or the error ──

// Arrivals receives incoming live migrations.
type Arrivals interface {
	// Admit accepts or rejects a migration. The returned function receives the guest, and closes the
	// stream when the transfer has succeeded or failed.
	Admit(ctx context.Context, p peer.Passage) (func(ctx context.Context, from peer.Stream) error, error)
}

// servePassage receives a migrating guest from another node.
func (s *Server) servePassage(w http.ResponseWriter, r *http.Request) {
	self := s.cfg.Backend.Status().Identity
	from := callerOf(r.Context()).Node.GetId()
	migration, errMigration := strconv.ParseUint(r.URL.Query().Get("migration"), 10, 64)
	shape, errShape := url.QueryUnescape(r.Header.Get(peer.HeadShape))
	p := peer.Passage{Node: from, UID: r.URL.Query().Get("uid"), Migration: migration, Shape: shape, Disk: r.URL.Query().Get("disk")}
	switch {
	case r.Header.Get("Upgrade") != p.Protocol():
		http.Error(w, "this path is for guests that move: it requires Upgrade: "+p.Protocol(), http.StatusUpgradeRequired)
		return
	case s.cfg.Arrivals == nil || self.ClusterID == "":
		http.Error(w, "this node does not run VMs (started with --role server)", http.StatusServiceUnavailable)
		return
	case r.Header.Get(peer.HeadCluster) != self.ClusterID || r.Header.Get(peer.HeadTo) != strconv.FormatUint(self.ID, 10):
		http.Error(w, fmt.Sprintf("this is node %d, and the request is for another node or cluster", self.ID), http.StatusMisdirectedRequest)
		return
	case errors.Join(errMigration, errShape) != nil || len(shape) > peer.MaxShape:
		http.Error(w, "the headers do not name the guest", http.StatusBadRequest)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), peer.PassageAdmit)
	take, err := s.cfg.Arrivals.Admit(ctx, p)
	cancel()
	if err != nil {
		http.Error(w, err.Error(), http.StatusConflict)
		return
	}
	conn, rw, err := http.NewResponseController(w).Hijack()
	if err != nil {
		s.cfg.Log.Warn("can't receive a guest", "err", err)
		http.Error(w, "the transfer of a guest needs HTTP/1.1", http.StatusHTTPVersionNotSupported)
		ended, cancel := context.WithCancel(context.Background())
		cancel()
		_ = take(ended, nothing{})
		return
	}
	conn.SetDeadline(time.Time{})
	stream := peer.PassageOf{Halved: conn.(peer.Halved), In: rw.Reader}
	if _, err := io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: "+p.Protocol()+"\r\n\r\n"); err != nil {
		conn.Close()
	}
	// If this node stops, the transfer is cancelled and the guest continues on the source host.
	if err := take(s.stopping, stream); err != nil {
		s.cfg.Log.Info("the transfer of a guest ended", "from", from, "uid", p.UID, "migration", migration, "disk", p.Disk, "err", err)
	}
}

// nothing is a stream that has ended.
type nothing struct{}

func (nothing) Read([]byte) (int, error)         { return 0, io.EOF }
func (nothing) Write([]byte) (int, error)        { return 0, io.ErrClosedPipe }
func (nothing) Close() error                     { return nil }
func (nothing) CloseWrite() error                { return nil }
func (nothing) SetWriteDeadline(time.Time) error { return nil }
