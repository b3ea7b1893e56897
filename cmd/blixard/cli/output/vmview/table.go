package vmview

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Table returns a table with a row for each VM.
func Table(vms ...*blixardv1.VM) output.Table {
	t := output.Table{
		Head: []string{"NAME", "NODE", "PHASE", "HEALTH", "HYPERVISOR", "VCPUS", "MEMORY", "AGE"},
		Wide: []string{"UID", "ATTEMPT", "LABELS", "REASON", "MESSAGE"},
	}
	for _, vm := range vms {
		status := vm.GetStatus()
		vcpus, memory := sizeCells(vm)
		t.AddRow(vm.GetName(),
			vm.GetName(),
			status.GetNode(),
			Phase(vm),
			healthText(vm),
			hypervisorText(vm),
			vcpus,
			memory,
			output.Age(vm.GetCreateTime()),

			vm.GetUid(),
			fmt.Sprint(status.GetStartCount()),
			output.Labels(vm.GetLabels()),
			status.GetReason(),
			output.FirstLine(status.GetMessage()),
		)
	}
	return t
}

// sizeCells returns the columns VCPUS and MEMORY. They are empty for a container without a limit of its own.
func sizeCells(vm *blixardv1.VM) (vcpus, memory string) {
	if count := vm.GetEffectiveSpec().GetVcpus(); count != 0 {
		vcpus = fmt.Sprint(count)
	}
	if bytes := SpecMemory(vm); bytes != 0 {
		memory = output.Size(bytes)
	}
	return vcpus, memory
}

// Details returns a table of one VM with notes.
func Details(vm *blixardv1.VM, more ...string) output.Table {
	t := Table(vm)
	t.Notes = slices.Concat(
		StatusNotes(vm),
		more,
		oneOffNotes(vm),
		suspensionNotes(vm),
		memoryNotes(vm),
		buildNotes(vm),
		containerNotes(vm),
		volumeNotes(vm),
		copyNotes(vm),
		deviceNotes(vm),
	)
	return t
}

// Result returns the output for a VM. Notes are omitted if it is one of several.
func Result(vm *blixardv1.VM, several bool) output.Result {
	if several {
		return output.Result{Message: vm, Table: Table(vm)}
	}
	return output.Result{Message: vm, Table: Details(vm)}
}
