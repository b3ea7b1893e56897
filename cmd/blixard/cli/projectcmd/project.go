// Package projectcmd is 'blixard project'. The cluster stores no record for a project, so the list is derived from the VMs.
package projectcmd

import (
	"cmp"
	"maps"
	"slices"

	"github.com/blixard/blixard/cmd/blixard/cli/deploy"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

// Cmd is 'blixard project'.
type Cmd struct {
	List     ListCmd            `cmd:"" aliases:"ls" help:"List the projects of compose files, flakes and spec files."`
	Rollback deploy.RollbackCmd `cmd:"" help:"Undo the last deploy of a project. Volumes keep their data."`
	Delete   deploy.DeleteCmd   `cmd:"" aliases:"rm" help:"Delete the VMs, networks and secrets of a project. Volumes and disks are kept."`
}

// Project is the VMs that the deploys of one source have created.
type Project struct {
	// Name is empty for a flake without blixard.project.
	Name string
	// Source is the file or the flake of the last deploy that has recorded one.
	Source string
	VMs    []*blixardv1.VM
}

// Argument returns what selects the project in a command.
func (p *Project) Argument() string { return cmp.Or(p.Name, p.Source) }

// Group returns the projects of some VMs in the order of their names, and the VMs that no deploy has created.
func Group(vms []*blixardv1.VM) (projects []*Project, others []*blixardv1.VM) {
	byArgument := map[string]*Project{}
	for _, vm := range vms {
		if !rollout.IsInProject(vm, vm.Project) {
			others = append(others, vm)
			continue
		}

		key := cmp.Or(vm.Project, rollout.RecordOf(vm.Annotations).Source)
		if byArgument[key] == nil {
			byArgument[key] = &Project{Name: vm.Project}
		}
		byArgument[key].VMs = append(byArgument[key].VMs, vm)
	}

	for _, key := range slices.Sorted(maps.Keys(byArgument)) {
		project := byArgument[key]
		project.Source = lastSource(project.VMs)
		projects = append(projects, project)
	}
	return projects, others
}

func lastSource(vms []*blixardv1.VM) string {
	var last rollout.Release
	for _, vm := range vms {
		release := rollout.RecordOf(vm.Annotations).Release
		if release.Source != "" && release.Number >= last.Number {
			last = release
		}
	}
	return last.Source
}
