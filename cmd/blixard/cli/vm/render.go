package vm

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/nixflake"
	"github.com/blixard/blixard/proto/advice"
	"github.com/blixard/blixard/rpc/api/nixsyntax"
)

// These commands write the input for Nix without contacting a cluster. The files that a spec refers
// to are read locally, and written where the daemon would put them.

type renderCmd struct {
	File           string `short:"f" required:"" placeholder:"FILE" help:"YAML file with one or more VM specs, or - for standard input." predictor:"file"`
	UID            string `name:"uid" help:"VM uid from which addresses are derived (default: the name)."`
	ClusterID      string `name:"cluster-id" placeholder:"ID" help:"Cluster id from which addresses are derived."`
	Nixpkgs        string `placeholder:"FLAKE" help:"Flake reference of nixpkgs (default: its unstable branch)."`
	FlakeParts     string `placeholder:"FLAKE" help:"Flake reference of flake-parts."`
	Microvm        string `placeholder:"FLAKE" help:"Flake reference of microvm.nix."`
	BlixardModules string `placeholder:"FLAKE" help:"Flake reference of Blixard's modules (default: written next to the flake)."`
	Lock           string `placeholder:"FILE" help:"flake.lock file to include." predictor:"file"`
	Nix            string `env:"BLIXARD_NIX" placeholder:"FILE" help:"Nix program that checks inline modules (default: nix in PATH)." predictor:"file"`
}

func (*renderCmd) WritesDirectory() {}

func (c *renderCmd) Run(ctx context.Context, flags *cmdclient.Flags, t *output.Terminal) error {
	dir, err := flags.OutputDir()
	if err != nil {
		return err
	}
	drafts, err := draft.ReadSpecs(c.File, t.In)
	if err != nil {
		return err
	}

	pins := nixflake.Pins{Nixpkgs: c.Nixpkgs, FlakeParts: c.FlakeParts, Microvm: c.Microvm, Modules: c.BlixardModules}
	if c.Lock != "" {
		lock, err := draft.ReadTextFile(c.Lock)
		if err != nil {
			return failure.Usagef("--lock: %v", err)
		}
		pins.Lock = string(lock)
	}

	parser := nixsyntax.FindParser(c.Nix, slog.New(slog.DiscardHandler))
	if c.Nix != "" && parser == nil {
		return failure.Usagef("--nix %s: there is no nix-instantiate beside it", c.Nix)
	}

	for _, d := range drafts {
		target := dir
		if len(drafts) > 1 {
			target = filepath.Join(dir, d.Name)
		}
		if err := d.RenderFlake(ctx, c.ClusterID, c.UID, pins, parser, target); err != nil {
			return fmt.Errorf("VM %s: %w", d.Name, err)
		}
		fmt.Fprintf(t.Out, "%s: %s\n", d.Name, advice.Command{"nix", "build", "path:" + target + "#packages.x86_64-linux." + d.Name})
	}
	return nil
}
