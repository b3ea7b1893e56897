package vmm

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// plainStart returns the Start of a VM that runs one container image under QEMU.
func plainStart() Action {
	spec := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{Program: &blixardv1.Program{}}}}
	return Action{Verb: Start, Assignment: &logv1.Assignment{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU, Spec: spec}}
}

// joinProject makes the VM of an action a member of a project, with less reserved memory than it may use.
func joinProject(a *Action) {
	a.Assignment.Project = "shop"
	a.Assignment.Spec.MemoryBytes = 2 << 30
	a.Assignment.Spec.MemoryReservationBytes = 256 << 20
}

func TestPlainStartOfContainerImagesUsesTemplate(t *testing.T) {
	runCases(t, map[string]func(*Action){
		"a VM without a project": func(*Action) {},
		"a service of a project": joinProject,
		"a pod of a project": func(a *Action) {
			joinProject(a)
			boot := a.Assignment.Spec.GetBoot()
			boot.Program = nil
			boot.Containers = []*blixardv1.Container{{Name: "web"}}
		},
	}, func(t *testing.T, change func(*Action)) {
		action := plainStart()
		change(&action)
		wantValue(t, "SuitsTemplate", SuitsTemplate(action), true)
	})
}

func TestAnyOtherStartUsesNoTemplate(t *testing.T) {
	runCases(t, map[string]func(*Action){
		"the target of a migration":       func(a *Action) { a.Verb = Receive },
		"the restore of a snapshot":       func(a *Action) { a.Restore = &logv1.RestoreFrom{} },
		"a paused VM":                     func(a *Action) { a.Assignment.Paused = true },
		"the ingress":                     func(a *Action) { a.Assignment.Project = bootspec.IngressProject },
		"another hypervisor":              func(a *Action) { a.Assignment.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER },
		"a spec that turns templates off": func(a *Action) { a.Assignment.Spec.Template = blixardv1.TemplateUse_TEMPLATE_USE_OFF },
		"a VM with its own kernel":        func(a *Action) { a.Assignment.Spec.GetBoot().Program = nil },
		"a VM with kernel arguments":      func(a *Action) { a.Assignment.Spec.GetBoot().Cmdline = "quiet" },
		"a VM with a share":               func(a *Action) { a.Assignment.Spec.Shares = []*blixardv1.Share{{}} },
		"a VM with a device":              func(a *Action) { a.Assignment.Spec.Devices = []*blixardv1.DeviceRequest{{}} },
		"a q35 machine":                   func(a *Action) { a.Assignment.Spec.Machine = blixardv1.Machine_MACHINE_Q35 },
	}, func(t *testing.T, change func(*Action)) {
		action := plainStart()
		change(&action)
		wantValue(t, "SuitsTemplate", SuitsTemplate(action), false)
	})
}

var threeTemplates = []TemplateUse{{Name: "newest", At: 30}, {Name: "oldest", At: 10}, {Name: "middle", At: 20}}

func TestOnlyNewestTemplatesWithinLimitAreKept(t *testing.T) {
	const (
		now   = 30
		limit = 1
	)
	unused := UnusedTemplates(threeTemplates, now, MaxTemplateIdle, limit)
	wantValue(t, "the unused templates", unused, []string{"middle", "oldest"})
}

func TestTemplateIsUnusedAfterItsIdleTime(t *testing.T) {
	const now = 20 + MaxTemplateIdle // the last moment of the middle one
	unused := UnusedTemplates(threeTemplates, now, MaxTemplateIdle, len(threeTemplates))
	wantValue(t, "the unused templates", unused, []string{"oldest"})
}
