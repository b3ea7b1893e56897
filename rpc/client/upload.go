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
			return nil, fmt.Errorf("go to the start of the image: %w", err)
		}

		at := c.cursor.at.Load()
		image, err := c.uploadOnce(ctx, header, content)
		if err == nil {
			return image, nil
		}

		mayTryAgain := ctx.Err() == nil && try < len(c.servers.get())
		if !mayTryAgain || !isRetryable(err) {
			return nil, err
		}
		c.cursor.advanceFrom(at)
	}
}

const (
	// uploadTimeout is how long a server may accept no data.
	uploadTimeout = 15 * time.Second
	// uploadChunkBytes is the size of one message of an upload.
	uploadChunkBytes = 256 << 10
)

// uploadOnce sends an image to the current server.
func (c *Client) uploadOnce(ctx context.Context, header *blixardv1.UploadImageHeader, content io.Reader) (*blixardv1.Image, error) {
	errStuck := fmt.Errorf("the server has accepted no data for %s", c.UploadTimeout)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watchdog := time.AfterFunc(c.UploadTimeout, func() { cancel(errStuck) })
	defer watchdog.Stop()

	stream, err := c.API.Image.UploadImage(ctx)
	if err != nil {
		return nil, err
	}
	readErr := c.sendImage(stream.Send, header, content, watchdog)

	// Before it answers, the server waits for other servers to copy the image.
	watchdog.Reset(UploadWait + c.UploadTimeout)
	image, err := stream.CloseAndReceive()
	switch {
	case readErr != nil: // the server reports only that data is missing
		return nil, fmt.Errorf("read the image: %w", readErr)
	case err == nil:
		return image, nil
	case context.Cause(ctx) == errStuck:
		return nil, connect.NewError(connect.CodeUnavailable, errStuck)
	default:
		return nil, err
	}
}

// sendImage sends the header and the content of an image, and returns the error of reading the content. An error
// of send only stops the sending, because the response has its cause.
func (c *Client) sendImage(send func(*blixardv1.UploadImageRequest) error, header *blixardv1.UploadImageHeader, content io.Reader, watchdog *time.Timer) error {
	sendErr := send(&blixardv1.UploadImageRequest{Part: &blixardv1.UploadImageRequest_Header{Header: header}})
	buf := make([]byte, uploadChunkBytes)
	for sendErr == nil {
		// The watchdog runs only during a send, because a slow local disk is not the server's fault.
		watchdog.Stop()
		n, readErr := io.ReadFull(content, buf)
		if n > 0 {
			watchdog.Reset(c.UploadTimeout)
			sendErr = send(&blixardv1.UploadImageRequest{Part: &blixardv1.UploadImageRequest_Data{Data: buf[:n]}})
		}

		if errors.Is(readErr, io.EOF) || errors.Is(readErr, io.ErrUnexpectedEOF) {
			return nil
		}
		if readErr != nil {
			return readErr
		}
	}
	return nil
}
