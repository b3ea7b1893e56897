package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/nix"
)

// evaluatedFlake is the VMs of a flake, and its output blixard.fleet.
type evaluatedFlake struct {
	fleet string
	vms   []*blixardv1.FlakeVM
}

// evaluateFlake has a host evaluate a flake whose files are in the cluster.
func (s *session) evaluateFlake(flake *blixardv1.Flake, require map[string]string) (e evaluatedFlake, err error) {
	// A stream fails at once during an election. This read waits for a leader.
	if _, err := s.API.VM.ListVMs(s.ctx, &blixardv1.ListVMsRequest{PageSize: 1}); err != nil {
		return e, err
	}
	s.extendTimeout(buildTimeout)
	p := s.newProgress()
	defer p.clearLine()
	p.setLine("evaluating the flake")
	stream, err := s.API.Flake.EvaluateFlake(s.ctx, &blixardv1.EvaluateFlakeRequest{Flake: flake, Require: require})
	if err != nil {
		return e, err
	}
	defer stream.Close()
	for stream.Receive() {
		e.fleet = cmp.Or(e.fleet, stream.Msg().Fleet)
		if vm := stream.Msg().Vm; vm != nil {
			e.vms = append(e.vms, vm)
		}
	}
	return e, nixFailure(stream.Err())
}

// nixFailure shortens the output of Nix in an error.
func nixFailure(err error) error {
	if err == nil || !strings.Contains(err.Error(), "\n") {
		return err
	}
	f := failure.AsFailure(err)
	what, output, _ := strings.Cut(f.What, "\n")
	return &failure.Failure{Code: failure.ExitError, What: oneLine(what), Why: elideLines(output, 12), Next: f.Next}
}

// prepareDraft uploads the files of a draft, and adds the values of a flake that the user has named.
func (s *session) prepareDraft(d *draft) error {
	if err := d.resolveImages(s.ctx, s.Client, s.terminal); err != nil {
		return err
	}
	f := d.spec.GetFlake()
	if f == nil || f.GetClosure() != nil || d.existing != nil && !d.hasNewFlake {
		return nil
	}
	if old := d.existing.GetSpec(); old != nil && old.GetFlake() == nil && old.GetNixos() == nil {
		return nil // the server rejects the change of kind, so an evaluation would only delay that
	}
	f.Config, f.StorePath = nil, ""
	spec, err := d.publicSpec()
	if err != nil {
		return err
	}
	spec.GetFlake().Attribute = cmp.Or(f.Attribute, d.name)
	e, err := s.evaluateFlake(spec.GetFlake(), spec.Require)
	if err != nil {
		return err
	}
	if len(e.vms) != 1 {
		return fmt.Errorf("the evaluation has returned %d VMs instead of one", len(e.vms))
	}
	evaluated, bad := resource.SpecRecord(e.vms[0].Spec, false)
	if bad != nil {
		return validationFailure(bad)
	}
	f.Config = evaluated.GetFlake().GetConfig()
	return nil
}

// parseTakeOver returns the directory of a VM for --take-over NODE[:DIR], or nil.
func parseTakeOver(flag, vm string) *blixardv1.TakeOver {
	if flag == "" {
		return nil
	}
	node, dir, _ := strings.Cut(flag, ":")
	return &blixardv1.TakeOver{Node: node, Directory: filepath.Join(cmp.Or(dir, bootspec.MicrovmStateDir), vm)}
}

// localNix evaluates and builds on this machine, in the same way as a host.
type localNix struct {
	builder *nix.Builder
	dir     string
	fleet   *nix.Fleet
}

func openLocalNix(program string) (*localNix, error) {
	dir, err := os.MkdirTemp("", "blixard-nix-")
	if err != nil {
		return nil, err
	}
	cfg := nix.Config{Dir: dir}
	cfg.Path, _ = filepath.Split(program)
	b, err := nix.Open(cfg)
	if err != nil {
		os.RemoveAll(dir)
		return nil, &failure.Failure{Code: failure.ExitError, What: "--build-here needs Nix on this machine", Why: err.Error(), Next: "set --nix, or leave out --build-here"}
	}
	return &localNix{builder: b, dir: dir}, nil
}

func (l *localNix) close() {
	l.builder.Close()
	os.RemoveAll(l.dir)
}

// evaluateFlake evaluates the flake of a draft. The files are not uploaded.
func (l *localNix) evaluateFlake(ctx context.Context, d *draft) (e evaluatedFlake, err error) {
	var packed []byte
	for _, r := range d.refs {
		f, _, err := r.openLocal()
		if err != nil {
			return e, r.usageError("%v", err)
		}
		packed, err = io.ReadAll(f)
		if err := errors.Join(err, f.Close()); err != nil {
			return e, err
		}
		r.setDigest(fmt.Sprintf("%x", sha256.Sum256(packed)), uint64(len(packed)))
	}
	l.fleet, err = l.builder.Evaluate(ctx, d.spec.GetFlake(), func(string) (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(packed)), nil })
	if err != nil {
		return e, nixFailure(err)
	}
	vms, err := daemon.FlakeVMs(d.spec.GetFlake(), l.fleet)
	return evaluatedFlake{l.fleet.Name, vms}, err
}

// uploadClosure builds an evaluated VM, and makes the result the source of its spec.
func (l *localNix) uploadClosure(s *session, name string, flake *blixardv1.Flake) error {
	f, err := os.Create(filepath.Join(l.dir, name+".closure"))
	if err != nil {
		return err
	}
	defer f.Close()
	os.Remove(f.Name())
	vm := l.fleet.VMs[slices.IndexFunc(l.fleet.VMs, func(vm nix.FleetVM) bool { return vm.Name == name })]
	if err := l.builder.BuildClosure(s.ctx, vm, f, s.err); err != nil {
		return nixFailure(err)
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return err
	}
	image, _, err := uploadImage(s.ctx, s.Client, s.terminal, f, "")
	if err != nil {
		return fmt.Errorf("cannot upload the build of %s: %w", name, err)
	}
	flake.From = &blixardv1.Flake_Closure{Closure: &blixardv1.ImageRef{Digest: image.GetSpec().GetDigest(), SizeBytes: image.GetSpec().GetSizeBytes()}}
	return nil
}
