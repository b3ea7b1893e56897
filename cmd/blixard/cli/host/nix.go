package host

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/deploy"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/nix"
)

// localNix evaluates and builds on this machine, in the same way as a host.
type localNix struct {
	builder *nix.Builder
	dir     string
	project *nix.Project // the result of EvaluateFlake
}

// OpenBuilder prepares this machine's Nix for deploy --build-here, in a temporary directory.
func OpenBuilder(program string) (deploy.Builder, error) {
	dir, err := os.MkdirTemp("", "blixard-nix-")
	if err != nil {
		return nil, fmt.Errorf("create a directory for the builds: %w", err)
	}

	cfg := nix.Config{Dir: dir}
	cfg.Path, _ = filepath.Split(program)
	builder, err := nix.Open(cfg)
	if err != nil {
		_ = os.RemoveAll(dir)
		return nil, &failure.Failure{
			Code: failure.ExitError,
			What: "--build-here needs Nix on this machine",
			Why:  err.Error(),
			Next: "set --nix, or leave out --build-here",
		}
	}
	return &localNix{builder: builder, dir: dir}, nil
}

// Close ends the builds, and removes the temporary directory. An error can't affect the deploy any more.
func (l *localNix) Close() {
	_ = l.builder.Close()
	_ = os.RemoveAll(l.dir)
}

// EvaluateFlake lists the selected VMs of a flake with this machine's Nix, and remembers them for UploadClosure.
func (l *localNix) EvaluateFlake(ctx context.Context, reference string, selected *blixardv1.VMSelection) (draft.EvaluatedFlake, error) {
	vm := draft.New("")
	if err := vm.SetFlake("deploy", reference); err != nil {
		return draft.EvaluatedFlake{}, err
	}
	contents, err := vm.ReadLocally()
	if err != nil {
		return draft.EvaluatedFlake{}, err
	}

	openContent := func(digest string) (io.ReadCloser, error) {
		return io.NopCloser(bytes.NewReader(contents[digest])), nil
	}
	selection := nix.Selection{Only: selected.GetOnly(), Skip: selected.GetSkip()}
	l.project, err = l.builder.Evaluate(ctx, vm.Spec.GetFlake(), selection, openContent)
	if err != nil {
		return draft.EvaluatedFlake{}, draft.NixFailure(err)
	}

	vms, err := daemon.FlakeVMs(vm.Spec.GetFlake(), l.project)
	if err != nil {
		return draft.EvaluatedFlake{}, err
	}
	return draft.EvaluatedFlake{
		Project:    l.project.Name,
		Vms:        vms,
		Skipped:    l.project.Skipped,
		Unreadable: l.project.Unreadable,
	}, nil
}

// UploadClosure builds an evaluated VM on this machine, uploads its closure as an image, and points flake at
// that image.
func (l *localNix) UploadClosure(cli *cmdclient.Client, name string, flake *blixardv1.Flake) error {
	f, err := os.CreateTemp(l.dir, "closure-")
	if err != nil {
		return fmt.Errorf("create a file for the build of %s: %w", name, err)
	}
	defer f.Close()         // the file is read back before
	_ = os.Remove(f.Name()) // otherwise Close removes it with the directory

	i := slices.IndexFunc(l.project.VMs, func(vm nix.ProjectVM) bool { return vm.Name == name })
	if err := l.builder.BuildClosure(cli.Context(), l.project.VMs[i], f, cli.Err); err != nil {
		return draft.NixFailure(err)
	}

	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return fmt.Errorf("read the build of %s: %w", name, err)
	}
	image, _, err := draft.UploadImage(cli, f, "")
	if err != nil {
		return fmt.Errorf("cannot upload the build of %s: %w", name, err)
	}
	closure := &blixardv1.ImageRef{Digest: image.GetSpec().GetDigest(), SizeBytes: image.GetSpec().GetSizeBytes()}
	flake.From = &blixardv1.Flake_Closure{Closure: closure}
	return nil
}
