package vmview

import (
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Details returns a table of one VM with notes.
func Details(vm *blixardv1.VM, more ...string) output.Table {
	t := Table([]*blixardv1.VM{vm}, time.Now())
	t.Notes = slices.Concat(StatusNotes(vm), more, memoryNotes(vm), buildNotes(vm), networkNotes(vm), volumeNotes(vm), deviceNotes(vm))
	return t
}

func Table(vms []*blixardv1.VM, now time.Time) output.Table {
	t := output.Table{
		Head: []string{"NAME", "NODE", "PHASE", "HEALTH", "HYPERVISOR", "VCPUS", "MEMORY", "AGE"},
		Wide: []string{"UID", "ATTEMPT", "LABELS", "REASON", "MESSAGE"},
	}
	for _, v := range vms {
		t.Names = append(t.Names, v.GetName())
		t.Rows = append(t.Rows, []string{
			v.GetName(), v.GetStatus().GetNode(), Phase(v), healthText(v), hypervisorText(v),
			fmt.Sprint(v.GetEffectiveSpec().GetVcpus()), output.Size(v.GetEffectiveSpec().GetMemoryBytes()), output.Age(v.GetCreateTime(), now),
			v.GetUid(), fmt.Sprint(v.GetStatus().GetStartCount()), output.Labels(v.GetLabels()),
			v.GetStatus().GetReason(), output.FirstLine(v.GetStatus().GetMessage()),
		})
	}
	return t
}

// Result returns the output for a VM. Notes are omitted if it is one of several.
func Result(vm *blixardv1.VM, several bool) output.Result {
	if several {
		return output.Result{Message: vm, Table: Table([]*blixardv1.VM{vm}, time.Now())}
	}
	return output.Result{Message: vm, Table: Details(vm)}
}
