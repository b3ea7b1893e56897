package qemu

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"slices"
	"strings"

	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/driver"
)

// CPUArg returns the value of -cpu for a VMSpec.cpu_model. Without enforce, QEMU would leave out the features that
// the host lacks, and a guest that arrives from another host would crash when it uses one.
func CPUArg(model string) string { return model + ",enforce" }

// GuestCPU describes the CPU that a guest sees on this host, given its VMSpec.cpu_model. The guest's memory is valid
// only where the result is the same.
func GuestCPU(model string, kvm bool) string {
	switch {
	case !kvm:
		return cmp.Or(model, "max")
	case model == "":
		return driver.CPUModel()
	}
	return model + " of " + driver.CPUVendor() // KVM shows the vendor of the host
}

// cpuArg returns the value of -cpu for a boot.
func (m Machine) cpuArg(b driver.Boot) string {
	switch {
	case b.CPUModel != "":
		return CPUArg(b.CPUModel)
	case m.KVM && !b.Q35 && mayAbortWithSGX(m.Version):
		return "max,sgx=off"
	case m.KVM:
		return "max"
	}
	return emulatedCPU
}

// mayAbortWithSGX reports whether a version of QEMU, which may be unknown, aborts a microvm whose CPU has the host's SGX.
// No guest has a use for SGX, because none gets memory for enclaves. But other versions keep the flag, since the saved
// memory of their guests is valid only with the same CPU.
func mayAbortWithSGX(version string) bool {
	isBefore := func(other string) bool { return bootspec.CompareVersions(version, other) < 0 }
	switch {
	case isBefore("8"):
		return isBefore("7.2.14")
	case isBefore("9"):
		return isBefore("8.2.7")
	}
	return isBefore("9.0.3")
}

// CPUs lists what QEMU can show a guest on this host.
type CPUs struct {
	// Models are the versioned 64-bit models, those with the most features first.
	Models []string
	// Mitigations is a subset of bootspec.Mitigations.
	Mitigations []string
}

// QueryCPUs asks QEMU which CPUs it can run with the machine's accelerator. The error may be driver.ErrNoAnswer.
func (m Machine) QueryCPUs(ctx context.Context) (CPUs, error) {
	models, err := m.runnableModels(ctx)
	if err != nil {
		return CPUs{}, fmt.Errorf("list the CPU models: %w", err)
	}

	const hostModel = "max"
	features, err := m.expandModels(ctx, append([]string{hostModel}, models...))
	if err != nil {
		return CPUs{}, fmt.Errorf("list the features of the CPU models: %w", err)
	}

	const longMode = "lm"
	models = slices.DeleteFunc(models, func(model string) bool { return !features[model][longMode] })
	slices.SortFunc(models, func(a, b string) int {
		return cmp.Or(cmp.Compare(len(features[b]), len(features[a])), strings.Compare(a, b))
	})
	mitigations := slices.DeleteFunc(slices.Clone(bootspec.Mitigations), func(flag string) bool { return !features[hostModel][flag] })
	return CPUs{Models: models, Mitigations: mitigations}, nil
}

// runnableModels returns the versioned models of which this host lacks no feature.
func (m Machine) runnableModels(ctx context.Context) (models []string, err error) {
	type definition struct {
		Name        string   `json:"name"`
		Unavailable []string `json:"unavailable-features"`
	}
	results, err := runQueries[[]definition](ctx, m, `{"execute":"query-cpu-definitions"}`)
	if err != nil {
		return nil, err
	}

	for _, model := range results[0] {
		if len(model.Unavailable) == 0 && bootspec.IsVersionedCPUModel(model.Name) {
			models = append(models, model.Name)
		}
	}
	return models, nil
}

// expandModels returns the set of features of each model.
func (m Machine) expandModels(ctx context.Context, models []string) (map[string]map[string]bool, error) {
	type expansion struct {
		Model struct {
			Properties map[string]any `json:"props"`
		} `json:"model"`
	}
	var queries []string
	for _, model := range models {
		queries = append(queries, fmt.Sprintf(`{"execute":"query-cpu-model-expansion","arguments":{"type":"static","model":{"name":%q}}}`, model))
	}
	results, err := runQueries[expansion](ctx, m, queries...)
	if err != nil {
		return nil, err
	}

	features := map[string]map[string]bool{}
	for i, model := range models {
		features[model] = map[string]bool{}
		for name, value := range results[i].Model.Properties {
			if isOn, _ := value.(bool); isOn {
				features[model][name] = true
			}
		}
	}
	return features, nil
}

// runQueries executes QMP commands in a QEMU without a guest, and returns one result for each.
func runQueries[T any](ctx context.Context, m Machine, queries ...string) ([]T, error) {
	cmd := exec.CommandContext(ctx, m.Program,
		"-M", "none", "-accel", m.accelerator(),
		"-nodefaults", "-no-user-config", "-display", "none",
		"-qmp", "stdio")
	cmd.Stdin = strings.NewReader(`{"execute":"qmp_capabilities"}` + strings.Join(queries, "") + `{"execute":"quit"}`)
	out, err := driver.RunTest(ctx, cmd)
	if err != nil {
		return nil, err
	}

	var results []T
	for replies := json.NewDecoder(strings.NewReader(out)); len(results) < len(queries); {
		var reply struct {
			Return json.RawMessage `json:"return"`
			Error  json.RawMessage `json:"error"`
		}
		if err := replies.Decode(&reply); err != nil {
			return nil, fmt.Errorf("read the reply of QEMU: %w", err)
		}
		if reply.Error != nil {
			return nil, fmt.Errorf("QEMU: %.200s", reply.Error)
		}

		// The greeting and the reply to qmp_capabilities have no result.
		if reply.Return == nil || bytes.Equal(reply.Return, []byte("{}")) {
			continue
		}
		var result T
		if err := json.Unmarshal(reply.Return, &result); err != nil {
			return nil, fmt.Errorf("read the reply of QEMU: %w", err)
		}
		results = append(results, result)
	}
	return results, nil
}
