package backup

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/proto/advice"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/hostapi"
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

	paths := backup.PathsOf(d.view, vm)
	for _, image := range paths.Images {
		d.lacking = append(d.lacking, lackingPath{path: image, why: "no backup contains a disk at a path of the host", isImage: true})
	}

	host = backup.HostOfPaths(d.view, vm)
	for _, share := range paths.Shares {
		if why := hostapi.WhyNoShares(host); why != "" {
			d.lacking = append(d.lacking, lackingPath{path: share.Path, why: why})
		} else {
			shares = append(shares, &hostv1.CaptureVolume{Uid: backup.ShareUID(vm.Name, share.Path), Share: hostapi.ShareOf(vm, share)})
		}
	}
	return host, shares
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
