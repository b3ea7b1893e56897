package host

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/blixard/blixard/cmd/blixard/cli/deploy"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/nix"
)

// localNix evaluates and builds on this machine, in the same way as a host.
type localNix struct {
	builder *nix.Builder
	dir     string
	project *nix.Project
}

// OpenBuilder prepares this machine's Nix for deploy --build-here, in a temporary directory.
func OpenBuilder(program string) (deploy.Builder, error) {
	dir, err := os.MkdirTemp("", "blixard-nix-")
	if err != nil {
		return nil, err
	}
	cfg := nix.Config{Dir: dir}
	cfg.Path, _ = filepath.Split(program)
	b, err := nix.Open(cfg)
	if err != nil {
		os.RemoveAll(dir)
		return nil, &failure.Failure{
			Code: failure.ExitError,
			What: "--build-here needs Nix on this machine",
			Why:  err.Error(),
			Next: "set --nix, or leave out --build-here",
		}
	}
	return &localNix{builder: b, dir: dir}, nil
}

func (l *localNix) Close() {
	l.builder.Close()
	os.RemoveAll(l.dir)
}

// EvaluateFlake lists the selected VMs of a flake with this machine's Nix, and remembers them for UploadClosure.
func (l *localNix) EvaluateFlake(ctx context.Context, reference string, selected *blixardv1.VMSelection) (e draft.EvaluatedFlake, err error) {
	d := draft.New("")
	if err := d.SetFlake("deploy", reference); err != nil {
		return e, err
	}
	contents, err := d.ReadLocally()
	if err != nil {
		return e, err
	}
	selection := nix.Selection{Only: selected.GetOnly(), Skip: selected.GetSkip()}
	l.project, err = l.builder.Evaluate(ctx, d.Spec.GetFlake(), selection, func(digest string) (io.ReadCloser, error) {
		return io.NopCloser(bytes.NewReader(contents[digest])), nil
	})
	if err != nil {
		return e, draft.NixFailure(err)
	}
	vms, err := daemon.FlakeVMs(d.Spec.GetFlake(), l.project)
	return draft.EvaluatedFlake{Project: l.project.Name, Vms: vms, Skipped: l.project.Skipped, Unreadable: l.project.Unreadable}, err
}

// UploadClosure builds an evaluated VM on this machine, uploads its closure as an image, and points flake at
// that image.
func (l *localNix) UploadClosure(s *session.Session, name string, flake *blixardv1.Flake) error {
	f, err := os.CreateTemp(l.dir, "closure-")
	if err != nil {
		return err
	}
	defer f.Close()
	os.Remove(f.Name())
	vm := l.project.VMs[slices.IndexFunc(l.project.VMs, func(vm nix.ProjectVM) bool { return vm.Name == name })]
	if err := l.builder.BuildClosure(s.Context(), vm, f, s.Err); err != nil {
		return draft.NixFailure(err)
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return err
	}
	image, _, err := draft.UploadImage(s, f, "")
	if err != nil {
		return fmt.Errorf("cannot upload the build of %s: %w", name, err)
	}
	flake.From = &blixardv1.Flake_Closure{Closure: &blixardv1.ImageRef{Digest: image.GetSpec().GetDigest(), SizeBytes: image.GetSpec().GetSizeBytes()}}
	return nil
}
