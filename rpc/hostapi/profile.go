package hostapi

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"runtime"
	"runtime/pprof"
	"slices"
	"sync"
	"time"

	"connectrpc.com/connect"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/chunk"
)

const (
	defaultRecording = 30 * time.Second
	maxRecording     = 10 * time.Minute
)

func (s service) ReadProfile(ctx context.Context, req *hostv1.ReadProfileRequest, stream *connect.ServerStream[hostv1.Chunk]) error {
	return sendProfile(ctx, req.Request, func(data []byte) error { return stream.Send(&hostv1.Chunk{Data: data}) })
}

// Profile sends a profile of a node's daemon in chunks, and empty chunks as heartbeats.
func (c *Client) Profile(ctx context.Context, n *logv1.Node, req *blixardv1.ProfileNodeRequest, send func([]byte) error) error {
	if c.isSelf(n) {
		return sendProfile(ctx, req, send)
	}
	r, err := openStream(ctx, c.service(n.Address, "").ReadProfile, &hostv1.ReadProfileRequest{Request: req})
	if err == nil {
		defer r.Close()
	}
	for err == nil {
		var m *hostv1.Chunk
		if m, err = r.next(); err == nil {
			err = send(m.Data)
		}
	}
	switch {
	case err == io.EOF:
		return nil
	case apierr.Code(err) != 0:
		return cause(err)
	}
	return callError(n, err)
}

func sendProfile(ctx context.Context, req *blixardv1.ProfileNodeRequest, send func([]byte) error) error {
	profile, err := chunk.Await(ctx, func(ctx context.Context) (*bytes.Buffer, error) {
		var b bytes.Buffer
		return &b, writeProfile(ctx, req, &b)
	}, func() error { return send(nil) })
	if err != nil {
		return err
	}
	for data := range slices.Chunk(profile.Bytes(), chunk.Size) {
		if err := send(data); err != nil {
			return err
		}
	}
	return nil
}

func writeProfile(ctx context.Context, req *blixardv1.ProfileNodeRequest, w io.Writer) error {
	switch kind := req.GetKind(); kind {
	case "cpu", "mutex", "block":
		return recordProfile(ctx, req, w)
	case "heap", "allocs", "goroutine":
		if req.Duration != nil {
			return apierr.Invalid("duration", "the profile "+kind+" shows one moment", "leave the duration out")
		}
		if kind != "goroutine" {
			runtime.GC() // the numbers are those of the last collection
		}
		return pprof.Lookup(kind).WriteTo(w, 0)
	}
	return apierr.Invalid("kind", fmt.Sprintf("%.40q is not a kind of profile", req.GetKind()), "use cpu, mutex, block, heap, allocs or goroutine")
}

// recording is held while a profile is recorded, because the profilers belong to the whole process.
var recording sync.Mutex

// recordProfile turns a profiler on for the duration of a request. Otherwise the profilers cost nothing.
func recordProfile(ctx context.Context, req *blixardv1.ProfileNodeRequest, w io.Writer) error {
	duration := defaultRecording
	if req.Duration != nil {
		duration = req.Duration.AsDuration()
	}
	if duration <= 0 || duration > maxRecording {
		return apierr.Invalid("duration", duration.String()+" is out of range", "use more than 0, and at most 10 min")
	}
	if !recording.TryLock() {
		return apierr.FailedPrecondition(req.Name+" is recording another profile", "try again when that one has ended")
	}
	defer recording.Unlock()
	switch req.Kind {
	case "cpu":
		if err := pprof.StartCPUProfile(w); err != nil {
			return err
		}
		defer pprof.StopCPUProfile()
	case "mutex":
		runtime.SetMutexProfileFraction(1)
		defer runtime.SetMutexProfileFraction(0)
	case "block":
		runtime.SetBlockProfileRate(int(10 * time.Microsecond))
		defer runtime.SetBlockProfileRate(0)
	}
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(duration):
	}
	if req.Kind == "cpu" {
		return nil // StopCPUProfile writes the profile
	}
	return pprof.Lookup(req.Kind).WriteTo(w, 0)
}
