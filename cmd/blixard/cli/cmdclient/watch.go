package cmdclient

import (
	"context"
	"encoding/json"
	"fmt"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Watch is a client that prints a line at a time.
type Watch struct {
	*Client
	json *json.Encoder
}

// NewWatch returns a watch, or an error if the format of -o can't be printed line by line.
func NewWatch(cli *Client) (*Watch, error) {
	w := &Watch{Client: cli}
	switch cli.Format {
	case output.FormatJSON:
		w.json = json.NewEncoder(cli.Out)
	case output.FormatTable, output.FormatWide:
	default:
		return nil, failure.Usagef("-o %s is not supported here: use table or json", cli.Format)
	}
	return w, nil
}

// FollowChanges is like Client.FollowResources, but starts over if the cluster has compacted changes
// during an interruption. The next step then contains all resources, and since is the last revision
// shown before. Otherwise, since is 0.
func (w *Watch) FollowChanges(
	ctx context.Context, req *blixardv1.WatchRequest, show func(step *blixardv1.WatchResponse, since uint64) error,
) error {
	var shown, since uint64 // revisions
	for {
		err := w.FollowResources(ctx, req, func(step *blixardv1.WatchResponse) error {
			err := show(step, since)
			shown = step.Revision
			since = 0
			return err
		})
		wasCompacted := connect.CodeOf(err) == connect.CodeOutOfRange
		if shown == 0 || !wasCompacted {
			return err
		}

		fmt.Fprintln(w.Err, "Some changes during the interruption are not shown: the cluster doesn't keep them any more.")
		req.Revision = 0
		since = shown
	}
}

// PrintLine prints a message as one line of JSON, or else the text.
func (w *Watch) PrintLine(m proto.Message, text string) error {
	if w.json == nil {
		_, err := fmt.Fprintln(w.Out, output.OneLine(text))
		return err
	}

	data, err := output.Marshal(output.FormatJSON, m)
	if err != nil {
		return err
	}
	return w.json.Encode(json.RawMessage(data))
}
