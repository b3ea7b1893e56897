package vmm

import (
	"slices"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

func TestOnlyPlainStartsOfContainerImagesUseTemplates(t *testing.T) {
	for name, change := range map[string]func(*Action, *blixardv1.VMSpec){
		"":          func(*Action, *blixardv1.VMSpec) {},
		"migration": func(a *Action, _ *blixardv1.VMSpec) { a.Verb = Receive },
		"restore":   func(a *Action, _ *blixardv1.VMSpec) { a.Restore = &logv1.RestoreFrom{} },
		"paused":    func(a *Action, _ *blixardv1.VMSpec) { a.Assignment.Paused = true },
		"hypervisor": func(a *Action, _ *blixardv1.VMSpec) {
			a.Assignment.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER
		},
		"off":        func(_ *Action, s *blixardv1.VMSpec) { s.Template = blixardv1.TemplateUse_TEMPLATE_USE_OFF },
		"ingress":    func(a *Action, _ *blixardv1.VMSpec) { a.Assignment.Project = bootspec.IngressProject },
		"own kernel": func(_ *Action, s *blixardv1.VMSpec) { s.GetBoot().Program = nil },
		"arguments":  func(_ *Action, s *blixardv1.VMSpec) { s.GetBoot().Cmdline = "quiet" },
		"share":      func(_ *Action, s *blixardv1.VMSpec) { s.Shares = []*blixardv1.Share{{}} },
		"device":     func(_ *Action, s *blixardv1.VMSpec) { s.Devices = slices.Grow(s.Devices, 1)[:1] },
		"q35":        func(_ *Action, s *blixardv1.VMSpec) { s.Machine = blixardv1.Machine_MACHINE_Q35 },
	} {
		s := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{Program: &blixardv1.Program{}}}}
		a := Action{Verb: Start, Assignment: &logv1.Assignment{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU, Spec: s}}
		change(&a, s)
		if SuitsTemplate(a) != (name == "") {
			t.Errorf("%q: Suits is %t", name, SuitsTemplate(a))
		}
	}
}

func TestServicesAndPodsUseTemplates(t *testing.T) {
	for name, boot := range map[string]*blixardv1.BootImage{
		"a service": {Program: &blixardv1.Program{}},
		"a pod":     {Containers: []*blixardv1.Container{{Name: "web"}}},
	} {
		spec := &blixardv1.VMSpec{MemoryBytes: 2 << 30, MemoryReservationBytes: 256 << 20, Source: &blixardv1.VMSpec_Boot{Boot: boot}}
		assignment := &logv1.Assignment{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU, Spec: spec, Project: "shop"}
		if !SuitsTemplate(Action{Verb: Start, Assignment: assignment}) {
			t.Errorf("%s boots", name)
		}
	}
}

func TestOldAndSurplusTemplatesAreUnused(t *testing.T) {
	all := []TemplateUse{{"a", 30}, {"b", 10}, {"c", 20}}
	if got := UnusedTemplates(all, 30, MaxTemplateIdle, 1); !slices.Equal(got, []string{"c", "b"}) {
		t.Errorf("with a limit of 1: %v", got)
	}
	if got := UnusedTemplates(all, 20+MaxTemplateIdle, MaxTemplateIdle, 3); !slices.Equal(got, []string{"b"}) {
		t.Errorf("after a long time: %v", got)
	}
}
