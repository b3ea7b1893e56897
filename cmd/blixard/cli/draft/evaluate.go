package draft

import (
	"cmp"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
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
func EvaluateFlake(cli *cmdclient.Client, req *blixardv1.EvaluateFlakeRequest) (result EvaluatedFlake, err error) {
	// A stream fails at once during an election. This read waits for a leader.
	if _, err := cli.API.VM.ListVMs(cli.Context(), &blixardv1.ListVMsRequest{PageSize: 1}); err != nil {
		return result, err
	}

	cli.ExtendTimeout(cmdclient.BuildTimeout)
	progress := cli.NewProgress()
	defer progress.Clear()
	progress.Set("evaluating the flake")

	stream, err := cli.API.Flake.EvaluateFlake(cli.Context(), req)
	if err != nil {
		return result, err
	}
	defer stream.Close()

	for stream.Receive() {
		part := stream.Msg()
		if result.Project == "" {
			result.Project = part.Project
		}
		result.Skipped = append(result.Skipped, part.Skipped...)
		result.Unreadable = append(result.Unreadable, part.Unreadable...)
		if part.Vm != nil {
			result.Vms = append(result.Vms, part.Vm)
		}
	}
	return result, NixFailure(stream.Err())
}

// NixFailure shortens the output of Nix in an error.
func NixFailure(err error) error {
	if err == nil || !strings.Contains(err.Error(), "\n") {
		return err
	}

	const maxLines = 12
	original := failure.AsFailure(err)
	what, details, _ := strings.Cut(original.What, "\n")
	return &failure.Failure{
		Code: failure.ExitError,
		What: output.OneLine(what),
		Why:  output.ElideLines(details, maxLines),
		Next: original.Next,
	}
}

// Prepare uploads the files of a draft, and adds the values of a flake that the user has named.
func Prepare(cli *cmdclient.Client, d *VM) error {
	if err := d.ResolveImages(cli); err != nil {
		return err
	}
	if !d.needsEvaluation() {
		return nil
	}

	flake := d.Spec.GetFlake()
	flake.Config = nil
	flake.StorePath = ""
	if err := d.Validate(); err != nil {
		return err
	}

	result, err := EvaluateFlake(cli, &blixardv1.EvaluateFlakeRequest{
		Flake:   &blixardv1.Flake{From: flake.From, Attribute: cmp.Or(flake.Attribute, d.Name)},
		Require: d.Spec.Require,
	})
	if err != nil {
		return err
	}
	if len(result.Vms) != 1 {
		return fmt.Errorf("the evaluation has returned %d VMs instead of one", len(result.Vms))
	}
	flake.Config = result.Vms[0].GetSpec().GetFlake().GetConfig()
	return nil
}

// needsEvaluation reports whether a draft has a flake whose values a host must read.
func (d *VM) needsEvaluation() bool {
	flake := d.Spec.GetFlake()
	if flake == nil || flake.GetClosure() != nil {
		return false
	}
	if d.Existing != nil && !d.hasNewFlake {
		return false
	}

	old := d.Existing.GetSpec()
	if old == nil {
		return true
	}
	// The server rejects a change of the kind of VM, so an evaluation would only delay that.
	return old.GetFlake() != nil || old.GetNixos() != nil
}

// ParseTakeOver returns the directory of a VM for --take-over NODE[:DIR], or nil.
func ParseTakeOver(flag, vm string) *blixardv1.TakeOver {
	if flag == "" {
		return nil
	}
	node, dir, _ := strings.Cut(flag, ":")
	return &blixardv1.TakeOver{Node: node, Directory: filepath.Join(cmp.Or(dir, bootspec.MicrovmStateDir), vm)}
}
