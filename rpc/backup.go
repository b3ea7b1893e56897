package rpc

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"io"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// backupPart is how much of a backup one message carries.
const backupPart = 256 << 10

// sendBackup sends the state of the cluster.
func (s clusterService) sendBackup(ctx context.Context, stale bool, send func([]byte) error) error {
	view, err := s.readState(ctx, stale)
	if err != nil {
		return err
	}
	w := bufio.NewWriterSize(writerFunc(func(p []byte) (int, error) { return len(p), send(p) }), backupPart)
	header := &logv1.BackupHeader{CreateTime: timestamppb.Now(), Version: s.cfg.Version}
	return errors.Join(view.WriteBackup(w, header), w.Flush())
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

// restoreBackup reads a backup, and makes this node the first server of its cluster.
func (s clusterService) restoreBackup(ctx context.Context, stream *connect.ClientStream[blixardv1.RestoreClusterRequest]) (*blixardv1.RestoreClusterResponse, error) {
	hostsOff := false
	r := &restoring{next: func() ([]byte, error) {
		if !stream.Receive() {
			return nil, cmp.Or(stream.Err(), io.EOF)
		}
		hostsOff = hostsOff || stream.Msg().HostsOff
		return stream.Msg().Data, nil
	}}
	_, state, err := cluster.ReadBackup(r)
	switch {
	case r.err != nil && r.err != io.EOF:
		return nil, r.err
	case err != nil:
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "data", err.Error(), "use a complete file written by 'blixard cluster backup'")
	}
	vms := uint32(0)
	state.VMs("", func(*logv1.VM) bool {
		vms++
		return true
	})
	wait, err := s.cfg.Backend.Restore(ctx, state, hostsOff)
	if err != nil {
		return nil, err
	}
	return &blixardv1.RestoreClusterResponse{Cluster: s.describeCluster(), VmCount: vms, Wait: durationpb.New(wait)}, nil
}

// restoring reads the data of a backup, which next returns in pieces, and io.EOF after the last one.
type restoring struct {
	next func() ([]byte, error)
	rest []byte
	err  error
}

func (r *restoring) Read(p []byte) (int, error) {
	for len(r.rest) == 0 && r.err == nil {
		r.rest, r.err = r.next()
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	if n == 0 && len(p) > 0 {
		return 0, r.err
	}
	return n, nil
}
