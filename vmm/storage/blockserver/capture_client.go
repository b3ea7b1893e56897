package blockserver

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
)

const (
	captureTimeout = time.Minute
	// maxCaptureReply is enough for the changed pieces of the largest volume.
	maxCaptureReply = 32 << 20
)

// Capture is the content that the disk of a guest has at one moment: see capture.go. Only Close may overlap with other calls.
type Capture struct {
	socket, disk, scratch *os.File
	size                  int64
}

// PrepareCapture connects to the block server with a name from NewGuestName. disk is the file that it writes, and scratch
// is all holes. The caller closes both after the capture.
func (s *Supervisor) PrepareCapture(guest string, disk, scratch *os.File) (*Capture, error) {
	socket, err := s.passSocket(context.Background(), guest, command{Capture: true}, int(scratch.Fd()))
	if err != nil {
		return nil, err
	}
	return &Capture{socket: socket, disk: disk, scratch: scratch}, nil
}

// passSocket sends a command with one end of a new socket, and with more descriptors, to the block server of a guest.
// It returns the other end.
func (s *Supervisor) passSocket(ctx context.Context, guest string, cmd command, more ...int) (*os.File, error) {
	control, err := dialControl(filepath.Join(s.cfg.Dir, guest))
	if err != nil {
		return nil, fmt.Errorf("connect to the block server: %w", err)
	}
	defer control.Close()
	stop := context.AfterFunc(ctx, func() { _ = control.Close() })
	defer stop()

	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, os.NewSyscallError("socketpair", err)
	}
	defer unix.Close(pair[1])
	socket := os.NewFile(uintptr(pair[0]), "the block server")

	// The server drops the commands of a connection that has ended, so this one lasts until the server has ended it.
	sendErr := sendPacket(control, cmd, append([]int{pair[1]}, more...)...)
	closeErr := control.CloseWrite()
	control.SetReadDeadline(time.Now().Add(captureTimeout))
	_, readErr := io.Copy(io.Discard, control)
	if err := errors.Join(sendErr, closeErr, readErr); err != nil {
		_ = socket.Close()
		return nil, fmt.Errorf("send a command to the block server: %w", err)
	}
	return socket, nil
}

// Take fixes the content, and describes it without a uid. The guest's writes wait until the first Check.
func (c *Capture) Take(parentToken string) (*hostv1.CapturedVolume, error) {
	reply, err := c.ask(captureRequest{ParentToken: parentToken})
	if err != nil {
		return nil, err
	}

	info, err := c.disk.Stat()
	if err != nil {
		return nil, err
	}
	if reply.Bytes > uint64(info.Size()) {
		return nil, fmt.Errorf("the guest's disk has %d bytes, and its file only %d", reply.Bytes, info.Size())
	}
	c.size = int64(reply.Bytes)
	return &hostv1.CapturedVolume{Bytes: reply.Bytes, Token: reply.Token, Tracked: reply.Tracked, Changed: reply.Changed}, nil
}

// Check returns nil if all that was read so far is valid.
func (c *Capture) Check() error {
	_, err := c.ask(captureRequest{})
	return err
}

func (c *Capture) ask(request captureRequest) (reply captureReply, _ error) {
	_ = c.socket.SetDeadline(time.Now().Add(captureTimeout)) // the request fails, too
	_ = json.NewEncoder(c.socket).Encode(request)            // and then the reply

	err := json.NewDecoder(io.LimitReader(c.socket, maxCaptureReply)).Decode(&reply)
	switch {
	case errors.Is(err, io.EOF), errors.Is(err, unix.ECONNRESET):
		return reply, errSessionEnded
	case err != nil:
		return reply, err
	case reply.Error != "":
		return reply, fmt.Errorf("%.*s", maxErrorBytes, reply.Error)
	}
	return reply, nil
}

// Close ends the capture.
func (c *Capture) Close() { _ = c.socket.Close() }
