package nixstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"connectrpc.com/connect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
)

// Upload describes the transfer of a closure to a host of a cluster.
type Upload struct {
	// StorePath is a derivation or a built runner.
	StorePath string
	// Node is the name of the host. If it is empty, the cluster chooses a host, and prefers one with the labels in Require.
	Node    string
	Require map[string]string
	// Progress is called often, and never by two goroutines at once. It may be nil.
	Progress func(Progress)
}

// Progress is the state of an upload.
type Progress struct {
	// Node is the name of the host.
	Node string
	// Paths counts the closure, and MissingPaths the part that is sent.
	Paths, MissingPaths int
	// SentBytes grows to MissingBytes. Both count before the compression.
	SentBytes, MissingBytes uint64
}

// stallTimeout is how long the cluster may accept no data, or take for its response. The host may have other transfers
// before this one, and checks and syncs its store at the end.
const stallTimeout = 10 * time.Minute

// Upload sends the paths of a closure that a host lacks. The host then keeps the closure for a day.
func (s Store) Upload(ctx context.Context, flakes blixardv1connect.FlakeServiceClient, u Upload) (Progress, error) {
	closure, err := s.Closure(ctx, u.StorePath)
	if err != nil {
		return Progress{}, err
	}

	for attempt := 1; ; attempt++ {
		up := &uploader{Upload: u, store: s, flakes: flakes, progress: Progress{Node: u.Node, Paths: len(closure)}}
		err := up.run(ctx, closure)
		if connect.CodeOf(err) != connect.CodeAborted || attempt == Attempts {
			return up.progress, err
		}
	}
}

// uploader is one attempt of an upload.
type uploader struct {
	Upload
	store    Store
	flakes   blixardv1connect.FlakeServiceClient
	progress Progress
}

func (u *uploader) run(ctx context.Context, closure []string) error {
	missing, err := u.findMissing(ctx, closure)
	if err != nil {
		return err
	}

	u.progress.MissingPaths = len(missing)
	u.progress.MissingBytes, err = u.store.Size(ctx, missing)
	if err != nil {
		return err
	}
	u.countSent(0)

	// An upload without paths still has the host keep the closure.
	return u.send(ctx, missing)
}

// findMissing returns the paths that the host lacks, and records the host's name.
func (u *uploader) findMissing(ctx context.Context, closure []string) (missing []string, _ error) {
	isMissing := map[string]bool{}
	for paths := range slices.Chunk(closure, PathsPerMessage) {
		resp, err := u.flakes.FindMissingPaths(ctx, &blixardv1.FindMissingPathsRequest{Node: u.progress.Node, Require: u.Require, Paths: paths})
		if err != nil {
			return nil, err
		}

		u.progress.Node = resp.Node
		for _, path := range resp.MissingPaths {
			isMissing[path] = true
		}
	}

	// The response only selects from the closure. Otherwise a host could request any path of this store.
	for _, path := range closure {
		if isMissing[path] {
			missing = append(missing, path)
		}
	}
	return missing, nil
}

func (u *uploader) countSent(bytes int) {
	// An export is a little larger than its paths.
	u.progress.SentBytes = min(u.progress.SentBytes+uint64(bytes), u.progress.MissingBytes)
	if u.Progress != nil {
		u.Progress(u.progress)
	}
}

func (u *uploader) send(ctx context.Context, paths []string) error {
	errStalled := connect.NewError(connect.CodeUnavailable, fmt.Errorf("the upload to %s has made no progress for %s", u.progress.Node, stallTimeout))
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watchdog := time.AfterFunc(stallTimeout, func() { cancel(errStalled) })
	defer watchdog.Stop()

	stream, err := u.flakes.UploadClosure(ctx)
	if err != nil {
		return err
	}

	header := &blixardv1.UploadClosureHeader{Node: u.progress.Node, StorePath: u.StorePath}
	sendErr := stream.Send(&blixardv1.UploadClosureRequest{Part: &blixardv1.UploadClosureRequest_Header{Header: header}})
	sendData := writerFunc(func(data []byte) error {
		watchdog.Reset(stallTimeout)
		if sendErr == nil {
			sendErr = stream.Send(&blixardv1.UploadClosureRequest{Part: &blixardv1.UploadClosureRequest_Data{Data: data}})
		}
		return sendErr
	})
	exportErr := Compress(sendData, func(w io.Writer) error {
		return u.store.Export(ctx, paths, writerFunc(func(data []byte) error {
			u.countSent(len(data))
			_, err := w.Write(data)
			return err
		}))
	})

	// The response has the cause of a failed send. After a failed export, it shows only that data are missing.
	_, err = stream.CloseAndReceive()
	switch {
	case err != nil && errors.Is(context.Cause(ctx), errStalled):
		return errStalled
	case exportErr != nil && sendErr == nil:
		return exportErr
	}
	return err
}

type writerFunc func([]byte) error

func (write writerFunc) Write(data []byte) (int, error) {
	if err := write(data); err != nil {
		return 0, err
	}
	return len(data), nil
}
