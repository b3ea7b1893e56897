package qemu

import (
	"os/exec"
	"slices"
	"strings"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/drivertest"
	"github.com/blixard/blixard/vmm/testtier"
)

// QEMU must start the best model that it has listed, and refuse a model and a flag that it has not listed.
func TestQEMUAgreesWithItsListOfCPUs(t *testing.T) {
	program := testtier.Program(t, "qemu-system-x86_64")
	cpus, err := Machine{Program: program}.QueryCPUs(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	newer := slices.Index(cpus.Models, "Westmere-v1")
	if newer < 0 || slices.Index(cpus.Models, "Conroe-v1") < newer {
		t.Errorf("Westmere does not precede Conroe: %v", cpus.Models)
	}
	const alias = "Westmere"
	const without64Bits = "pentium3-v1"
	const withAVX512 = "Skylake-Server-v1"
	for _, model := range []string{alias, without64Bits, withAVX512} {
		if slices.Contains(cpus.Models, model) {
			t.Errorf("%s is listed", model)
		}
	}

	for model, want := range map[string]bool{
		strings.Join(append(cpus.Models[:1:1], cpus.Mitigations...), ",+"): true,
		"Westmere-v1,+pcid": slices.Contains(cpus.Mitigations, "pcid"),
		withAVX512:          false,
	} {
		cmd := exec.CommandContext(t.Context(), program,
			"-M", microvmType, "-accel", "tcg", "-cpu", CPUArg(model), "-S", "-nodefaults", "-display", "none", "-qmp", "stdio")
		cmd.Stdin = strings.NewReader(`{"execute":"qmp_capabilities"}{"execute":"quit"}`)
		if out, err := cmd.CombinedOutput(); (err == nil) != want {
			t.Errorf("%s: %v\n%s", model, err, out)
		}
	}
}

func TestSavedMemoryDependsOnTheModelInsteadOfTheHost(t *testing.T) {
	m := Machine{KVM: true}
	for name, describe := range map[string]func(model string) string{
		"move": func(model string) string {
			b := drivertest.SampleBoot()
			b.CPUModel = model
			return m.shapeOf(b)
		},
		"snapshot": func(model string) string { return New(m, nil).MachineName(&blixardv1.VMSpec{CpuModel: model}) },
	} {
		if !strings.Contains(describe(""), driver.CPUModel()) {
			t.Errorf("a %s without a model ignores the host's CPU: %s", name, describe(""))
		}
		if got := describe("EPYC-v3,+ibpb"); strings.Contains(got, driver.CPUModel()) || !strings.Contains(got, "EPYC-v3,+ibpb of "+driver.CPUVendor()) {
			t.Errorf("a %s with a model depends on %s", name, got)
		}
	}
}

func TestTemplateHasTheCPUOfItsVM(t *testing.T) {
	b := drivertest.SampleBoot()
	b.CPUModel = "EPYC-v3"
	argv, err := Machine{}.stableArgv(placeholdersOf(b))
	if err != nil || !slices.Contains(argv, "EPYC-v3,enforce") {
		t.Errorf("%v, %v", argv, err)
	}
}
