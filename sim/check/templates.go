package check

import (
	"fmt"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm/bootspec"
)

// templateChecker checks that a guest starts only from a template with its kernel and its machine, and only if its
// spec allows that. A host keeps a limited number of templates.
type templateChecker struct{}

const (
	ownTemplate  = "a guest starts from a template that suits it"
	fewTemplates = "a host keeps few templates"
)

func (ck *templateChecker) subscribe(w *env) {
	on(w, func(e world.TemplateSaved) {
		if n := len(e.Machine.Templates); n == 0 || n > w.MaxTemplates() {
			w.FailRun(fewTemplates, "%s keeps %d templates", e.Machine.Name, n)
		}
	})
	on(w, func(e world.TemplateLoaded) { ck.onLoad(w, e) })
}

func (ck *templateChecker) onLoad(w *env, e world.TemplateLoaded) {
	w.checks["templates"]++
	assignment := e.Guest.Dir.TemplateStart.Assignment
	has := describeMachine(e.Template.Origin)
	needs := describeMachine(assignment)
	if has != needs {
		w.FailRun(ownTemplate, "%s starts from a template with %s, and needs %s", e.Guest.Instance, has, needs)
	}
	if requiresBoot(assignment.Spec) || assignment.Project == bootspec.IngressProject {
		w.FailRun(ownTemplate, "%s starts from a template, and must boot", e.Guest.Instance)
	}

	// A host reads the project only from its assignment, so the assignment must agree with the cluster's record.
	vm := w.Newest.VMs[assignment.Name]
	isCurrent := vm.GetUid() == assignment.Uid && vm.GetAssignmentRevision() == assignment.Revision
	if isCurrent && vm.Project != assignment.Project {
		w.FailRun(ownTemplate, "%s of the project %q is assigned as one of %q", e.Guest.Instance, vm.Project, assignment.Project)
	}
	isForProjects := e.Template.Origin.Project != ""
	if hasProject := assignment.Project != ""; hasProject != isForProjects {
		w.FailRun(ownTemplate, "%s of the project %q starts from a template for %q", e.Guest.Instance, assignment.Project, e.Template.Origin.Project)
	}
}

// requiresBoot reports whether a spec rules out a start from a template.
func requiresBoot(spec *blixardv1.VMSpec) bool {
	isContainer := spec.GetBoot().GetProgram() != nil || len(spec.GetBoot().GetContainers()) > 0
	usesHost := len(spec.Shares) > 0 || len(spec.Devices) > 0
	return spec.Template == blixardv1.TemplateUse_TEMPLATE_USE_OFF || usesHost || !isContainer
}

// describeMachine describes all that a template must have in common with the guests that start from it.
func describeMachine(a *logv1.Assignment) string {
	boot := a.Spec.GetBoot()
	disks := len(boot.GetDisks()) + len(a.Spec.Volumes)
	return fmt.Sprintf("kernel %.8s, initrd %.8s, arguments %q, %d vCPUs, %d MiB, %d disks and %d interfaces",
		boot.GetKernel().GetDigest(), boot.GetInitrd().GetDigest(), boot.GetCmdline(),
		a.Spec.Vcpus, a.Spec.MemoryMiB(), disks, len(a.Interfaces))
}

// templateMismatch describes a wrong status or a missing identity after a start from a template, or returns "".
func templateMismatch(vm *logv1.VM, g *world.Guest) string {
	switch {
	case vm.GetStatus().GetFromTemplate() != g.FromTemplate:
		return fmt.Sprintf("is reported to have started from a template: %t, and has: %t", vm.Status.FromTemplate, g.FromTemplate)
	case g.NeedsIdentity && !vm.Paused:
		return "has started from a template, and has no identity"
	}
	return ""
}
