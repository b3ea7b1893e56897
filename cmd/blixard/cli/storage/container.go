package storage

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/cmd/blixard/local"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type imagePullCmd struct {
	Name    string `arg:"" help:"Name of the image, such as nginx:1.29."`
	Missing bool   `help:"Do not ask the registry if the cluster has the image."`
}

func (*imagePullCmd) LocalNode() local.Demand { return local.Demand{Policy: local.StartAlways} }

func (c *imagePullCmd) Run(s *session.Session) error {
	policy := blixardv1.PullPolicy_PULL_POLICY_ALWAYS
	if c.Missing {
		policy = blixardv1.PullPolicy_PULL_POLICY_MISSING
	}
	image, err := draft.PullImage(s, c.Name, policy)
	if err != nil {
		return err
	}
	return s.Print(image, imageTable(image))
}

type imageImportCmd struct {
	File string `arg:"" help:"Archive of 'docker save', directory of an OCI image layout, or - for standard input." predictor:"file"`
	Name string `arg:"" optional:"" help:"Name of the image (default: the names in the archive)."`
}

func (*imageImportCmd) LocalNode() local.Demand { return local.Demand{Policy: local.StartAlways} }

func (c *imageImportCmd) Run(s *session.Session) error {
	r, size, err := openArchive(c.File)
	if err != nil {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "cannot import " + c.File,
			Why:  err.Error(),
			Next: "use an archive of 'docker save', the directory of an OCI image layout, or - for standard input",
		}
	}
	defer r.Close()
	defer s.SuspendTimeout()()
	p := s.NewProgress()
	defer p.Clear()
	stream, err := s.API.Image.ImportImage(s.Context())
	if err != nil {
		return err
	}
	err = stream.Send(&blixardv1.ImportImageRequest{Part: &blixardv1.ImportImageRequest_Header{Header: &blixardv1.ImportImageHeader{Reference: c.Name}}})
	buf, done := make([]byte, 1<<20), int64(0)
	for err == nil {
		n, rerr := io.ReadFull(r, buf)
		if n > 0 {
			err = stream.Send(&blixardv1.ImportImageRequest{Part: &blixardv1.ImportImageRequest_Data{Data: buf[:n]}})
		}
		if done += int64(n); size > 0 {
			p.Set("uploading %s: %d%% of %s", c.File, min(100, 100*done/size), output.Bytes(uint64(size)))
		} else {
			p.Set("uploading: %s", output.Bytes(uint64(done)))
		}
		if rerr == io.EOF || rerr == io.ErrUnexpectedEOF {
			break
		}
		if rerr != nil {
			return fmt.Errorf("cannot read %s: %w", c.File, rerr)
		}
	}
	if err != nil && !errors.Is(err, io.EOF) { // after io.EOF, CloseAndReceive returns the cause
		return err
	}
	p.Set("converting the image")
	image, err := stream.CloseAndReceive()
	if err != nil {
		return err
	}
	p.Clear()
	return s.Print(image, imageTable(image))
}

// openArchive opens an archive, or packs the directory of an image layout. The size is 0 if it is
// not known.
func openArchive(path string) (io.ReadCloser, int64, error) {
	if path == "-" {
		return io.NopCloser(os.Stdin), 0, nil
	}
	st, err := os.Stat(path)
	if err != nil {
		return nil, 0, err
	}
	if !st.IsDir() {
		f, err := draft.OpenRegular(path)
		return f, st.Size(), err
	}
	if _, err := os.Stat(path + "/index.json"); err != nil {
		return nil, 0, fmt.Errorf("%s has no index.json", path)
	}
	r, w := io.Pipe()
	go func() {
		archive := tar.NewWriter(w)
		w.CloseWithError(errors.Join(archive.AddFS(os.DirFS(path)), archive.Close()))
	}()
	return r, 0, nil
}
