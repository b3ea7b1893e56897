package fit

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// BlocksDomain reports whether a VM or a container keeps another one, of a service and a project, from having a domain
// (docs/spec/ingress.md). It does so by having the same path, or by having any other path of the name outside of the project.
func BlocksDomain(container *logv1.VM, service, project string, domain bootspec.Domain) (byPath, byProject bool) {
	sameService := service != "" && service == container.Spec.Service
	if sameService || container.Deleting {
		return false, false
	}

	sameProject := project != "" && project == container.Project
	for _, other := range bootspec.Domains(container.Spec) {
		byPath = byPath || other.Route() == domain.Route()
		byProject = byProject || (other.Name == domain.Name && other.Path != domain.Path && !sameProject)
	}
	return byPath, byProject
}
