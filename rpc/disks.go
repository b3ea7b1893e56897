package rpc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// LeftDisks manages the left-behind disks of this host.
type LeftDisks interface {
	ListLeft() ([]*logv1.LeftDisk, error)
	// AttachLeft uses a left-behind disk as the data of a newly created volume.
	AttachLeft(ctx context.Context, id, volume string) error
	DeleteLeft(id string) error
}

// leftPath is where nodes ask each other for left-behind disks: GET lists, POST makes a
// volume, DELETE deletes.
const (
	leftPath         = "/blixard.internal/v1/left"
	leftTimeout      = 10 * time.Second
	maxLeftListBytes = 16 << 20
)

// serveLeft handles another node's request about left-behind disks.
func (s *Server) serveLeft(w http.ResponseWriter, r *http.Request) {
	list, err := s.leftDisksLocal(r.Context(), r.Method, r.URL.Query())
	if err != nil {
		http.Error(w, err.Error(), http.StatusConflict)
		return
	}
	_, _ = w.Write(logv1.Encode(list)) // a caller that is gone asks again
}

// leftDisksLocal lists, attaches or deletes left-behind disks of this host, depending on method.
func (s *Server) leftDisksLocal(ctx context.Context, method string, q url.Values) (*logv1.LeftDisks, error) {
	if s.cfg.LeftDisks == nil {
		return &logv1.LeftDisks{}, nil
	}
	switch method {
	case http.MethodPost:
		return &logv1.LeftDisks{}, s.cfg.LeftDisks.AttachLeft(ctx, q.Get("id"), q.Get("volume"))
	case http.MethodDelete:
		return &logv1.LeftDisks{}, s.cfg.LeftDisks.DeleteLeft(q.Get("id"))
	}
	list, err := s.cfg.LeftDisks.ListLeft()
	return &logv1.LeftDisks{Disks: list}, err
}

// leftDisksOnHost runs leftDisksLocal on a host.
func (s *Server) leftDisksOnHost(ctx context.Context, host *logv1.Node, method string, q url.Values) (*logv1.LeftDisks, error) {
	if host.Id == s.cfg.Backend.Status().Identity.ID {
		return s.leftDisksLocal(ctx, method, q)
	}
	resp, err := s.askHost(ctx, method, host, leftPath, q, nil)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(io.LimitReader(resp.Body, maxLeftListBytes))
	if err != nil {
		return nil, err
	}
	list := &logv1.LeftDisks{}
	return list, proto.Unmarshal(b, list)
}

// disks manages the left-behind disks of all hosts.
type disks struct{ *Server }

// listLeftDisks asks every host for its left-behind disks, and returns the hosts that did not answer.
func (s disks) listLeftDisks(ctx context.Context) (list []*logv1.LeftDisk, hosts map[string]*logv1.Node, silent []string, err error) {
	view, err := s.readState(ctx, true)
	if err != nil {
		return nil, nil, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, leftTimeout)
	defer cancel()
	hosts = map[string]*logv1.Node{}
	var mu sync.Mutex
	var wait sync.WaitGroup
	view.Nodes(func(n *logv1.Node) bool {
		if n.Host == nil {
			return true
		}
		hosts[n.Name] = n
		wait.Go(func() {
			here, err := s.leftDisksOnHost(ctx, n, http.MethodGet, nil)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				silent = append(silent, n.Name)
				return
			}
			for _, d := range here.Disks {
				d.Node = n.Name
				list = append(list, d)
			}
		})
		return true
	})
	wait.Wait()
	slices.SortFunc(list, func(a, b *logv1.LeftDisk) int { return strings.Compare(a.Node+"\x00"+a.Id, b.Node+"\x00"+b.Id) })
	slices.Sort(silent)
	return list, hosts, silent, nil
}

// findDisk returns the left-behind disk with an id, and its host.
func (s disks) findDisk(ctx context.Context, id string) (*logv1.LeftDisk, *logv1.Node, error) {
	list, hosts, silent, err := s.listLeftDisks(ctx)
	if err != nil {
		return nil, nil, err
	}
	for _, d := range list {
		if d.Id == id {
			return d, hosts[d.Node], nil
		}
	}
	why := fmt.Sprintf("no host has a left-behind disk with the id %q", id)
	if len(silent) > 0 {
		why += "; " + strings.Join(silent, " and ") + " did not respond"
	}
	return nil, nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "id", why, "'blixard disk list --left' shows the ids")
}

func (s disks) attachDisk(ctx context.Context, m *blixardv1.AttachLeftDiskRequest) (*logv1.ClusterVolume, error) {
	d, host, err := s.findDisk(ctx, m.Id)
	if err != nil {
		return nil, err
	}
	if d.Format == logv1.VolumeFormat_VOLUME_FORMAT_UNSPECIFIED {
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "id", fmt.Sprintf("%s is a directory and can't become a volume", d.Id), fmt.Sprintf("copy its files from %s on %s", d.Path, d.Node))
	}
	spec := &logv1.VolumeSpec{SizeMib: d.SizeMib, Format: d.Format}
	if err := refusalError(vmspec.ValidateVolume(m.Volume, spec)); err != nil {
		return nil, err
	}
	resp, _, err := s.submitMutation(ctx, m.RequestId, &logv1.Command{Op: &logv1.Command_CreateVolume{
		CreateVolume: &logv1.CreateVolumeOp{Name: m.Volume, Spec: spec, Host: host.Name, Written: true}}})
	if err != nil {
		return nil, err
	}
	v := resp.GetVolume()
	_, err = s.leftDisksOnHost(ctx, host, http.MethodPost, url.Values{"id": {d.Id}, "volume": {v.Uid}})
	var unanswered *apierr.Refusal
	if err != nil && !errors.As(err, &unanswered) {
		// The host has reported a failure, so the volume is empty. Without a response, the volume is kept,
		// because it may have the only copy.
		undo, end := context.WithTimeout(context.WithoutCancel(ctx), leftTimeout)
		defer end()
		_, _, _ = s.submitMutation(undo, "", &logv1.Command{Op: &logv1.Command_DeleteVolume{DeleteVolume: &logv1.DeleteVolumeOp{Name: v.GetName(), Uid: v.GetUid()}}})
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "id", "the disk was not attached: "+err.Error(), "'blixard disk list --left' shows it")
	}
	if err == nil {
		v, err = volumes(s).awaitCreated(ctx, v)
	}
	if err != nil {
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_NO_QUORUM, "", fmt.Sprintf("the volume %s may or may not have the disk: %v", m.Volume, err), "'blixard volume get "+m.Volume+"' shows it")
	}
	return v, nil
}
