package main

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/local"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/oci"
)

func (c *ImagePullCmd) Run(g *Globals, t *terminal, s *session) error {
	policy := blixardv1.PullPolicy_PULL_POLICY_ALWAYS
	if c.Missing {
		policy = blixardv1.PullPolicy_PULL_POLICY_MISSING
	}
	image, err := s.pullImage(t, c.Name, policy)
	if err != nil {
		return err
	}
	return s.printResult(g, image, func() table { return imageTable([]*blixardv1.Image{image}, time.Now()) })
}

func (c *ImagePullCmd) startsLocal() local.StartPolicy   { return local.StartAlways }
func (c *ImageImportCmd) startsLocal() local.StartPolicy { return local.StartAlways }

// suspendTimeout lifts the default time limit during the transfer of an image, which can take any
// time. The limit starts again afterwards.
func (s *session) suspendTimeout() (resume func()) {
	if s.g.Timeout != nil {
		return func() {}
	}
	s.ctx = s.parent
	return func() {
		s.began = time.Now()
		s.endAfter(s.timeLimit)
	}
}

// pullImage has the cluster get an image from a registry, and shows the progress. The credentials of the
// user are read only after a pull without them has failed.
func (s *session) pullImage(t *terminal, name string, policy blixardv1.PullPolicy) (*blixardv1.Image, error) {
	defer s.suspendTimeout()()
	request := &blixardv1.PullImageRequest{Reference: name, Policy: policy}
	image, refused := s.sendPull(t, request)
	if code := connect.CodeOf(refused); code != connect.CodeNotFound && code != connect.CodeFailedPrecondition || policy == blixardv1.PullPolicy_PULL_POLICY_NEVER {
		return image, refused
	}
	ctx, cancel := context.WithTimeout(s.ctx, time.Minute)
	defer cancel()
	var err error
	switch request.Token, err = oci.FetchToken(ctx, name); {
	case request.Token != "":
		return s.sendPull(t, request)
	case err == nil || connect.CodeOf(refused) != connect.CodeNotFound:
		return nil, refused
	}
	f := &failure.Failure{Code: failure.ExitError, What: "cannot log in to the registry of " + name, Why: err.Error(), Next: "run 'docker login' or 'podman login' again"}
	if errors.Is(err, oci.ErrNoTokens) {
		f.Next = "pull the image with another program, then use 'blixard image import FILE'"
	}
	return nil, f
}

// pullMissingImage pulls the container image of a valid draft, unless the cluster has it.
func (s *session) pullMissingImage(d *draft) error {
	image := d.spec.GetContainer()
	if image == nil {
		return nil
	}
	_, err := d.publicSpec()
	if err == nil {
		_, err = s.pullImage(s.terminal, image.Reference, blixardv1.PullPolicy_PULL_POLICY_MISSING)
	}
	return err
}

func (s *session) sendPull(t *terminal, request *blixardv1.PullImageRequest) (*blixardv1.Image, error) {
	p := t.newProgress()
	defer p.clearLine()
	stream, err := s.API.Image.PullImage(s.ctx, request)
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
			p.setLine("%s: %d%% of %s", m.Message, 100*m.DoneBytes/m.TotalBytes, bytesText(m.TotalBytes))
		default:
			p.setLine("%s", m.Message)
		}
	}
	return nil, cmp.Or(stream.Err(), io.ErrUnexpectedEOF)
}

func (c *ImageImportCmd) Run(g *Globals, t *terminal, s *session) error {
	r, size, err := openArchive(c.File)
	if err != nil {
		return &failure.Failure{Code: failure.ExitUsage, What: "cannot import " + c.File, Why: err.Error(), Next: "use an archive of 'docker save', the directory of an OCI image layout, or - for standard input"}
	}
	defer r.Close()
	defer s.suspendTimeout()()
	p := t.newProgress()
	defer p.clearLine()
	stream, err := s.API.Image.ImportImage(s.ctx)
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
			p.setLine("uploading %s: %d%% of %s", c.File, min(100, 100*done/size), bytesText(uint64(size)))
		} else {
			p.setLine("uploading: %s", bytesText(uint64(done)))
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
	p.setLine("converting the image")
	image, err := stream.CloseAndReceive()
	if err != nil {
		return err
	}
	p.clearLine()
	return s.printResult(g, image, func() table { return imageTable([]*blixardv1.Image{image}, time.Now()) })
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
		f, err := openRegular(path)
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

func (c *ImageInspectCmd) Run(g *Globals, s *session) error {
	image, err := s.getImage(c.Name)
	if err != nil {
		return err
	}
	return s.printResult(g, image, func() table {
		t := table{head: []string{"FIELD", "VALUE"}}
		row := func(name, value string) {
			if value != "" {
				t.rows = append(t.rows, []string{name, value})
			}
		}
		o := image.GetSpec().GetContainer()
		row("name", strings.Join(imageNames(image), ", "))
		row("digest", "sha256:"+image.GetUid())
		row("size", bytesText(image.GetSpec().GetSizeBytes()))
		row("nodes", strings.Join(image.GetStatus().GetNodes(), ", "))
		row("used by", strings.Join(image.GetStatus().GetVms(), ", "))
		row("entry point", strings.Join(o.GetEntrypoint(), " "))
		row("command", strings.Join(o.GetCommand(), " "))
		row("user", o.GetUser())
		row("directory", o.GetWorkingDir())
		row("stop signal", o.GetStopSignal())
		row("architecture", o.GetArchitecture())
		row("volumes", strings.Join(o.GetVolumes(), ", "))
		return t
	})
}

func (s *session) getImage(name string) (*blixardv1.Image, error) {
	r, err := s.API.Image.GetImage(s.ctx, &blixardv1.GetImageRequest{Name: name})
	if err != nil {
		return nil, err
	}
	return r, nil
}

func (c *ImageDeleteCmd) Run(g *Globals, s *session) error {
	var deleted []*blixardv1.Image
	for _, name := range c.Name {
		err := s.runChange(func(id string) error {
			r, err := s.API.Image.DeleteImage(s.ctx, &blixardv1.DeleteImageRequest{RequestId: id, Name: name})
			if err == nil {
				deleted = append(deleted, r)
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return s.printResult(g, &blixardv1.ListImagesResponse{Images: deleted}, func() table { return imageTable(deleted, time.Now()) })
}

func (c *ImagePruneCmd) Run(g *Globals, s *session) error {
	all, err := s.listImages(false)
	if err != nil {
		return err
	}
	var deleted []*blixardv1.Image
	for _, i := range all.GetImages() {
		if i.GetStatus().GetUseCount() > 0 || !c.All && i.GetSpec().GetContainer() == nil {
			continue
		}
		err := s.runChange(func(id string) error {
			_, err := s.API.Image.DeleteImage(s.ctx, &blixardv1.DeleteImageRequest{RequestId: id, Name: "sha256:" + i.GetUid()})
			return err
		})
		switch connect.CodeOf(err) {
		case connect.CodeFailedPrecondition, connect.CodeNotFound: // in use or deleted since the listing
		default:
			if err != nil {
				return err
			}
			deleted = append(deleted, i)
		}
	}
	return s.printResult(g, &blixardv1.ListImagesResponse{Images: deleted}, func() table { return imageTable(deleted, time.Now()) })
}

// imageNames returns all names of an image.
func imageNames(i *blixardv1.Image) []string {
	names := i.GetSpec().GetContainer().GetReferences()
	if i.GetName() != "" {
		names = append([]string{i.GetName()}, names...)
	}
	return names
}

func (c *KernelListCmd) Run(g *Globals, s *session) error {
	r, err := s.API.Image.ListKernels(s.ctx, &blixardv1.ListKernelsRequest{})
	if err != nil {
		return err
	}
	return s.printResult(g, r, func() table { return kernelTable(r.GetKernels()) })
}

func (c *KernelSetCmd) Run(g *Globals, s *session) error {
	if c.Version == "newest" {
		c.Version = ""
	}
	return s.runChange(func(id string) error {
		r, err := s.API.Image.SetKernel(s.ctx, &blixardv1.SetKernelRequest{RequestId: id, Version: c.Version})
		if err != nil {
			return err
		}
		return s.printResult(g, r, func() table { return kernelTable([]*blixardv1.GuestKernel{r}) })
	})
}

func kernelTable(kernels []*blixardv1.GuestKernel) table {
	t := table{head: []string{"VERSION", "NEW VMS", "KERNEL", "INITRD", "AGE"}}
	for i, k := range kernels {
		used := ""
		if k.GetPinned() {
			used = "yes (pinned)"
		} else if i == 0 {
			used = "yes (newest)"
		}
		t.names = append(t.names, k.GetVersion())
		t.rows = append(t.rows, []string{k.GetVersion(), used, bytesText(k.GetKernel().GetSizeBytes()), bytesText(k.GetInitrd().GetSizeBytes()), ageText(k.GetCreateTime(), time.Now())})
	}
	return t
}
