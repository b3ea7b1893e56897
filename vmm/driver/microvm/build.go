package microvm

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/blixard/blixard/nixflake"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/nix"
)

// Builder is nix.Builder, or a fake of it.
type Builder interface {
	Build(context.Context, nix.Order) (*logv1.Runner, error)
	SetRoots(uid string, paths ...string) error
	Roots() map[string][]string
}

// RequiredArtifacts returns the uploaded files that the Nix build of a VM needs. It rejects a spec with a
// host path that is not allowed.
func (d *Driver) RequiredArtifacts(a *logv1.Assignment) ([]*blixardv1.ImageRef, error) {
	spec := a.GetSpec()
	for _, p := range bootspec.HostPaths(spec) {
		if !d.Allowed.Allows(p) {
			return nil, d.Allowed.Refusal("a share or volume", p)
		}
	}
	all := bootspec.NixArtifacts(spec)
	if l := a.GetPins().GetLock(); l != nil && spec.GetNixos() != nil {
		all = append(all, l)
	}
	return all, nil
}

// BuildVM builds a VM's microvm.nix runner with the pinned inputs, or takes the runner from an uploaded closure.
func (d *Driver) BuildVM(ctx context.Context, a *logv1.Assignment, log io.Writer) (*logv1.Runner, error) {
	open := func(digest string) (io.ReadCloser, error) { return d.Store.Open(ctx, digest) }
	pins := nixflake.Pins{
		Nixpkgs: a.Pins.GetNixpkgs(), FlakeParts: a.Pins.GetFlakeParts(), Microvm: a.Pins.GetMicrovm(), Modules: a.Pins.GetModules(),
	}
	if f := a.Spec.GetFlake(); f.GetClosure() != nil {
		return d.buildRunner(ctx, nix.Order{
			UID: a.Uid, Name: a.Name, Open: open, Closure: f.GetClosure().Digest, Want: &logv1.Runner{StorePath: f.StorePath}, Log: log,
		})
	}
	if l := a.Pins.GetLock(); l != nil && a.Spec.GetNixos() != nil {
		f, err := open(l.Digest)
		if err != nil {
			return nil, err
		}
		text, err := io.ReadAll(f)
		f.Close()
		if err != nil {
			return nil, fmt.Errorf("read the pinned flake.lock: %w", err)
		}
		pins.Lock = string(text)
	}
	files, err := nixflake.Render(d.ClusterID, nixflake.VM{Name: a.Name, UID: a.Uid, Spec: a.Spec}, pins)
	if err != nil {
		return nil, err
	}
	return d.buildRunner(ctx, nix.Order{
		UID: a.Uid, Name: a.Name, Files: files, Open: open, Fresh: a.Fresh,
		Want: a.Runner, Addresses: a.RunnerAddresses, Log: log,
	})
}

func (d *Driver) buildRunner(ctx context.Context, o nix.Order) (*logv1.Runner, error) {
	runner, err := d.Builder.Build(ctx, o)
	if err != nil {
		return nil, err
	}
	_, err = d.allowedShares(runner.StorePath)
	return runner, errors.Join(err, nix.CheckFlushes(runner.StorePath))
}
