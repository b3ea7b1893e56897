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
	"github.com/blixard/blixard/vmm/ctxtime"
)

const (
	defaultRecording = 30 * time.Second
	maxRecording     = 10 * time.Minute
	// pprofBinary is the value of pprof's argument debug for the binary format.
	pprofBinary = 0
)

func (s service) ReadProfile(ctx context.Context, req *hostv1.ReadProfileRequest, stream *connect.ServerStream[hostv1.Chunk]) error {
	return sendProfile(ctx, req.Request, func(data []byte) error { return stream.Send(&hostv1.Chunk{Data: data}) })
}

// Profile sends a profile of a node's daemon in chunks, and empty chunks as heartbeats. An error of send is returned as it is.
func (c *Client) Profile(ctx context.Context, n *logv1.Node, req *blixardv1.ProfileNodeRequest, send func([]byte) error) error {
	if c.isSelf(n) {
		return sendProfile(ctx, req, send)
	}

	var sendErr error // is not a failure of the node
	err := c.relayProfile(ctx, n, req, func(data []byte) error {
		sendErr = send(data)
		return sendErr
	})
	if sendErr != nil {
		return sendErr
	}
	if apierr.Code(err) != 0 {
		return cause(err)
	}
	return callError(n, err)
}

// relayProfile passes each chunk of another node's profile to send.
func (c *Client) relayProfile(ctx context.Context, node *logv1.Node, req *blixardv1.ProfileNodeRequest, send func([]byte) error) error {
	stream, err := openStream(ctx, c.service(node.Address, noObject).ReadProfile, &hostv1.ReadProfileRequest{Request: req})
	if err != nil {
		return err
	}
	defer stream.Close()

	for {
		part, err := stream.next()
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		if err := send(part.Data); err != nil {
			return err
		}
	}
}

// sendProfile sends a profile of this process, and heartbeats until it is complete.
func sendProfile(ctx context.Context, req *blixardv1.ProfileNodeRequest, send func([]byte) error) error {
	collect := func(ctx context.Context) (*bytes.Buffer, error) {
		var profile bytes.Buffer
		err := writeProfile(ctx, req, &profile)
		return &profile, err
	}
	beat := func() error { return send(nil) }
	profile, err := chunk.Await(ctx, collect, beat)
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
	kind := req.GetKind()
	switch kind {
	case "cpu", "mutex", "block":
		return recordProfile(ctx, req, w)
	case "heap", "allocs", "goroutine":
		if req.Duration != nil {
			return apierr.Invalid("duration", "the profile "+kind+" shows one moment", "leave the duration out")
		}
		if kind != "goroutine" {
			runtime.GC() // the numbers are those of the last collection
		}
		return pprof.Lookup(kind).WriteTo(w, pprofBinary)
	}
	return apierr.Invalid("kind", fmt.Sprintf("%.40q is not a kind of profile", kind), "use cpu, mutex, block, heap, allocs or goroutine")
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

	if !ctxtime.Sleep(ctx, duration) {
		return ctx.Err()
	}

	if req.Kind == "cpu" {
		return nil // StopCPUProfile writes the profile
	}
	return pprof.Lookup(req.Kind).WriteTo(w, pprofBinary)
}
