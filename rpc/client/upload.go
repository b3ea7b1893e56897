package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"connectrpc.com/connect"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// UploadWait is the longest time that a server waits for other servers to store an upload
// before it answers.
const UploadWait = 60 * time.Second

// Upload sends an image to the cluster, which verifies its size and digest. If a server fails or
// stops reading, the upload restarts at the next one.
func (c *Client) Upload(ctx context.Context, header *blixardv1.UploadImageHeader, content io.ReadSeeker) (*blixardv1.Image, error) {
	for try := 1; ; try++ {
		if _, err := content.Seek(0, io.SeekStart); err != nil {
			return nil, err
		}
		at := c.cursor.at.Load()
		resp, err := c.uploadOnce(ctx, header, content)
		if err == nil || ctx.Err() != nil || try >= len(c.servers.get()) || !isRetryable(err) {
			return resp, err
		}
		c.cursor.advanceFrom(at)
	}
}

// uploadTimeout is how long a server may accept no data.
const uploadTimeout = 15 * time.Second

func (c *Client) uploadOnce(ctx context.Context, header *blixardv1.UploadImageHeader, content io.Reader) (*blixardv1.Image, error) {
	stuck := fmt.Errorf("the server has accepted no data for %s", c.UploadTimeout)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timer := time.AfterFunc(c.UploadTimeout, func() { cancel(stuck) })
	defer timer.Stop()
	stream, err := c.API.Image.UploadImage(ctx)
	if err != nil {
		return nil, err
	}
	err = stream.Send(&blixardv1.UploadImageRequest{Part: &blixardv1.UploadImageRequest_Header{Header: header}})
	var broken error // reading the content failed: nothing to do with the cluster
	for buf := make([]byte, 256<<10); err == nil && broken == nil; {
		timer.Stop() // our own disk may be slow
		n, e := io.ReadFull(content, buf)
		if n > 0 {
			timer.Reset(c.UploadTimeout)
			err = stream.Send(&blixardv1.UploadImageRequest{Part: &blixardv1.UploadImageRequest_Data{Data: buf[:n]}})
		}
		if errors.Is(e, io.EOF) || errors.Is(e, io.ErrUnexpectedEOF) {
			break
		}
		broken = e
	}
	// All data is sent. The server now waits for other servers to copy it.
	timer.Reset(UploadWait + c.UploadTimeout)
	// If Send has failed, the response has the cause.
	resp, err := stream.CloseAndReceive()
	switch {
	case broken != nil:
		return nil, broken
	case err == nil:
		return resp, nil
	case context.Cause(ctx) == stuck:
		return nil, connect.NewError(connect.CodeUnavailable, stuck)
	}
	return nil, err
}
