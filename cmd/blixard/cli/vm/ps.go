package vm

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/cli/vmview"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/specfile"
)

// PsCmd is 'blixard ps'.
type PsCmd struct {
	All   bool `short:"a" help:"Also list VMs that have ended."`
	Quiet bool `short:"q" help:"Print only the names."`
}

func (c *PsCmd) Run(s *session.Session) error {
	list, err := s.ListVMs(nil, false)
	if err != nil {
		return err
	}
	if !c.All {
		list.Vms = slices.DeleteFunc(list.Vms, hasEnded)
	}
	if c.Quiet {
		s.Format = output.FormatName
	}
	t := output.Table{Head: []string{"NAME", "IMAGE", "COMMAND", "STATUS", "PORTS", "NODE", "AGE"}}
	for _, vm := range list.Vms {
		spec := vm.GetEffectiveSpec()
		command := strings.Join(slices.Concat(spec.GetBoot().GetProgram().GetArgv(), spec.GetProcess().GetArgv()), " ")
		if s.Format != output.FormatWide {
			command = output.Shorten(command, 24)
		}
		t.AddRow(vm.GetName(), vm.GetName(), vm.GetSpec().GetImage().GetReference(), output.OneLine(command),
			programStatus(vm)+vmview.ProgramNote(vm), publishedPorts(spec), vm.GetStatus().GetNode(), output.Age(vm.GetCreateTime()))
		for _, note := range vmview.PortConflicts(vm) {
			t.Notes = append(t.Notes, vm.GetName()+": "+note)
		}
	}
	return s.Print(list, t)
}

// hasEnded reports whether a VM does not run, and does not start without a command.
func hasEnded(vm *blixardv1.VM) bool {
	policy := vm.GetEffectiveSpec().GetRestartPolicy()
	switch vm.GetStatus().GetPhase() {
	case blixardv1.VMPhase_VM_PHASE_STOPPED:
		return vm.GetDesiredState() == blixardv1.DesiredState_DESIRED_STATE_STOPPED || policy != blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS
	case blixardv1.VMPhase_VM_PHASE_FAILED:
		return policy == blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	}
	return false
}

func programStatus(vm *blixardv1.VM) string {
	if st := vm.GetStatus(); hasEnded(vm) && st.ExitCode != nil {
		return fmt.Sprintf("Exited (%d)", st.GetExitCode())
	}
	return vmview.Phase(vm)
}

func publishedPorts(spec *blixardv1.VMSpec) string {
	var ports []string
	for _, i := range spec.GetInterfaces() {
		for _, p := range i.GetPorts() {
			host := specfile.FormatHostPorts(p)
			if p.Address == "" {
				host = "0.0.0.0:" + host
			}
			ports = append(ports, fmt.Sprintf("%s->%s/%s", host, specfile.FormatPorts(p.GuestPort, p.Count), specfile.ProtocolName(p.Protocol)))
		}
	}
	return strings.Join(ports, ", ")
}
