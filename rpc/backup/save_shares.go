package backup

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/proto/advice"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/vmm/bootspec"
)

// lackingPath is a path that a VM writes on its host, and that its backup lacks although the path has not opted out.
type lackingPath struct {
	path, why string
	isImage   bool
}

// sharesToCapture returns the shares of the saved VM, if any, with their host. It lists the other paths as lacking.
func (d *draft) sharesToCapture() (host *logv1.Node, shares []*hostv1.CaptureVolume) {
	d.lacking = nil
	vm := d.manifest.Vm
	hasHadHost := vm.GetPlacement() != nil || vm.GetShareNodeId() != 0 || len(vm.GetExistingPaths()) > 0
	if !hasHadHost {
		return nil, nil
	}

	host = backup.HostOfPaths(d.view, vm)
	var handled []string
	for _, version := range d.withRunningVersion(vm) {
		paths := backup.PathsOf(d.view, version)
		for _, image := range paths.Images {
			if !bootspec.Within(image, handled) {
				handled = append(handled, image)
				d.lacking = append(d.lacking, lackingPath{path: image, why: "no backup contains a disk at a path of the host", isImage: true})
			}
		}

		for _, share := range paths.Shares {
			if bootspec.Within(share.Path, handled) {
				continue
			}
			handled = append(handled, share.Path)

			if why := hostapi.WhyNoShares(host); why != "" {
				d.lacking = append(d.lacking, lackingPath{path: share.Path, why: why})
			} else {
				shares = append(shares, &hostv1.CaptureVolume{Uid: backup.ShareUID(vm.Name, share.Path), Share: hostapi.ShareOf(version, share)})
			}
		}
	}
	return host, shares
}

// withRunningVersion returns a VM, and then the VM with the spec that its guest runs, if that is an earlier one. After an
// update, the guest writes its old paths until the next start, which may be months away.
func (d *draft) withRunningVersion(vm *logv1.VM) []*logv1.VM {
	history := d.view.History(vm.Name)
	i := slices.IndexFunc(history, func(g *logv1.Generation) bool { return g.SpecGeneration == vm.Status.GetSpecGeneration() })
	if i < 0 || vm.Deallocated {
		return []*logv1.VM{vm}
	}

	running := logv1.Shallow(vm)
	running.Runner = history[i].Runner
	running.Spec = logv1.Shallow(history[i].Spec)
	running.Spec.BackupExclude = slices.Concat(running.Spec.BackupExclude, vm.Spec.BackupExclude)
	return []*logv1.VM{vm, running}
}

// describeLacking returns a clause for each lacking path, and the next step. Both are empty for a complete backup.
func (d *draft) describeLacking() (clauses []string, next string) {
	if len(d.lacking) == 0 {
		return nil, ""
	}
	for _, lacking := range d.lacking {
		clauses = append(clauses, fmt.Sprintf("it lacks %s (%s)", lacking.path, lacking.why))
	}

	next = "correct the cause"
	if d.lacking[0].isImage {
		next = "move the data into a disk as " + advice.Blixard("vm", "explain", d.summary.Name).Quoted() + " shows"
	}
	again := advice.Blixard("backup", "create", d.summary.Name)
	return clauses, next + ", or leave the path out with " + d.optOutOf(d.lacking[0].path) + "; then run " + again.Quoted()
}

// optOutOf returns the command or the setting that excludes a path of the saved VM. A deploy would undo the command.
func (d *draft) optOutOf(path string) string {
	vm := d.manifest.Vm
	switch {
	case d.summary.Project == "":
		update := advice.Blixard("vm", "update", vm.Name)
		for _, excluded := range slices.Concat(vm.Spec.BackupExclude, []string{path}) { // the flag replaces the list
			update = update.With("--backup-exclude", excluded)
		}
		return update.Quoted()
	case vm.Spec.GetFlake() != nil:
		return "the option backupExclude in blixard.vms, and a deploy"
	}
	return "the key backup_exclude (below x-blixard in a compose file), and a deploy"
}
