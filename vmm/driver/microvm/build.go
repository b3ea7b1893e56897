package microvm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/blixard/blixard/nixflake"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/nix"
)

// Builder is nix.Builder, or a fake of it.
type Builder interface {
	Build(context.Context, nix.Order) (*logv1.Runner, error)
	SetRoots(uid string, paths ...string) error
	Roots() map[string][]string
}

// RequiredArtifacts implements driver.Builder.
func (d *Driver) RequiredArtifacts(a *logv1.Assignment) ([]*logv1.Artifact, error) {
	spec := a.GetSpec()
	for _, v := range spec.GetNixos().GetVolumes() {
		if p := v.GetData().GetPath(); filepath.IsAbs(p) && !d.Allowed.Allows(p) {
			return nil, d.Allowed.Refusal("the volume", p)
		}
	}
	for _, s := range spec.GetNixos().GetShares() {
		if !bootspec.SharesStore(s) && !d.Allowed.Allows(s.Source) {
			return nil, d.Allowed.Refusal("the share "+s.Tag, s.Source)
		}
	}
	for _, p := range spec.GetFlake().GetConfig().GetHostPaths() {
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

// BuildVM implements driver.Builder.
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
	return runner, errors.Join(d.checkShares(runner.StorePath), nix.CheckFlushes(runner.StorePath))
}

// checkShares checks the shares of the built runner against AllowPaths, because a module or flake
// can add shares to the spec. The Nix store is always allowed.
func (d *Driver) checkShares(runner string) error {
	for _, tag := range shareTags(runner) {
		source, err := nix.Fact(runner, "virtiofs", tag, "source")
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
		if source != "" && source != filepath.Dir(runner) && filepath.IsAbs(source) && !d.Allowed.Allows(source) {
			return d.Allowed.Refusal("the share "+tag, source)
		}
	}
	return nil
}

func shareTags(runner string) (tags []string) {
	list, _ := os.ReadDir(filepath.Join(runner, "share", "microvm", "virtiofs"))
	for _, e := range list {
		tags = append(tags, e.Name())
	}
	return tags
}
