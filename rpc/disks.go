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

// LeftDisks is where the left-behind disks of this host are.
type LeftDisks interface {
	ListLeft() ([]*logv1.LeftDisk, error)
	// AttachLeft makes an ordered volume of a left-behind disk.
	AttachLeft(ctx context.Context, id, volume string) error
	DeleteLeft(id string) error
}

// leftPath is where nodes ask each other for left-behind disks: GET lists, POST makes a
// volume, DELETE deletes.
const (
	leftPath    = "/blixard.internal/v1/left"
	leftTimeout = 10 * time.Second
	mostLeft    = 16 << 20
)

// serveLeft answers another node.
func (s *Server) serveLeft(w http.ResponseWriter, r *http.Request) {
	list, err := s.leftHere(r.Context(), r.Method, r.URL.Query())
	if err != nil {
		http.Error(w, err.Error(), http.StatusConflict)
		return
	}
	_, _ = w.Write(logv1.Encode(list)) // a caller that is gone asks again
}

// leftHere lists the left-behind disks of this host, or does something with one.
func (s *Server) leftHere(ctx context.Context, method string, q url.Values) (*logv1.LeftDisks, error) {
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

// leftAt does on a host what leftHere does here.
func (s *Server) leftAt(ctx context.Context, host *logv1.Node, method string, q url.Values) (*logv1.LeftDisks, error) {
	if host.Id == s.cfg.Backend.Status().Identity.ID {
		return s.leftHere(ctx, method, q)
	}
	resp, err := s.askHost(ctx, method, host, leftPath, q, nil)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(io.LimitReader(resp.Body, mostLeft))
	if err != nil {
		return nil, err
	}
	list := &logv1.LeftDisks{}
	return list, proto.Unmarshal(b, list)
}

// disks manages the left-behind disks of all hosts.
type disks struct{ *Server }

// left asks every host for its left-behind disks, and returns the hosts that did not answer.
func (s disks) left(ctx context.Context) (list []*logv1.LeftDisk, hosts map[string]*logv1.Node, silent []string, err error) {
	view, err := s.read(ctx, true)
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
			here, err := s.leftAt(ctx, n, http.MethodGet, nil)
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

// find returns the left-behind disk with an id, and its host.
func (s disks) find(ctx context.Context, id string) (*logv1.LeftDisk, *logv1.Node, error) {
	list, hosts, silent, err := s.left(ctx)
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

func (s disks) attach(ctx context.Context, m *blixardv1.AttachLeftDiskRequest) (*logv1.ClusterVolume, error) {
	d, host, err := s.find(ctx, m.Id)
	if err != nil {
		return nil, err
	}
	if d.Format == logv1.VolumeFormat_VOLUME_FORMAT_UNSPECIFIED {
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "id", fmt.Sprintf("%s is a directory and can't become a volume", d.Id), fmt.Sprintf("copy its files from %s on %s", d.Path, d.Node))
	}
	spec := &logv1.VolumeSpec{SizeMib: d.SizeMib, Format: d.Format}
	if err := check(vmspec.ValidateVolume(m.Volume, spec)); err != nil {
		return nil, err
	}
	resp, _, err := s.mutate(ctx, m.RequestId, &logv1.Command{Op: &logv1.Command_CreateVolume{
		CreateVolume: &logv1.CreateVolumeOp{Name: m.Volume, Spec: spec, Host: host.Name, Written: true}}})
	if err != nil {
		return nil, err
	}
	v := resp.GetVolume()
	_, err = s.leftAt(ctx, host, http.MethodPost, url.Values{"id": {d.Id}, "volume": {v.Uid}})
	var unanswered *apierr.Refusal
	if err != nil && !errors.As(err, &unanswered) {
		// The host has said that it did not do it. Without an answer the volume may have the
		// only copy, and stays.
		undo, end := context.WithTimeout(context.WithoutCancel(ctx), leftTimeout)
		defer end()
		_, _, _ = s.mutate(undo, "", &logv1.Command{Op: &logv1.Command_DeleteVolume{DeleteVolume: &logv1.DeleteVolumeOp{Name: v.GetName(), Uid: v.GetUid()}}})
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "id", "the disk was not attached: "+err.Error(), "'blixard disk list --left' shows it")
	}
	if err == nil {
		v, err = volumes(s).made(ctx, v)
	}
	if err != nil {
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_NO_QUORUM, "", fmt.Sprintf("the volume %s may or may not have the disk: %v", m.Volume, err), "'blixard volume get "+m.Volume+"' shows it")
	}
	return v, nil
}
