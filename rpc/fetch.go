package rpc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"connectrpc.com/connect"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/log/v1/logv1connect"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
)

// Fetcher opens artifacts that other nodes hold.
type Fetcher struct {
	tls  *mtls.TLS
	http *http.Client
}

// Fetcher returns a Fetcher with the key and the tickets of this node.
func (s *Server) Fetcher() *Fetcher { return &Fetcher{tls: s.cfg.TLS, http: s.nodeClient} }

// fetchIdleTimeout is how long a download may receive no data.
const fetchIdleTimeout = 15 * time.Second

// Fetch opens the artifact at the first address of its source that answers.
// Nothing is verified here: the store does that.
func (f *Fetcher) Fetch(ctx context.Context, source *logv1.ArtifactSource) (io.ReadCloser, error) {
	errs := []error{fmt.Errorf("fetch %s", source.GetArtifact().GetDigest())}
	for _, address := range source.GetAddresses() {
		r, err := f.openDownload(ctx, address, source.GetArtifact().GetDigest())
		if err == nil {
			return r, nil
		}
		errs = append(errs, fmt.Errorf("%s: %w", address, err))
	}
	if len(source.GetAddresses()) == 0 {
		errs = append(errs, errors.New("no node has it: upload it again"))
	}
	return nil, errors.Join(errs...)
}

func (f *Fetcher) openDownload(ctx context.Context, address, digest string) (io.ReadCloser, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	d := &download{cancel: cancel}
	d.watchdog = time.AfterFunc(fetchIdleTimeout, func() { cancel(fmt.Errorf("received no data for %s", fetchIdleTimeout)) })
	d.ctx = ctx
	c := logv1connect.NewArtifactServiceClient(f.http, f.tls.Scheme()+"://"+address, client.Plain())
	ctx, call := connect.NewClientContext(ctx)
	call.RequestHeader().Set(imageHeader, digest)
	stream, err := c.Download(ctx, &logv1.DownloadRequest{Digest: digest})
	if err != nil {
		d.Close()
		return nil, err
	}
	d.stream = stream
	// The first message shows whether the node has the artifact.
	if d.fillBuffer(); d.err != nil && d.err != io.EOF {
		d.Close()
		return nil, d.err
	}
	return d, nil
}

// download reads the data of a Download stream.
type download struct {
	ctx      context.Context
	cancel   context.CancelCauseFunc
	watchdog *time.Timer
	stream   *connect.ServerStreamForClient[logv1.DownloadResponse]
	rest     []byte
	err      error
}

func (d *download) fillBuffer() {
	defer d.watchdog.Stop() // Time between reads is not silence.
	for len(d.rest) == 0 && d.err == nil {
		d.watchdog.Reset(fetchIdleTimeout)
		switch {
		case d.stream.Receive():
			d.rest = d.stream.Msg().GetData()
		case d.ctx.Err() != nil:
			d.err = context.Cause(d.ctx)
		case d.stream.Err() != nil:
			d.err = d.stream.Err()
		default:
			d.err = io.EOF
		}
	}
}

func (d *download) Read(b []byte) (int, error) {
	if d.fillBuffer(); len(d.rest) == 0 {
		return 0, d.err
	}
	n := copy(b, d.rest)
	d.rest = d.rest[n:]
	return n, nil
}

func (d *download) Close() error {
	d.watchdog.Stop()
	d.cancel(nil)
	if d.stream != nil {
		return d.stream.Close()
	}
	return nil
}
