package daemon

import (
	"context"
	"errors"
	"path/filepath"
	"slices"

	"github.com/blixard/blixard/nixflake/eval"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/nix"
)

var errNoNix = errors.New("this node is not a host with Nix")

// openBuilder returns the Nix builder, or nil if Nix is not allowed, or is neither configured nor in PATH.
func (d *daemon) openBuilder() (*nix.Builder, error) {
	if !slices.Contains(d.cfg.Allow, "nix") {
		d.log.Info("this host runs no NixOS VMs and flakes: 'serve --allow nix' allows them")
		return nil, nil
	}

	cfg := d.cfg.Nix
	timeout, err := cfg.parseTimeout()
	if err != nil {
		return nil, err
	}
	programDir := ""
	if cfg.Path != "" {
		programDir = filepath.Dir(cfg.Path)
	}

	builder, err := nix.Open(nix.Config{
		Dir:         filepath.Join(d.cfg.DataDir, "nix"),
		Path:        programDir,
		Timeout:     timeout,
		MemoryMiB:   cfg.Memory.MiB(),
		Jobs:        cfg.Jobs,
		Peers:       d.server.Hosts,
		Log:         d.log,
		LimitInputs: !slices.Contains(cfg.AllowInputs, "any"),
		Inputs:      cfg.AllowInputs,
	})
	if errors.Is(err, nix.ErrNoNix) && cfg.Path == "" {
		d.log.Info("this host can't run NixOS VMs", "why", err)
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	d.log.Info("found Nix", "version", builder.Version(), "system", builder.System())
	return builder, nil
}

// EvaluateFlake evaluates a remote flake with this node's Nix.
func (l localHost) EvaluateFlake(ctx context.Context, req *blixardv1.EvaluateFlakeRequest, progress func(string)) (*eval.Result, error) {
	live := l.daemon.live.Load()
	if live == nil || live.builder == nil {
		return nil, errNoNix
	}
	return live.builder.Evaluate(ctx, req, progress)
}
