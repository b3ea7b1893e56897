package cluster

import (
	"cmp"
	"fmt"
	"io"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/storage/backupfile"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type profileCmd struct {
	Node     string         `arg:"" help:"Name of the node." predictor:"node"`
	Kind     string         `arg:"" optional:"" default:"cpu" help:"Kind of profile: cpu, mutex, block, heap, allocs or goroutine (default cpu)."`
	Duration *time.Duration `placeholder:"30s" help:"With cpu, mutex or block: how long to record (default 30s)."`
	File     string         `short:"f" placeholder:"FILE" help:"File to write or replace, or - for standard output (default NODE-KIND.pprof)." predictor:"file"`
}

func (c *profileCmd) Run(cli *cmdclient.Client) error {
	if c.File == "-" {
		return c.download(cli, cli.Out)
	}

	path := cmp.Or(c.File, c.Node+"-"+c.Kind+".pprof")
	f, err := backupfile.Create(path)
	if err != nil {
		return err
	}
	defer f.Close() // Commit syncs the file, and without it the file is discarded
	if err := c.download(cli, f); err != nil {
		return err
	}
	if err := f.Commit(); err != nil {
		return err
	}

	fmt.Fprintf(cli.Err, "Saved the %s profile of %s. Open it with 'go tool pprof %s'.\n", c.Kind, c.Node, advice.Word(path))
	return nil
}

func (c *profileCmd) download(cli *cmdclient.Client, to io.Writer) error {
	req := &blixardv1.ProfileNodeRequest{Name: c.Node, Kind: c.Kind}
	if c.Duration != nil {
		req.Duration = durationpb.New(*c.Duration)
		cli.ExtendTimeout(*c.Duration + time.Minute)
	}
	stream, err := cli.API.Node.ProfileNode(cli.Context(), req)
	if err != nil {
		return err
	}
	defer stream.Close()

	progress := cli.NewProgress()
	defer progress.Clear()
	began := time.Now()
	for stream.Receive() {
		data := stream.Msg().Data
		if len(data) == 0 { // the node is still recording
			progress.Set("recording the %s profile of %s (%ds)", c.Kind, c.Node, secondsSince(began))
			continue
		}
		if _, err := to.Write(data); err != nil {
			return writeFailure("profile", err)
		}
	}
	return stream.Err()
}
