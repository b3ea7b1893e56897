package deploy

import (
	"context"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A Builder evaluates and builds a flake on this machine, for --build-here.
type Builder interface {
	// EvaluateFlake evaluates the selected VMs of a flake. The files are not uploaded.
	EvaluateFlake(ctx context.Context, reference string, selection *blixardv1.VMSelection) (draft.EvaluatedFlake, error)
	// UploadClosure builds an evaluated VM, and makes the result the source of its spec.
	UploadClosure(cli *cmdclient.Client, name string, flake *blixardv1.Flake) error
	Close()
}

// A BuilderOpener returns a Builder that runs the given nix program, or the one in PATH for "".
type BuilderOpener func(program string) (Builder, error)
