package access

import (
	"cmp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// specChange is a spec that a command gives to the VM with a name.
type specChange struct {
	vm string
	// old is the present effective spec, or nil for a new VM. next may be nil or invalid, which Apply reports.
	old, next *blixardv1.VMSpec
}

// specChanges returns the spec that a command gives a VM, if any. Only admins restore backups, so those are left out.
func specChanges(s Records, cmd *logv1.Command) []specChange {
	switch op := cmd.Op.(type) {
	case *logv1.Command_CreateVm:
		name := cmp.Or(op.CreateVm.GetName(), op.CreateVm.GetNamePrefix()+"*")
		return []specChange{{vm: name, next: op.CreateVm.GetSpec()}}
	case *logv1.Command_CloneSnapshot:
		saved := proto.CloneOf(s.Snapshot(op.CloneSnapshot.GetName()).GetSpec())
		if saved != nil {
			vmspec.DropIdentity(saved)
		}
		return []specChange{{vm: op.CloneSnapshot.GetVm(), next: vmspec.AsRequest(saved)}}
	case *logv1.Command_UpdateVm:
		vm := s.VM(op.UpdateVm.GetName())
		return changeOf(vm, updatedSpec(vm, op.UpdateVm))
	case *logv1.Command_RollbackVm:
		name := op.RollbackVm.GetName()
		return changeOf(s.VM(name), vmspec.AsRequest(RollbackSpec(s.History(name), op.RollbackVm.GetSpecGeneration())))
	case *logv1.Command_RestoreSnapshot:
		snapshot := s.Snapshot(op.RestoreSnapshot.GetName())
		return changeOf(s.VM(snapshot.GetVm()), vmspec.AsRequest(snapshot.GetSpec()))
	}
	return nil
}

// changeOf returns the change of a VM to a spec, unless one of them is nil.
func changeOf(vm *logv1.VM, next *blixardv1.VMSpec) []specChange {
	if vm == nil || next == nil {
		return nil
	}
	return []specChange{{vm: vm.Name, old: vm.Spec, next: next}}
}

// updatedSpec returns the written spec that a VM has after an update. The VM may be nil.
func updatedSpec(vm *logv1.VM, op *logv1.UpdateVMOp) *blixardv1.VMSpec {
	if vm == nil || !op.Merge {
		return op.GetSpec()
	}
	merged, _, _ := vmspec.Merge(record.WrittenSpec(vm), op.Spec, op.Fields) // Apply reports the error
	return merged
}

// possibleSpecs returns the specs that the host of a VM may run: each one from the reported generation on.
func possibleSpecs(s Records, vm *logv1.VM) []*blixardv1.VMSpec {
	specs := []*blixardv1.VMSpec{vm.Spec}
	for _, earlier := range s.History(vm.Name) {
		if earlier.SpecGeneration >= vm.Status.GetSpecGeneration() {
			specs = append(specs, earlier.Spec)
		}
	}
	return specs
}

// RollbackSpec returns the spec of a generation in a history, or nil. Generation 0 means the last one.
func RollbackSpec(history []*logv1.Generation, generation uint32) (spec *blixardv1.VMSpec) {
	for _, earlier := range history {
		if generation == 0 || generation == earlier.SpecGeneration {
			spec = earlier.Spec
		}
	}
	return spec
}

// adminFields has a check for each value of a spec that only admins may set, although it does not reach the host.
// A check returns the refusal for other users, or nil.
var adminFields = []func(Records, specChange) *logv1.Error{checkLease, checkDomains, checkDottedNames, checkNetworks}

// CheckAdminFields returns a refusal if only an admin may give a VM the spec of a command, or a file its name.
func CheckAdminFields(s Records, cmd *logv1.Command) *logv1.Error {
	if err := checkFileName(cmd.GetTagImage().GetName()); err != nil {
		return err
	}
	for _, change := range specChanges(s, cmd) {
		for _, check := range adminFields {
			if err := check(s, change); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkLease refuses a lease that is longer than the cluster's, and than the VM's present one. One fence ends all
// leases of a host, so the failover of each VM there waits for the longest.
func checkLease(s Records, change specChange) *logv1.Error {
	// An instance keeps the on_lease_end with which it was started, and then has the lease of a host that can't freeze.
	isKilled := func(spec *blixardv1.VMSpec) bool {
		return spec.GetOnLeaseEnd() == blixardv1.OnLeaseEnd_ON_LEASE_END_KILL
	}
	mayBeKilled := change.old != nil && slices.ContainsFunc(possibleSpecs(s, s.VM(change.vm)), isKilled)
	leaseOf := func(spec *blixardv1.VMSpec) uint32 {
		return record.ShortLeaseMs(s.Settings(), spec, &logv1.HostFacts{Freezes: !mayBeKilled})
	}

	wantedMs := leaseOf(change.next)
	usualMs := s.Settings().GetLeaseMs()
	if wantedMs <= max(usualMs, leaseOf(change.old)) {
		return nil
	}
	return text.Error(logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED, "spec.lease", text.LeaseNeedsAdmin, text.Millis(wantedMs), text.Millis(usualMs))
}

// checkDomains refuses a domain. The cluster would get a certificate for that name.
func checkDomains(_ Records, change specChange) *logv1.Error {
	if names := vmspec.DomainNames(change.next); len(names) > 0 {
		return text.Error(logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED, "spec.domains", text.DomainNeedsAdmin, names[0])
	}
	return nil
}

// checkDottedNames refuses a DNS name with a dot. The other guests of the network would
// resolve deb.example.org to that VM, including those of admins.
func checkDottedNames(_ Records, change specChange) *logv1.Error {
	for _, chosen := range index.ChosenNames(change.vm, change.next) {
		if strings.Contains(chosen.Name, ".") {
			return text.Error(logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED, "", text.DottedNameNeedsAdmin, chosen.Name, chosen.Network)
		}
	}
	return nil
}

// checkNetworks refuses an interface on a privileged network.
func checkNetworks(s Records, change specChange) *logv1.Error {
	for _, network := range claimsOfKinds(change.next, index.ClaimNetwork) {
		if isPrivilegedNetwork(s, network.Name) {
			return text.Error(logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED, "spec.interfaces", text.NetworkNeedsAdmin, network.Name)
		}
	}
	return nil
}

// editorPrefix begins each name that an editor gives to a kernel or a disk image. Clients look such names up, and
// send only digests. So the cluster can't refuse an editor's name to an admin's VM, as it does for container images.
const editorPrefix = "editor-"

// checkFileName refuses a name that an admin's spec could use without knowing who has chosen the content.
func checkFileName(name string) *logv1.Error {
	if name == "" || strings.HasPrefix(name, editorPrefix) {
		return nil
	}
	return text.Error(logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED, "name", text.FileNameNeedsAdmin, name, editorPrefix)
}
