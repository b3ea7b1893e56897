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
	Build(context.Context, nix.Request) (*logv1.Runner, error)
	Fetch(ctx context.Context, holder, storePath string, addresses []string) error
	SetRoots(uid string, paths ...string) error
	Roots() map[string][]string
}

// RequiredArtifacts returns the uploaded files that the Nix build of a VM needs. It rejects a spec with a
// host path that is not allowed.
func (d *Driver) RequiredArtifacts(a *logv1.Assignment) ([]*blixardv1.ImageRef, error) {
	spec := a.GetSpec()
	for _, path := range bootspec.HostPaths(spec) {
		if !d.Allowed.Allows(path) {
			return nil, d.Allowed.Refusal("a share or volume", path)
		}
	}

	artifacts := bootspec.NixArtifacts(spec)
	if lock := pinnedLock(a); lock != nil {
		artifacts = append(artifacts, lock)
	}
	return artifacts, nil
}

// pinnedLock returns the flake.lock for the build of a NixOS configuration, or nil.
func pinnedLock(a *logv1.Assignment) *blixardv1.ImageRef {
	if a.GetSpec().GetNixos() == nil {
		return nil
	}
	return a.GetPins().GetLock()
}

// BuildVM gets a VM's microvm.nix runner: that of a flake from its derivation, and that of a NixOS spec from the pinned inputs.
func (d *Driver) BuildVM(ctx context.Context, a *logv1.Assignment, log io.Writer) (*logv1.Runner, error) {
	request := nix.Request{
		UID:       a.Uid,
		Name:      a.Name,
		Addresses: a.RunnerAddresses,
		Log:       log,
	}

	if flake := a.Spec.GetFlake(); flake != nil {
		request.Want = &logv1.Runner{StorePath: flake.StorePath}
		request.Derivation = flake.Derivation
		request.Source = a.SourceAddress

		runner, err := d.buildRunner(ctx, request)
		if errors.Is(err, nix.ErrUnavailable) {
			err = fmt.Errorf("no host provides the system or its derivation, so deploy the VM again, "+
				"with 'blixard deploy' or 'blixard vm update %s --flake REF': %w", a.Name, err)
		}
		return runner, err
	}

	pins, err := d.readPins(ctx, a)
	if err != nil {
		return nil, err
	}
	files, err := nixflake.Render(d.ClusterID, nixflake.VM{Name: a.Name, UID: a.Uid, Spec: a.Spec}, pins)
	if err != nil {
		return nil, err
	}
	request.Files = files
	request.Open = func(digest string) (io.ReadCloser, error) { return d.Store.Open(ctx, digest) }
	request.Fresh = a.Fresh
	request.Want = a.Runner
	return d.buildRunner(ctx, request)
}

// readPins returns the pinned inputs of a VM, with the text of its flake.lock if it has one.
func (d *Driver) readPins(ctx context.Context, a *logv1.Assignment) (nixflake.Pins, error) {
	pins := nixflake.Pins{
		Nixpkgs:    a.Pins.GetNixpkgs(),
		FlakeParts: a.Pins.GetFlakeParts(),
		Microvm:    a.Pins.GetMicrovm(),
		Modules:    a.Pins.GetModules(),
	}
	lock := pinnedLock(a)
	if lock == nil {
		return pins, nil
	}

	file, err := d.Store.Open(ctx, lock.Digest)
	if err != nil {
		return nixflake.Pins{}, fmt.Errorf("open the pinned flake.lock: %w", err)
	}
	defer file.Close()

	text, err := io.ReadAll(io.LimitReader(file, nixflake.MaxArtifactBytes+1))
	if err != nil {
		return nixflake.Pins{}, fmt.Errorf("read the pinned flake.lock: %w", err)
	}
	if len(text) > nixflake.MaxArtifactBytes {
		return nixflake.Pins{}, fmt.Errorf("the pinned flake.lock has more than %d bytes", nixflake.MaxArtifactBytes)
	}
	pins.Lock = string(text)
	return pins, nil
}

// buildRunner carries out a request, and checks that this host may start the runner. The runner is returned even
// if the check fails.
func (d *Driver) buildRunner(ctx context.Context, request nix.Request) (*logv1.Runner, error) {
	runner, err := d.Builder.Build(ctx, request)
	if err != nil {
		return nil, err
	}

	_, sharesErr := d.allowedShares(runner.StorePath)
	flushErr := nix.CheckFlushes(runner.StorePath)
	return runner, errors.Join(sharesErr, flushErr)
}
