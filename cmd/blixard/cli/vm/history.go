package vm

import (
	"fmt"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type rollbackCmd struct {
	Name string `arg:"" help:"Name of the VM." predictor:"vm"`
	To   uint32 `placeholder:"GENERATION" help:"Generation shown by 'blixard vm history' (default: the previous one)."`
	Now  bool   `help:"Restart the VM with that spec."`
}

func (c *rollbackCmd) Run(s *session.Session) error {
	return s.ChangeVMs("rollback", []string{c.Name}, nil, func(id, name string) (*blixardv1.VM, error) {
		old, _ := s.GetVM(name) // the rollback reports an error
		vm, err := s.API.VM.RollbackVM(s.Context(), &blixardv1.RollbackVMRequest{RequestId: id, Name: name, Generation: c.To, Restart: c.Now})
		warnAboutNewRm(s, old, vm)
		reportWritableLayer(s, old, vm)
		return vm, err
	}, upToDate)
}

type historyCmd struct {
	Name string `arg:"" help:"Name of the VM." predictor:"vm"`
}

func (c *historyCmd) Run(s *session.Session) error {
	vm, err := s.GetVM(c.Name)
	if err != nil {
		return err
	}
	r, err := s.API.VM.ListVMGenerations(s.Context(), &blixardv1.ListVMGenerationsRequest{Name: c.Name})
	if err != nil {
		return err
	}
	return s.Print(r, historyTable(vm, r.GetGenerations()))
}

// historyTable lists the generations of a VM, newest first.
func historyTable(vm *blixardv1.VM, generations []*blixardv1.VMGeneration) output.Table {
	t := output.Table{
		Head: []string{"GENERATION", "STATE", "WHAT", "MEMORY", "SIZE", "REPLACED"},
		Wide: []string{"RUNNER"},
	}
	for _, g := range generations {
		n := g.GetGeneration()
		memory := "default"
		size := ""
		if bytes := g.GetSpec().GetMemoryBytes(); bytes > 0 {
			memory = output.Size(bytes)
		}
		if bytes := g.GetBuild().GetSizeBytes(); bytes > 0 {
			size = output.Bytes(bytes)
		}
		t.AddRow(fmt.Sprint(n), fmt.Sprint(n), generationState(vm, n), sourceText(g.GetSpec()), memory, size, output.Age(g.GetReplaceTime()),
			g.GetBuild().GetPath())
	}
	if len(generations) > 1 {
		t.Notes = []string{fmt.Sprintf("'blixard vm rollback %s [--to GENERATION]' restores an earlier spec.", vm.GetName())}
	}
	return t
}

// generationState returns the STATE column for generation n, such as "newest, running".
func generationState(vm *blixardv1.VM, n uint32) string {
	var s []string
	newest := n == vm.GetGeneration()
	if newest {
		s = append(s, "newest")
	}
	if vm.GetStatus().GetGeneration() == n && vm.GetStatus().GetPhase() == blixardv1.VMPhase_VM_PHASE_RUNNING {
		s = append(s, "running")
	}
	switch {
	case !newest || !vmview.UsesNix(vm) || !vmview.ShouldRun(vm):
	case vm.GetStatus().GetBuild().GetMessage() != "":
		s = append(s, "build failed")
	case vmview.NeedsBuild(vm):
		s = append(s, "building")
	}
	return strings.Join(s, ", ")
}

// sourceText returns a short description of the source that a spec boots.
func sourceText(s *blixardv1.VMSpec) string {
	switch {
	case s.GetFlake() != nil:
		from := s.GetFlake().GetRef()
		if p := s.GetFlake().GetPacked(); p != nil {
			from = "packed " + shortDigest(p)
		}
		if a := s.GetFlake().GetAttribute(); a != "" {
			from += "#" + a
		}
		return "flake " + from
	case s.GetNixos() != nil:
		var parts []string
		for _, m := range s.GetNixos().GetModules() {
			if p := m.GetFlakePart(); p != "" {
				parts = append(parts, p)
			}
		}
		if n := len(s.GetNixos().GetModules()) - len(parts); n > 0 {
			parts = append(parts, fmt.Sprintf("%d custom", n))
		}
		return strings.TrimSpace("nixos " + strings.Join(parts, ", "))
	case s.GetImage() != nil:
		return "image " + s.GetImage().GetReference()
	case s.GetBoot().GetProgram().GetImage() != "":
		return "image " + s.GetBoot().GetProgram().GetImage()
	case s.GetBoot() != nil:
		return "kernel " + shortDigest(s.GetBoot().GetKernel())
	case s.GetProcess() != nil:
		return "process " + s.GetProcess().GetArgv()[0]
	}
	return ""
}

func shortDigest(a *blixardv1.ImageRef) string {
	return "sha256:" + a.GetDigest()[:min(12, len(a.GetDigest()))]
}
