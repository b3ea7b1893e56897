package draft

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/oci"
)

// PullImage has the cluster get an image from a registry, and shows the progress. The credentials of the
// user are read only after a pull without them has failed.
func PullImage(cli *cmdclient.Client, name string, policy blixardv1.PullPolicy, purpose blixardv1.PullPurpose) (*blixardv1.Image, error) {
	resumeTimeout := cli.SuspendTimeout()
	defer resumeTimeout()

	request := &blixardv1.PullImageRequest{Reference: name, Policy: policy, Purpose: purpose}
	image, err := sendPull(cli, request)

	code := connect.CodeOf(err)
	mayNeedLogin := code == connect.CodeNotFound || code == connect.CodeFailedPrecondition
	mayUseLogin := policy != blixardv1.PullPolicy_PULL_POLICY_NEVER && !cli.NoLocalFiles
	if mayNeedLogin && mayUseLogin {
		return pullWithLogin(cli, request, err)
	}
	return image, err
}

// pullWithLogin repeats a pull with the user's login for the registry. refusal is the error of the first pull.
func pullWithLogin(cli *cmdclient.Client, request *blixardv1.PullImageRequest, refusal error) (*blixardv1.Image, error) {
	name := request.Reference
	ctx, cancel := context.WithTimeout(cli.Context(), time.Minute)
	defer cancel()

	token, loginErr := oci.FetchToken(ctx, name)
	if token != "" {
		request.Token = token
		image, err := sendPull(cli, request)
		if connect.CodeOf(err) == connect.CodeNotFound { // the token may have expired during the pull
			return pullHere(cli, request)
		}
		return image, err
	}
	if errors.Is(loginErr, oci.ErrNoTokens) {
		return pullHere(cli, request)
	}

	if loginErr != nil && connect.CodeOf(refusal) == connect.CodeNotFound {
		if errors.Is(loginErr, oci.ErrRateLimit) {
			return nil, downloadFailure(name, loginErr)
		}
		return nil, &failure.Failure{
			Code: failure.ExitError,
			What: "cannot log in to the registry of " + name,
			Why:  loginErr.Error(),
			Next: "run 'blixard login REGISTRY -u USER' again",
		}
	}
	return nil, refusal
}

// CheckPlatform rejects a value of --platform that guests can't run.
func CheckPlatform(flag string) error {
	if flag == "" || flag == "linux" {
		return nil
	}
	architecture := strings.TrimPrefix(flag, "linux/")
	if architecture == oci.Architecture || architecture == "x86_64" {
		return nil
	}

	return &failure.Failure{
		Code: failure.ExitUsage,
		What: "--platform " + flag + " is not supported",
		Why:  "all guests are linux/" + oci.Architecture,
	}
}

// pullHere downloads an image on this machine and imports it, so that the cluster gets no password.
func pullHere(cli *cmdclient.Client, request *blixardv1.PullImageRequest) (*blixardv1.Image, error) {
	name := request.Reference
	ctx, cancel := context.WithCancel(cli.Context())
	defer cancel()

	r, w := io.Pipe()
	defer r.Close()
	go func() {
		err := oci.Download(ctx, name, w)
		if err != nil {
			err = downloadFailure(name, err)
		}
		w.CloseWithError(err)
	}()

	header := &blixardv1.ImportImageHeader{Reference: name, ForDeploy: request.Purpose == blixardv1.PullPurpose_PULL_PURPOSE_DEPLOY}
	imported, err := ImportImage(cli, header, r, 0)
	if err != nil {
		return nil, err
	}
	return imported.Images[0], nil
}

func downloadFailure(name string, err error) error {
	f := &failure.Failure{Code: failure.ExitError, What: "cannot download " + name, Why: output.OneLine(err.Error())}
	switch {
	case errors.Is(err, oci.ErrNotFound):
		f.Code = failure.ExitNotFound
		f.Next = "check the name, or run 'blixard login REGISTRY -u USER' again"
	case errors.Is(err, oci.ErrRateLimit):
		f.Next = "try again later"
	case errors.Is(err, oci.ErrTemporary):
		f.Next = "try again"
	}
	return f
}

// ImportImage sends an archive to the cluster, and shows the progress. The size may be 0.
func ImportImage(cli *cmdclient.Client, header *blixardv1.ImportImageHeader, r io.Reader, size int64) (*blixardv1.ImportImageResponse, error) {
	progress := cli.NewProgress()
	defer progress.Clear()
	ctx, cancel := context.WithCancel(cli.Context())
	defer cancel()

	stream, err := cli.API.Image.ImportImage(ctx)
	if err != nil {
		return nil, err
	}

	// The first message has the header, and the others have data.
	next := &blixardv1.ImportImageRequest{Part: &blixardv1.ImportImageRequest_Header{Header: header}}
	buf := make([]byte, 1<<20)
	var done int64
	for {
		if err := stream.Send(next); err != nil {
			break // CloseAndReceive returns the cause
		}

		n, err := io.ReadFull(r, buf)
		if err == io.EOF {
			break
		}
		if err != nil && err != io.ErrUnexpectedEOF { // the last part may be short
			return nil, fmt.Errorf("cannot read the archive: %w", err)
		}
		next.Part = &blixardv1.ImportImageRequest_Data{Data: buf[:n]}

		done += int64(n)
		progress.Set("uploading: %s", progressText(done, size))
	}

	progress.Set("converting the image")
	return stream.CloseAndReceive()
}

// progressText returns how much of a total is done, or the bytes that are done if the total is 0.
func progressText(done, total int64) string {
	if total <= 0 {
		return output.Bytes(uint64(done))
	}
	percent := min(100, 100*done/total)
	return fmt.Sprintf("%d%% of %s", percent, output.Bytes(uint64(total)))
}

// sendPull requests one pull, and shows its progress.
func sendPull(cli *cmdclient.Client, request *blixardv1.PullImageRequest) (*blixardv1.Image, error) {
	progress := cli.NewProgress()
	defer progress.Clear()

	stream, err := cli.API.Image.PullImage(cli.Context(), request)
	if err != nil {
		return nil, err
	}
	defer stream.Close()

	for stream.Receive() {
		step := stream.Msg()
		switch {
		case step.Image != nil:
			return step.Image, nil
		case step.TotalBytes > 0:
			progress.Set("%s: %d%% of %s", step.Message, 100*step.DoneBytes/step.TotalBytes, output.Bytes(step.TotalBytes))
		default:
			progress.Set("%s", step.Message)
		}
	}

	if err := stream.Err(); err != nil {
		return nil, err
	}
	return nil, io.ErrUnexpectedEOF
}
