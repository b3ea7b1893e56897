package storage

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// PullCmd is 'blixard pull'.
type PullCmd struct {
	Name     string `arg:"" help:"Name of the image, such as nginx:1.29."`
	Missing  bool   `help:"Do not ask the registry if the cluster has the image."`
	Quiet    bool   `short:"q" help:"Print only the name."`
	Platform string `hidden:"" help:"Guests are always linux/amd64."`
}

func (*PullCmd) LocalNode() cmdclient.Demand { return cmdclient.Demand{Policy: cmdclient.StartAlways} }

func (c *PullCmd) Run(cli *cmdclient.Client) error {
	if err := draft.CheckPlatform(c.Platform); err != nil {
		return err
	}

	policy := blixardv1.PullPolicy_PULL_POLICY_ALWAYS
	if c.Missing {
		policy = blixardv1.PullPolicy_PULL_POLICY_MISSING
	}
	cli.Quiet = c.Quiet
	image, err := draft.PullImage(cli, c.Name, policy, blixardv1.PullPurpose_PULL_PURPOSE_KEEP)
	if err != nil {
		return err
	}

	if c.Quiet {
		reference, _ := vmspec.ImageReference("", c.Name)
		return cli.PrintText(image, reference, reference+"\n")
	}
	return printImages(cli, image, image)
}

// LoadCmd is 'blixard image load' and 'blixard load'.
type LoadCmd struct {
	Input string `short:"i" default:"-" placeholder:"FILE" help:"Archive of 'docker save', or directory of an OCI image layout (default: standard input)." predictor:"file"`
	Name  string `placeholder:"NAME" help:"Name of the image (default: the names in the archive)."`
}

func (*LoadCmd) LocalNode() cmdclient.Demand { return cmdclient.Demand{Policy: cmdclient.StartAlways} }

func (c *LoadCmd) Run(cli *cmdclient.Client) error {
	archive, size, err := openArchive(c.Input)
	if err != nil {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "cannot load " + c.Input,
			Why:  err.Error(),
			Next: "use an archive of 'docker save', the directory of an OCI image layout, or - for standard input",
		}
	}
	defer archive.Close()

	resume := cli.SuspendTimeout()
	defer resume()
	imported, err := draft.ImportImage(cli, &blixardv1.ImportImageHeader{Reference: c.Name}, archive, size)
	if err != nil {
		return err
	}
	return printImages(cli, imported, imported.Images...)
}

// openArchive opens an archive, or packs the directory of an image layout. The size is 0 if it is
// not known.
func openArchive(path string) (io.ReadCloser, int64, error) {
	if path == "-" {
		return io.NopCloser(os.Stdin), 0, nil
	}

	info, err := os.Stat(path)
	if err != nil {
		return nil, 0, err
	}
	if !info.IsDir() {
		f, err := draft.OpenRegular(path)
		return f, info.Size(), err
	}

	if _, err := os.Stat(path + "/index.json"); err != nil {
		return nil, 0, fmt.Errorf("%s has no index.json", path)
	}
	r, w := io.Pipe()
	go func() {
		archive := tar.NewWriter(w)
		addErr := archive.AddFS(os.DirFS(path))
		w.CloseWithError(errors.Join(addErr, archive.Close()))
	}()
	return r, 0, nil
}
