package template

import (
	"slices"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
)

func TestOnlyPlainStartsOfContainerImagesUseTemplates(t *testing.T) {
	for name, change := range map[string]func(*vmm.Action, *logv1.VMSpec){
		"":          func(*vmm.Action, *logv1.VMSpec) {},
		"migration": func(a *vmm.Action, _ *logv1.VMSpec) { a.Verb = vmm.Receive },
		"restore":   func(a *vmm.Action, _ *logv1.VMSpec) { a.Restore = &logv1.RestoreFrom{} },
		"paused":    func(a *vmm.Action, _ *logv1.VMSpec) { a.Assignment.Paused = true },
		"hypervisor": func(a *vmm.Action, _ *logv1.VMSpec) {
			a.Assignment.Hypervisor = logv1.Hypervisor_HYPERVISOR_FIRECRACKER
		},
		"off":        func(_ *vmm.Action, s *logv1.VMSpec) { s.Template = logv1.TemplateUse_TEMPLATE_USE_OFF },
		"own kernel": func(_ *vmm.Action, s *logv1.VMSpec) { s.GetImage().Program = nil },
		"arguments":  func(_ *vmm.Action, s *logv1.VMSpec) { s.GetImage().Cmdline = "quiet" },
		"share":      func(_ *vmm.Action, s *logv1.VMSpec) { s.Shares = []*logv1.Share{{}} },
		"device":     func(_ *vmm.Action, s *logv1.VMSpec) { s.Devices = slices.Grow(s.Devices, 1)[:1] },
		"q35":        func(_ *vmm.Action, s *logv1.VMSpec) { s.Machine = logv1.Machine_MACHINE_Q35 },
	} {
		s := &logv1.VMSpec{Source: &logv1.VMSpec_Image{Image: &logv1.Image{Program: &logv1.Program{}}}}
		a := vmm.Action{Verb: vmm.Start, Assignment: &logv1.Assignment{Hypervisor: logv1.Hypervisor_HYPERVISOR_QEMU, Spec: s}}
		if change(&a, s); Suits(a) != (name == "") {
			t.Errorf("%q: Suits is %t", name, Suits(a))
		}
	}
}

func TestOldAndSurplusTemplatesAreUnused(t *testing.T) {
	all := []Use{{"a", 30}, {"b", 10}, {"c", 20}}
	if got := Unused(all, 30, MaxIdle, 1); !slices.Equal(got, []string{"c", "b"}) {
		t.Errorf("with a limit of 1: %v", got)
	}
	if got := Unused(all, 20+MaxIdle, MaxIdle, 3); !slices.Equal(got, []string{"b"}) {
		t.Errorf("after a long time: %v", got)
	}
}
