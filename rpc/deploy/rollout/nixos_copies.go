package rollout

import (
	"maps"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/rehearse"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A new NixOS VM with data gets copies wherever a compose service would. But more can stand in its way, such as a disk that
// the runner doesn't create, or a second host without Nix or FUSE. The cluster already decides all that for --copies, so
// the first plan simply asks for the copies. If the rehearsal rejects them, the caller plans again with
// Options.RejectedCopies, because a default must never be the reason why a deploy fails.

// preStartRisk is true even if an older node has evaluated the flake, and has not reported the option.
const preStartRisk = "it may write other files in microvm.preStart, which a copy would lack"

// defaultNixOSCopies gives a VM the standard number of copies if it is new, or notes why it gets only one.
func (p *Plan) defaultNixOSCopies(c *Change, standard uint32) {
	// With its own default, the cluster chooses the number when it creates the VM.
	if !vmspec.NixBuilt(c.Spec) || !c.Creates() || p.cluster.DefaultCopyCount > 1 {
		return
	}

	if why := c.whyCopiesNeedConsent(); why != "" {
		p.noteOneCopy(c.group.Name, why)
		return
	}
	if p.Options.RejectedCopies[c.group.Name] == "" {
		c.Spec.Copies = standard
		p.withDefaultCopies = append(p.withDefaultCopies, c)
	}
}

func (p *Plan) noteOneCopy(service, why string) {
	addOnce(&p.Notes, "%s keeps its data on one host, because %s.", service, why)
}

// whyCopiesNeedConsent returns why only the user can decide that a NixOS VM has copies, as a clause, or "".
func (c *Change) whyCopiesNeedConsent() string {
	switch {
	case c.group.TakeOver != nil:
		return "a take-over begins with the disks of that host"
	case len(c.Spec.GetFlake().GetImports()) > 0:
		return "its imports begin with the files of that host"
	case vmspec.DiskReplacedByPreStart(c.Spec) != "":
		return "its microvm.preStart deletes or replaces " + vmspec.DiskReplacedByPreStart(c.Spec) + ", which is not in scratchVolumes"
	case c.mayHavePreStart():
		return preStartRisk
	}
	return ""
}

func (c *Change) mayHavePreStart() bool {
	if c.Spec.GetFlake().GetConfig() != nil {
		return !c.group.WithoutPreStart
	}

	// Only a host evaluates the modules of a spec file.
	return slices.ContainsFunc(c.Spec.GetNixos().GetModules(), func(module *blixardv1.NixosModule) bool {
		return module.GetFile() != nil || strings.Contains(module.GetInline(), "preStart")
	})
}

// notePreStartBesideCopies warns of a preStart in a deployed VM that keeps copies for which its source doesn't ask.
func (p *Plan) notePreStartBesideCopies(c *Change) {
	isAskedFor := c.group.Spec.Copies != 0 || p.Options.CopyCount != 0
	if !c.Creates() && !isAskedFor && c.copyCount() > 1 && c.mayHavePreStart() {
		addOnce(&p.Notes, "%s keeps its copies, but %s.", c.group.Name, preStartRisk)
	}
}

// explainScratch returns a clause about the scratch volumes of a VM that survives the loss of its host, or "".
func explainScratch(spec *blixardv1.VMSpec) string {
	if len(spec.GetScratchVolumes()) == 0 {
		return ""
	}
	return "; as at each boot, it gets an empty " + listNames(spec.ScratchVolumes)
}

// judgeDefaultCopies sets Plan.RejectedCopies from the outcomes of the VMs and the forecasts of a rehearsal.
func (p *Plan) judgeDefaultCopies(forecasts []*blixardv1.HostLossForecast) {
	p.RejectedCopies = map[string]string{}
	withDefault := filter(p.Changes(), func(c *Change) bool { return slices.Contains(p.withDefaultCopies, c) })
	for _, c := range withDefault {
		// The forecast counts each copy of a new VM as in sync, unless no host can take it.
		forecast := find(forecasts, func(f *blixardv1.HostLossForecast) bool { return f.Vm == c.Name })
		switch {
		case c.isRefused():
			p.RejectedCopies[c.group.Name] = "the cluster would refuse copies: " + c.Outcome.Refusal.Message
		case c.IsBlocked():
			p.RejectedCopies[c.group.Name] = "no host could run it with copies: " + c.Outcome.NoHostReason
		case forecast.GetReason() == string(rehearse.NoInSyncCopy):
			p.RejectedCopies[c.group.Name] = "no other host can take a copy; that needs Nix, root, /dev/fuse and enough disk space"
		}
	}

	// Only a plan that works without the copies shows that they were the obstacle.
	blocked := find(p.Changes(), (*Change).IsBlocked)
	if blocked == nil {
		for _, service := range slices.Sorted(maps.Keys(p.Options.RejectedCopies)) {
			p.noteOneCopy(service, p.Options.RejectedCopies[service])
		}
		return
	}

	// The mirror of one VM may have taken the space that another VM needs.
	mayLackSpace := !blocked.isRefused() && len(withDefault) > 0
	if mayLackSpace && len(p.RejectedCopies) == 0 {
		last := withDefault[len(withDefault)-1]
		p.RejectedCopies[last.group.Name] = blocked.Name + " would find no host beside its copy"
	}
}

// IsBlocked reports whether the rehearsal has refused a VM, or has found no host for it.
func (c *Change) IsBlocked() bool { return c.isRefused() || c.Outcome.GetNoHostReason() != "" }
