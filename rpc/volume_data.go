package rpc

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/peer"
)

// Disks reads and writes the content of this host's disks and snapshots.
type Disks interface {
	// ReadDisk sends the content of a volume or, if volume is empty, of a VM's disk. The data is valid
	// only if ReadDisk returns nil.
	ReadDisk(ctx context.Context, volume, vm, disk string, send func(*logv1.VolumeData) error) error
	// WriteVolume atomically fills a newly created volume with the data that next returns.
	WriteVolume(ctx context.Context, volume string, next func() (*logv1.VolumeData, error)) error
	// ReadSnapshot sends the files of a snapshot. WriteSnapshot atomically creates a snapshot from such
	// files.
	ReadSnapshot(ctx context.Context, snapshot string, send func(*logv1.VolumeData) error) error
	WriteSnapshot(ctx context.Context, snapshot string, next func() (*logv1.VolumeData, error)) (*logv1.SnapshotImage, error)
}

// Disks travel between nodes as frames. The first byte of a frame is its kind, and the rest is a
// VolumeData or an error text.
const (
	diskPath = "/blixard.internal/v1/disk"

	diskPart     = 0
	diskFailed   = 1
	maxPartBytes = 512 << 10
	// diskStalled is how long the other node may take to send or receive one part.
	diskStalled = 2 * time.Minute
)

// serveDisk reads a disk of this host for another node, or writes one.
func (s *Server) serveDisk(w http.ResponseWriter, r *http.Request) {
	if s.cfg.Disks == nil {
		http.Error(w, "this node does not run VMs (started with --role server)", http.StatusNotFound)
		return
	}
	q, control := r.URL.Query(), http.NewResponseController(w)
	if r.Method == http.MethodPost {
		in := bufio.NewReader(r.Body)
		image, err := s.writeLocalData(r.Context(), q, func() (*logv1.VolumeData, error) {
			control.SetReadDeadline(time.Now().Add(diskStalled))
			return readPart(in)
		})
		if err != nil {
			http.Error(w, err.Error(), http.StatusConflict)
		} else if image != nil {
			_, _ = w.Write(logv1.Encode(image)) // a disconnected caller retries
		}
		return
	}
	write := func(kind byte, b []byte) error {
		control.SetWriteDeadline(time.Now().Add(diskStalled))
		if _, err := w.Write(peer.AppendFrame(nil, append([]byte{kind}, b...))); err != nil {
			return err
		}
		return control.Flush()
	}
	err := s.readLocalData(r.Context(), q, func(p *logv1.VolumeData) error {
		return write(diskPart, logv1.Encode(p))
	})
	if err != nil {
		_ = write(diskFailed, []byte(err.Error())) // fails only if the caller has disconnected
	}
}

// readLocalData sends the volume, VM disk or snapshot of this host that q names.
func (s *Server) readLocalData(ctx context.Context, q url.Values, send func(*logv1.VolumeData) error) error {
	if uid := q.Get("snapshot"); uid != "" {
		return s.cfg.Disks.ReadSnapshot(ctx, uid, send)
	}
	return s.cfg.Disks.ReadDisk(ctx, q.Get("volume"), q.Get("vm"), q.Get("disk"), send)
}

// writeLocalData writes the volume or snapshot that q names. The image is nil for a volume.
func (s *Server) writeLocalData(ctx context.Context, q url.Values, next func() (*logv1.VolumeData, error)) (*logv1.SnapshotImage, error) {
	if uid := q.Get("snapshot"); uid != "" {
		return s.cfg.Disks.WriteSnapshot(ctx, uid, next)
	}
	return nil, s.cfg.Disks.WriteVolume(ctx, q.Get("volume"), next)
}

// readPart reads one part of a disk, and returns io.EOF after the last one.
func readPart(r io.Reader) (*logv1.VolumeData, error) {
	var buf bytes.Buffer
	if err := peer.ReadFrame(r, &buf, maxPartBytes); err != nil {
		return nil, err
	}
	b := buf.Bytes()
	switch {
	case len(b) > 0 && b[0] == diskFailed:
		return nil, errors.New(string(b[1:]))
	case len(b) == 0 || b[0] != diskPart:
		return nil, errors.New("unknown kind of frame")
	}
	p := &logv1.VolumeData{}
	return p, proto.Unmarshal(b[1:], p)
}

// readDisk sends the content of a volume, or of a disk that belongs to a VM.
func (s volumes) readDisk(ctx context.Context, volume, vm, disk string, send func(*logv1.VolumeData) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(s.stopping, func() { cancel(s.stoppingError()) })()
	q, host, err := s.locateDisk(ctx, volume, vm, disk)
	if err != nil {
		return err
	}
	err = s.readFromHost(ctx, host, q, send)
	if err == nil || connect.CodeOf(err) != connect.CodeUnknown {
		return err
	}
	return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "", err.Error(), "stop or pause the VM that uses the disk, and repeat the command; 'blixard node get "+host.Name+"' shows its host")
}

// locateDisk returns the host of a disk, and the query that names the disk there.
func (s volumes) locateDisk(ctx context.Context, volume, name, disk string) (url.Values, *logv1.Node, error) {
	if name == "" {
		view, v, err := findNamed(ctx, s.Server, volume, false, (*cluster.State).Volume, text.VolumeNotFound)
		if err != nil {
			return nil, nil, err
		}
		if host := view.Node(v.NodeId); host != nil && v.Status.GetMade() {
			return url.Values{"volume": {v.Uid}}, host, nil
		}
		return nil, nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "", "the volume "+v.Name+" is on no host: "+v.Status.GetMessage(), "")
	}
	if err := refusalError(vmspec.ValidateName(name)); err != nil {
		return nil, nil, err
	}
	view, err := s.readState(ctx, false)
	if err != nil {
		return nil, nil, err
	}
	vm := view.VM(name)
	host := view.Node(vm.GetPlacement().GetNodeId())
	has := slices.ContainsFunc(vm.GetSpec().GetImage().GetDisks(), func(d *logv1.Disk) bool { return d.Name == disk }) ||
		slices.ContainsFunc(vm.GetDisks(), func(d *logv1.VMDisk) bool { return d.Name == disk }) // of an earlier spec
	if has && host != nil {
		return url.Values{"vm": {vm.Uid}, "disk": {disk}}, host, nil
	}
	return nil, nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "", fmt.Sprintf("there is no disk %q of a VM %q on any host", disk, name), "'blixard vm get "+name+" -o yaml' shows its disks")
}

// readFromHost runs readLocalData on a host.
func (s *Server) readFromHost(ctx context.Context, host *logv1.Node, q url.Values, send func(*logv1.VolumeData) error) error {
	if host.Id == s.cfg.Backend.Status().Identity.ID && s.cfg.Disks != nil {
		return s.readLocalData(ctx, q, send)
	}
	resp, err := s.askHost(ctx, http.MethodGet, host, diskPath, q, nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	in := bufio.NewReaderSize(resp.Body, 64<<10)
	for {
		p, err := readPart(in)
		if errors.Is(err, io.EOF) {
			return nil // the data has its own end marker, so the client detects truncation
		}
		if err != nil {
			return fmt.Errorf("on %s: %w", host.Name, err)
		}
		if err := send(p); err != nil {
			return err
		}
	}
}

// askHost sends an internal request to a host. Any status except OK is returned as an error.
func (s *Server) askHost(ctx context.Context, method string, host *logv1.Node, path string, q url.Values, body io.Reader) (*http.Response, error) {
	u := url.URL{Scheme: s.cfg.TLS.Scheme(), Host: host.Address, Path: path, RawQuery: q.Encode()}
	req, err := http.NewRequestWithContext(ctx, method, u.String(), body)
	if err != nil {
		return nil, err
	}
	resp, err := s.nodeClient.Do(req)
	if err != nil {
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_NO_QUORUM, "", fmt.Sprintf("can't reach the host %s (%s): %v", host.Name, host.Address, errors.Unwrap(err)), "see 'blixard node get "+host.Name+"'")
	}
	if resp.StatusCode == http.StatusOK {
		return resp, nil
	}
	defer resp.Body.Close()
	why, _ := io.ReadAll(io.LimitReader(resp.Body, 1000))
	return nil, fmt.Errorf("%s: %s", host.Name, bytes.TrimSpace(why))
}

// volumeReportTimeout is how long a host may take to report an uploaded volume.
const volumeReportTimeout = time.Minute

// volumeWrite is a volume that is created with content.
type volumeWrite struct {
	requestID, name, host string
	vmSpec                *logv1.VMSpec
	session               uint64
}

// writeVolume creates a volume with the content that next returns, which begins with a header.
func (s volumes) writeVolume(ctx context.Context, opts *volumeWrite, next func() (*logv1.VolumeData, error)) (*logv1.ClusterVolume, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(s.stopping, func() { cancel(s.stoppingError()) })()
	first, err := next()
	if err != nil {
		return nil, err
	}
	h := first.GetHeader()
	spec := &logv1.VolumeSpec{SizeMib: h.SizeMib, Format: h.Format}
	if err := refusalError(vmspec.ValidateVolume(opts.name, spec)); err != nil {
		return nil, err
	}
	resp, _, err := s.submitMutation(ctx, opts.requestID, &logv1.Command{Session: opts.session, Op: &logv1.Command_CreateVolume{CreateVolume: &logv1.CreateVolumeOp{
		Name: opts.name, Spec: spec, Host: opts.host, Written: true, Beside: opts.vmSpec}}})
	if err != nil {
		return nil, err
	}
	v := resp.GetVolume()
	if err = s.sendToHost(ctx, v, prependPart(first, next)); err == nil {
		if v, err = s.awaitCreated(ctx, v); err == nil {
			return v, nil
		}
	}
	// Delete the incomplete volume. If that fails, the volume stays listed as being created, and can be
	// deleted by name.
	undo, end := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer end()
	_, _, _ = s.submitMutation(undo, "", &logv1.Command{Op: &logv1.Command_DeleteVolume{DeleteVolume: &logv1.DeleteVolumeOp{Name: v.GetName(), Uid: v.GetUid()}}})
	var r *apierr.Refusal
	if errors.As(err, &r) {
		return nil, err
	}
	return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "", fmt.Sprintf("the volume %s was not written: %v", opts.name, err), "correct the cause, and run the command again")
}

// prependPart returns a function that returns first, and then the parts of next.
func prependPart(first *logv1.VolumeData, next func() (*logv1.VolumeData, error)) func() (*logv1.VolumeData, error) {
	return func() (*logv1.VolumeData, error) {
		if p := first; p != nil {
			first = nil
			return p, nil
		}
		return next()
	}
}

// sendToHost copies the data of a volume to its host.
func (s volumes) sendToHost(ctx context.Context, v *logv1.ClusterVolume, next func() (*logv1.VolumeData, error)) error {
	view, err := s.readState(ctx, true)
	if err != nil {
		return err
	}
	host := view.Node(v.NodeId)
	if host == nil {
		return errors.New("its host was removed")
	}
	_, err = s.writeToHost(ctx, host, url.Values{"volume": {v.Uid}}, next)
	return err
}

// writeToHost runs writeLocalData on a host.
func (s *Server) writeToHost(ctx context.Context, host *logv1.Node, q url.Values, next func() (*logv1.VolumeData, error)) (*logv1.SnapshotImage, error) {
	if host.Id == s.cfg.Backend.Status().Identity.ID && s.cfg.Disks != nil {
		return s.writeLocalData(ctx, q, next)
	}
	out, in := io.Pipe()
	go func() {
		for {
			p, err := next()
			if err != nil {
				if !errors.Is(err, io.EOF) {
					err = errors.Join(err, errors.New("the connection was interrupted"))
				}
				in.CloseWithError(err)
				return
			}
			if _, err := in.Write(peer.AppendFrame(nil, append([]byte{diskPart}, logv1.Encode(p)...))); err != nil {
				return // the response has the error
			}
		}
	}()
	defer out.CloseWithError(io.ErrClosedPipe)
	resp, err := s.askHost(ctx, http.MethodPost, host, diskPath, q, out)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(io.LimitReader(resp.Body, 1<<16))
	if err != nil || len(b) == 0 {
		return nil, err
	}
	image := &logv1.SnapshotImage{}
	return image, proto.Unmarshal(b, image)
}

// awaitCreated waits until the host's report that it has a volume is in the state.
func (s volumes) awaitCreated(ctx context.Context, v *logv1.ClusterVolume) (*logv1.ClusterVolume, error) {
	for end := time.Now().Add(volumeReportTimeout); ; {
		view, err := s.readState(ctx, true)
		if err != nil {
			return v, err
		}
		if is := view.VolumeByUID(v.Uid); is == nil || is.Status.GetMade() || time.Now().After(end) {
			if is.GetStatus().GetMade() {
				return is, nil
			}
			return v, errors.New("its host has not confirmed the upload")
		}
		select {
		case <-ctx.Done():
			return v, context.Cause(ctx)
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// volumes reads and writes the content of volumes.
type volumes struct{ *Server }
