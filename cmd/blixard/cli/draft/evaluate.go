package draft

import (
	"cmp"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// EvaluatedFlake is the VMs of a flake, and its output blixard.project.
type EvaluatedFlake struct {
	Project string
	Vms     []*blixardv1.FlakeVM
	// See EvaluateFlakeResponse.
	Skipped, Unreadable []string
}

// EvaluateFlake has a host evaluate a flake whose files are in the cluster.
func EvaluateFlake(s *session.Session, req *blixardv1.EvaluateFlakeRequest) (e EvaluatedFlake, err error) {
	// A stream fails at once during an election. This read waits for a leader.
	if _, err := s.API.VM.ListVMs(s.Context(), &blixardv1.ListVMsRequest{PageSize: 1}); err != nil {
		return e, err
	}
	s.ExtendTimeout(session.BuildTimeout)
	p := s.NewProgress()
	defer p.Clear()
	p.Set("evaluating the flake")
	stream, err := s.API.Flake.EvaluateFlake(s.Context(), req)
	if err != nil {
		return e, err
	}
	defer stream.Close()
	for stream.Receive() {
		e.Project = cmp.Or(e.Project, stream.Msg().Project)
		e.Skipped, e.Unreadable = append(e.Skipped, stream.Msg().Skipped...), append(e.Unreadable, stream.Msg().Unreadable...)
		if vm := stream.Msg().Vm; vm != nil {
			e.Vms = append(e.Vms, vm)
		}
	}
	return e, NixFailure(stream.Err())
}

// NixFailure shortens the output of Nix in an error.
func NixFailure(err error) error {
	if err == nil || !strings.Contains(err.Error(), "\n") {
		return err
	}
	f := failure.AsFailure(err)
	what, details, _ := strings.Cut(f.What, "\n")
	return &failure.Failure{Code: failure.ExitError, What: output.OneLine(what), Why: output.ElideLines(details, 12), Next: f.Next}
}

// Prepare uploads the files of a draft, and adds the values of a flake that the user has named.
func Prepare(s *session.Session, d *VM) error {
	if err := d.ResolveImages(s); err != nil {
		return err
	}
	f := d.Spec.GetFlake()
	if f == nil || f.GetClosure() != nil || d.Existing != nil && !d.hasNewFlake {
		return nil
	}
	if old := d.Existing.GetSpec(); old != nil && old.GetFlake() == nil && old.GetNixos() == nil {
		return nil // the server rejects the change of kind, so an evaluation would only delay that
	}
	f.Config = nil
	f.StorePath = ""
	if err := d.Validate(); err != nil {
		return err
	}
	e, err := EvaluateFlake(s, &blixardv1.EvaluateFlakeRequest{
		Flake: &blixardv1.Flake{From: f.From, Attribute: cmp.Or(f.Attribute, d.Name)}, Require: d.Spec.Require})
	if err != nil {
		return err
	}
	if len(e.Vms) != 1 {
		return fmt.Errorf("the evaluation has returned %d VMs instead of one", len(e.Vms))
	}
	f.Config = e.Vms[0].GetSpec().GetFlake().GetConfig()
	return nil
}

// ParseTakeOver returns the directory of a VM for --take-over NODE[:DIR], or nil.
func ParseTakeOver(flag, vm string) *blixardv1.TakeOver {
	if flag == "" {
		return nil
	}
	node, dir, _ := strings.Cut(flag, ":")
	return &blixardv1.TakeOver{Node: node, Directory: filepath.Join(cmp.Or(dir, bootspec.MicrovmStateDir), vm)}
}
