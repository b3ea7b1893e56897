package draft

import (
	"cmp"
	"context"
	"errors"
	"io"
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
	if code != connect.CodeNotFound && code != connect.CodeFailedPrecondition || policy == blixardv1.PullPolicy_PULL_POLICY_NEVER {
		return image, refused
	}
	ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
	defer cancel()
	var err error
	switch request.Token, err = oci.FetchToken(ctx, name); {
	case request.Token != "":
		return sendPull(s, request)
	case err == nil || code != connect.CodeNotFound:
		return nil, refused
	}
	f := &failure.Failure{Code: failure.ExitError, What: "cannot log in to the registry of " + name, Why: err.Error(),
		Next: "run 'docker login' or 'podman login' again"}
	if errors.Is(err, oci.ErrNoTokens) {
		f.Next = "pull the image with another program, then use 'blixard image import FILE'"
	}
	return nil, f
}

// PullMissingImage pulls the container image of a valid draft, unless the cluster has it.
func PullMissingImage(s *session.Session, d *VM) error {
	image := d.Spec.GetImage()
	if image == nil {
		return nil
	}
	err := d.Validate()
	if err == nil {
		_, err = PullImage(s, image.Reference, blixardv1.PullPolicy_PULL_POLICY_MISSING)
	}
	return err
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
