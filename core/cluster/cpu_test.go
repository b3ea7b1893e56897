package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// mixedCPUsScene returns two hosts with KVM. The CPU of ant is newer than that of bee.
func mixedCPUsScene(t *testing.T) *scene {
	s := newScene(t, "ant", "bee")
	s.changeFacts("ant", fields{"Kvm": &logv1.KVM{Usable: true}, "Cpu": &logv1.HostCPU{
		Id: "new", Vendor: "Intel", Models: []string{"New-v1", "Middle-v2", "Old-v1"}, Mitigations: []string{"spec-ctrl", "ssbd", "md-clear"},
	}})
	s.changeFacts("bee", fields{"Kvm": &logv1.KVM{Usable: true}, "Cpu": &logv1.HostCPU{
		Id: "old", Vendor: "Intel", Models: []string{"Middle-v2", "Old-v1"}, Mitigations: []string{"spec-ctrl", "ssbd", "stibp"},
	}})
	return s
}

func specWithCPU(model string) *blixardv1.VMSpec {
	return edited(imageSpec(), fields{"CpuModel": model})
}

func TestMoveBetweenCPUsNeedsTheSuggestedModel(t *testing.T) {
	const common = "Middle-v2,+spec-ctrl,+ssbd"
	for name, spec := range map[string]*blixardv1.VMSpec{"image": imageSpec(), "NixOS": systemSpec()} {
		t.Run(name, func(t *testing.T) {
			s := mixedCPUsScene(t)
			s.runVM("web", spec)
			move := &logv1.MigrateVMOp{Name: "web", To: "bee"}
			s.refuseWith(move, "has another CPU than ant ('blixard vm update web --now --cpu-model "+common+"'")

			// The guest keeps the CPU with which it has booted.
			s.accept(updateCmd("web", edited(spec, fields{"CpuModel": common})))
			s.observe("web", fields{"SpecGeneration": 1})
			s.refuseWith(move, "web")

			s = mixedCPUsScene(t)
			s.runVM("web", edited(spec, fields{"CpuModel": common}))
			s.accept(&logv1.MigrateVMOp{Name: "web"})
		})
	}
}

func TestDifferenceOfCPUs(t *testing.T) {
	for name, c := range map[string]struct {
		model    string
		ant, bee fields
		refusal  string
	}{
		"the same CPU":    {bee: fields{"Cpu.Id": "new"}},
		"emulated CPUs":   {ant: fields{"Kvm.Usable": false}, bee: fields{"Kvm.Usable": false}},
		"another vendor":  {model: "Old-v1", bee: fields{"Cpu.Vendor": "AMD"}, refusal: "has a CPU of another vendor than ant"},
		"a missing model": {model: "New-v1", refusal: "does not support the CPU model New-v1"},
		"a missing flag":  {model: "Old-v1,+md-clear", refusal: "does not support the CPU flag md-clear"},
		"a hostile model": {
			ant: fields{"Cpu.Models": []string{"$(reboot)-v1", "Old-v1"}}, bee: fields{"Cpu.Models": []string{"$(reboot)-v1", "Old-v1"}},
			refusal: "--cpu-model Old-v1,",
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := mixedCPUsScene(t)
			s.changeFacts("ant", c.ant)
			s.changeFacts("bee", c.bee)
			s.runVM("web", specWithCPU(c.model))

			move := &logv1.MigrateVMOp{Name: "web"}
			if c.refusal == "" {
				s.accept(move)
			} else {
				s.refuseWith(move, c.refusal)
			}
		})
	}
}

func TestVMRunsOnlyOnHostsWithItsCPUModel(t *testing.T) {
	s := mixedCPUsScene(t)
	s.addVM("web", specWithCPU("Old-v1,+stibp"))
	s.wantVM("web", fields{"Placement.Node": "bee"})
	s.refuseWith(updateCmd("web", specWithCPU("New-v1")), "does not support the CPU model New-v1")

	s.addVM("db", specWithCPU("New-v1,+stibp"))
	why := "ant " + text.HostLacksCPUFlag.With("stibp") + "; bee " + text.HostLacksCPUModel.With("New-v1")
	s.wantStatus("db", logv1.Phase_PHASE_PENDING, "NoHostCan", text.NoHostCanRun.With(why))

	s.changeFacts("ant", fields{"Cpu.Mitigations": []string{"stibp"}}) // new microcode
	s.wantVM("db", fields{"Placement.Node": "ant"})
}

func TestCPUModelIsChecked(t *testing.T) {
	s := mixedCPUsScene(t)
	for model, refusal := range map[string]string{
		"Westmere":               "not a CPU model with its version",
		"host":                   "not a CPU model with its version",
		"Old-v1 -drive file=x":   "not a CPU model with its version",
		"Old-v1,-ssbd":           "not a CPU model with its version",
		"Old-v1,+invtsc":         "not a mitigation",
		"Old-v1,+ssbd,+ssbd":     "is repeated",
		"Old-v1,+ssbd,enforce=0": "not a mitigation",
	} {
		s.refuseWith(createCmd("web", specWithCPU(model)), refusal)
	}

	firecracker := edited(specWithCPU("Old-v1"), fields{"Hypervisor": blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER})
	s.refuseWith(createCmd("web", firecracker), "cpu models")
}
