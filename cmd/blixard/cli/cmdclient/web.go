package cmdclient

import (
	"context"
	"errors"
	"io"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

// ForWeb returns a client for one request of the web console, with the connections of cli. The caller must call end, and not Close.
func (cli *Client) ForWeb(ctx context.Context, out io.Writer) (web *Client, end func()) {
	web = &Client{
		Client:       cli.Client,
		Terminal:     &output.Terminal{In: strings.NewReader(""), Out: out, Err: out, Format: output.FormatTable},
		Flags:        cli.Flags,
		NoLocalFiles: true,
		tls:          cli.tls,
		parent:       ctx,
		cancel:       func() {},
	}
	web.RestartTimeout(cli.Flags.TimeLimit())
	web.ExtendTimeout(BuildTimeout)
	return web, func() { web.cancel() }
}

// WebDetail returns the three lines of a command's failure in the form of the API, or nil.
func WebDetail(err error) *blixardv1.Error {
	if err == nil {
		return nil
	}
	f := failure.AsFailure(err)
	return &blixardv1.Error{Message: strings.TrimSpace(f.What + "\n" + f.Why), Advice: f.Next}
}

// WebError converts the error of a command, which may be nil, for the web console.
func WebError(err error) error {
	if err == nil {
		return nil
	}
	if connect.CodeOf(err) == connect.CodeUnavailable && client.ErrorDetail(err) == nil {
		return err // the page explains a failed connection
	}

	detail := WebDetail(err)
	refusal := connect.NewError(connect.CodeFailedPrecondition, errors.New(detail.Message))
	if encoded, err := connect.NewErrorDetail(detail); err == nil {
		refusal.AddDetail(encoded)
	}
	return refusal
}
