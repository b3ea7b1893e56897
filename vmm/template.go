package vmm

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// This file decides which VMs start from a template, how a template is named, and when it is deleted.
//
// A template is the saved memory of a guest that has booted its kernel, and has not received a spec. Package
// vmm/storage/templates stores them, and the QEMU driver creates and loads them.

// SuitsTemplate reports whether an action may use a template.
func SuitsTemplate(a Action) bool {
	isFreshStart := a.Verb == Start && a.Restore == nil
	if !isFreshStart || a.Assignment.GetPaused() {
		return false
	}
	if a.Assignment.GetHypervisor() != blixardv1.Hypervisor_HYPERVISOR_QEMU {
		return false
	}

	spec := a.Assignment.GetSpec()
	if spec.GetTemplate() == blixardv1.TemplateUse_TEMPLATE_USE_OFF {
		return false
	}
	if !bootspec.HasPrograms(spec.GetBoot()) || spec.GetBoot().GetCmdline() != "" {
		return false
	}

	// The ingress faces the internet with the keys of all domains, so it shares no memory.
	if a.Assignment.GetProject() == bootspec.IngressProject {
		return false
	}

	hasExtraDevices := len(spec.Shares) > 0 || len(spec.Devices) > 0
	return !hasExtraDevices && spec.Machine != blixardv1.Machine_MACHINE_Q35
}

// TemplateKey has everything that the memory of a template depends on.
type TemplateKey struct {
	Kernel, Initrd string   // digests
	Hypervisor     string   // identifies the program
	Host           string   // the CPU and the kernel of the host
	Machine        []string // the command line, with the size of the memory and the placeholders
	// OfProjects keeps the VMs that any editor can create from sharing memory with those of projects.
	OfProjects bool
}

// Name returns the name of the template.
func (k TemplateKey) Name() string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%#v", k))
	return fmt.Sprintf("%.16x", sum)
}

// The limits of a host. No disk space is reserved for templates.
const (
	MaxTemplates    = 16
	MaxTemplateIdle = 7 * 24 * 3600 * 1_000_000_000 // nanoseconds
)

// TemplateUse is the last time at which a VM from a template has run, or else the time of its creation.
type TemplateUse struct {
	Name string
	At   int64
}

// UnusedTemplates returns the names of the templates to delete: all but the limit newest, and those older than
// maxIdle. Times are in nanoseconds.
func UnusedTemplates(all []TemplateUse, now, maxIdle int64, limit int) (names []string) {
	newestFirst := slices.Clone(all)
	slices.SortStableFunc(newestFirst, func(a, b TemplateUse) int { return cmp.Compare(b.At, a.At) })

	for i, use := range newestFirst {
		isSurplus := i >= limit
		isIdle := now-use.At > maxIdle
		if isSurplus || isIdle {
			names = append(names, use.Name)
		}
	}
	return names
}
