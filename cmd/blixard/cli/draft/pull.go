package draft

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/oci"
)

// PullImage has the cluster get an image from a registry, and shows the progress. The credentials of the
// user are read only after a pull without them has failed.
func PullImage(s *session.Session, name string, policy blixardv1.PullPolicy) (*blixardv1.Image, error) {
	defer s.SuspendTimeout()()
	request := &blixardv1.PullImageRequest{Reference: name, Policy: policy}
	image, refused := sendPull(s, request)
	code := connect.CodeOf(refused)
	if code != connect.CodeNotFound && code != connect.CodeFailedPrecondition || policy == blixardv1.PullPolicy_PULL_POLICY_NEVER || s.NoLocalFiles {
		return image, refused
	}
	ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
	defer cancel()
	var err error
	request.Token, err = oci.FetchToken(ctx, name)
	switch {
	case request.Token != "":
		if image, err := sendPull(s, request); connect.CodeOf(err) != connect.CodeNotFound {
			return image, err
		}
		return pullHere(s, name) // the token may have expired during the pull
	case errors.Is(err, oci.ErrNoTokens):
		return pullHere(s, name)
	case err == nil || code != connect.CodeNotFound:
		return nil, refused
	}
	return nil, &failure.Failure{Code: failure.ExitError, What: "cannot log in to the registry of " + name, Why: err.Error(),
		Next: "run 'docker login' or 'podman login' again"}
}

// guestArchitecture is the only architecture of guests.
const guestArchitecture = "amd64"

// CheckPlatform rejects a value of --platform that guests can't run.
func CheckPlatform(flag string) error {
	if platform := strings.TrimPrefix(flag, "linux/"); flag != "" && flag != "linux" && platform != guestArchitecture && platform != "x86_64" {
		return &failure.Failure{Code: failure.ExitUsage, What: "--platform " + flag + " is not supported", Why: "all guests are linux/" + guestArchitecture}
	}
	return nil
}

// pullHere downloads an image on this machine and imports it, so that the cluster gets no password.
func pullHere(s *session.Session, name string) (*blixardv1.Image, error) {
	ctx, cancel := context.WithCancel(s.Context())
	defer cancel()
	r, w := io.Pipe()
	defer r.Close()
	go func() {
		err := oci.Download(ctx, name, guestArchitecture, w)
		if err != nil {
			err = downloadFailure(name, err)
		}
		w.CloseWithError(err)
	}()
	return ImportImage(s, name, r, 0)
}

func downloadFailure(name string, err error) error {
	f := &failure.Failure{Code: failure.ExitError, What: "cannot download " + name, Why: output.OneLine(err.Error())}
	if errors.Is(err, oci.ErrNotFound) {
		f.Code = failure.ExitNotFound
		f.Next = "check the name, or run 'docker login' or 'podman login' again"
	} else if errors.Is(err, oci.ErrTemporary) {
		f.Next = "try again"
	}
	return f
}

// ImportImage sends an archive to the cluster, and shows the progress. The name may be empty, and the size may be 0.
func ImportImage(s *session.Session, name string, r io.Reader, size int64) (*blixardv1.Image, error) {
	p := s.NewProgress()
	defer p.Clear()
	ctx, cancel := context.WithCancel(s.Context())
	defer cancel()
	stream, err := s.API.Image.ImportImage(ctx)
	if err != nil {
		return nil, err
	}
	next := &blixardv1.ImportImageRequest{Part: &blixardv1.ImportImageRequest_Header{Header: &blixardv1.ImportImageHeader{Reference: name}}}
	buf := make([]byte, 1<<20)
	for done := int64(0); stream.Send(next) == nil; { // CloseAndReceive reports why Send failed
		n, err := io.ReadFull(r, buf)
		if err == io.EOF {
			break
		} else if err != nil && err != io.ErrUnexpectedEOF {
			return nil, fmt.Errorf("cannot read the archive: %w", err)
		}
		next.Part = &blixardv1.ImportImageRequest_Data{Data: buf[:n]}
		if done += int64(n); size > 0 {
			p.Set("uploading: %d%% of %s", min(100, 100*done/size), output.Bytes(uint64(size)))
		} else {
			p.Set("uploading: %s", output.Bytes(uint64(done)))
		}
	}
	p.Set("converting the image")
	return stream.CloseAndReceive()
}

func sendPull(s *session.Session, request *blixardv1.PullImageRequest) (*blixardv1.Image, error) {
	p := s.NewProgress()
	defer p.Clear()
	stream, err := s.API.Image.PullImage(s.Context(), request)
	if err != nil {
		return nil, err
	}
	defer stream.Close()
	for stream.Receive() {
		m := stream.Msg()
		switch {
		case m.Image != nil:
			return m.Image, nil
		case m.TotalBytes > 0:
			p.Set("%s: %d%% of %s", m.Message, 100*m.DoneBytes/m.TotalBytes, output.Bytes(m.TotalBytes))
		default:
			p.Set("%s", m.Message)
		}
	}
	return nil, cmp.Or(stream.Err(), io.ErrUnexpectedEOF)
}
