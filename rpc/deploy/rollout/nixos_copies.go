package rollout

import (
	"cmp"
	"strings"

	"github.com/blixard/blixard/core/rehearse"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A new NixOS VM with data gets copies wherever a compose service would. But more can stand in its way, such as a disk that
// the runner doesn't create, or a second host without Nix or FUSE. The cluster already decides all that for --copies, so
// the first plan simply asks for the copies. If the rehearsal rejects them, the caller plans again with
// Options.RejectedCopies, because a default must never be the reason why a deploy fails.

// defaultNixOSCopies gives a VM the standard number of copies if it is new, or notes why it gets only one.
func (p *Plan) defaultNixOSCopies(c *Change, standard uint32) {
	// With its own default, the cluster chooses the number when it creates the VM.
	if !vmspec.NixBuilt(c.Spec) || !c.Create || p.cluster.DefaultCopyCount > 1 {
		return
	}

	if why := cmp.Or(c.whyCopiesNeedConsent(), p.Options.RejectedCopies[c.group.Name]); why != "" {
		addOnce(&p.Notes, "%s keeps its data on one host, because %s.", c.group.Name, why)
		return
	}
	c.Spec.Copies = standard
	c.hasDefaultCopies = true
}

// whyCopiesNeedConsent returns why only the user can decide that a NixOS VM has copies, as a clause, or "".
func (c *Change) whyCopiesNeedConsent() string {
	const preStartRisk = ", whose files a copy would lack"
	flake := c.Spec.GetFlake()
	switch {
	case c.group.TakeOver != nil:
		return "a take-over begins with the disks of that host"
	case len(flake.GetImports()) > 0:
		return "its imports begin with the files of that host"
	case flake.GetConfig() != nil && !c.group.WithoutPreStart:
		return "it has a microvm.preStart" + preStartRisk
	}

	// Only a host evaluates the modules of a spec file.
	for _, module := range c.Spec.GetNixos().GetModules() {
		if module.GetFile() != nil || strings.Contains(module.GetInline(), "preStart") {
			return "its modules may set microvm.preStart" + preStartRisk
		}
	}
	return ""
}

// noteRejectedCopies sets Plan.RejectedCopies from the outcomes of the VMs and the forecasts of a rehearsal.
func (p *Plan) noteRejectedCopies(forecasts []*blixardv1.HostLossForecast) {
	p.RejectedCopies = map[string]string{}
	for _, c := range p.Changes() {
		if !c.hasDefaultCopies {
			continue
		}

		// The forecast counts each copy of a new VM as in sync, unless no host can take it.
		forecast := find(forecasts, func(f *blixardv1.HostLossForecast) bool { return f.Vm == c.Name })
		switch {
		case c.isRefused():
			p.RejectedCopies[c.group.Name] = "the cluster would refuse copies: " + c.Outcome.Refusal.Message
		case c.Outcome.GetNoHostReason() != "":
			p.RejectedCopies[c.group.Name] = "no host could run it with copies: " + c.Outcome.NoHostReason
		case forecast.GetReason() == string(rehearse.NoInSyncCopy):
			p.RejectedCopies[c.group.Name] = "no other host can take a copy; that needs Nix, root, /dev/fuse and enough disk space"
		}
	}
}
