package rollout

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// The cluster finds what ties each VM to its host. Its advice is for a VM that exists, and that no deploy manages. This file
// adapts the advice to a plan, and lists the VMs that need the same remedy in one note.

// nameScratchOption puts the name of the service into the cluster's advice, because the cluster doesn't know a flake's names.
func (c *Change) nameScratchOption(remedy string) string {
	return strings.ReplaceAll(text.Sentence(remedy), "blixard.vms.NAME.scratchVolumes", "blixard.vms."+c.group.Name+".scratchVolumes")
}

// setTies gives each VM its ties, with advice that works before and after the deploy.
func (p *Plan) setTies(ties []*blixardv1.HostTie) {
	byName := map[string]*Change{}
	for _, c := range p.Changes() {
		byName[c.Name] = c
	}
	for _, tie := range ties {
		if c := byName[tie.Vm]; c != nil && c.group.Spec != nil {
			tie.Advice = c.nameScratchOption(tie.Advice)
			c.Ties = append(c.Ties, tie)
		}
	}

	var internal []internalNetwork
	for _, g := range p.Services() {
		internal = append(internal, g.internalNetworks()...)
	}
	for _, c := range p.Changes() {
		if c.group.Spec != nil && !c.Deletes() {
			p.addInternalTies(c, internal)
		}
	}

	addCopies := p.adviseCopies()
	for _, c := range p.Changes() {
		for _, tie := range c.Ties {
			switch {
			case tie.Importable:
				tie.Advice = c.adviseImport(tie)
			case vmspec.KindOfTie(tie) == vmspec.TieNoPolicy:
				tie.Advice = `onHostLoss = "replace" in blixard.vms lets a VM without disks start elsewhere`
			case !c.lacksOnlyCopies() || p.countHosts(nil) < 2:
			case slices.ContainsFunc(p.Changes(), (*Change).takesOver): // a take-over begins with one copy
				tie.Advice = "in the next deploy, " + addCopies
			default:
				tie.Advice = addCopies
			}
		}
		p.warnOfIgnoredPolicies(c)
	}
}

func isOneCopy(tie *blixardv1.HostTie) bool { return vmspec.KindOfTie(tie) == vmspec.TieOneCopy }

func (c *Change) lacksOnlyCopies() bool {
	return len(c.Ties) == 1 && isOneCopy(c.Ties[0]) && vmspec.DiskReplacedByPreStart(c.Spec) == ""
}

func (c *Change) takesOver() bool { return c.Creates() && c.group.TakeOver != nil }

// staysTied reports whether a VM that keeps running has a tie that Options.CopyCount does not end.
func (c *Change) staysTied() bool {
	remains := func(tie *blixardv1.HostTie) bool {
		return !isOneCopy(tie) && vmspec.KindOfTie(tie) != vmspec.TieNoPolicy
	}
	return !c.Deletes() && !c.group.Job && slices.ContainsFunc(c.Ties, remains)
}

// TiedInSpiteOfCopies returns a VM that Options.CopyCount should let survive its host, and that can't, or nil. The cluster
// refuses copies for such a VM, but one without data gets none.
func (p *Plan) TiedInSpiteOfCopies() *Change {
	if p.Options.CopyCount <= 1 {
		return nil
	}
	return find(p.Changes(), (*Change).staysTied)
}

// adviseCopies returns the flags that give copies to the services which lack nothing else.
func (p *Plan) adviseCopies() string {
	var services []string
	isAnyRefused := false
	for _, g := range p.Services() {
		for _, c := range g.VMs {
			switch vm := c.VM(); {
			case vm.lacksOnlyCopies():
				addOnce(&services, "%s", g.Name)
			case len(vm.Ties) > 0 && keepsData(vm.Spec), vm.staysTied():
				isAnyRefused = true
			}
		}
	}

	if isAnyRefused {
		return "--only " + strings.Join(services, ",") + " --copies 2 changes that"
	}
	return "--copies 2 changes that"
}

// adviseImport returns how the path of a tie becomes a disk.
func (c *Change) adviseImport(tie *blixardv1.HostTie) string {
	isLive := vmspec.KindOfTie(tie) == vmspec.TieLiveShare
	if !isLive && len(c.group.VMs) > 1 {
		return "use a volume in its place, because 'blixard vm unshare' does not work for replicas"
	}

	if c.takesOver() {
		var flags []string
		for _, other := range filter(c.Ties, (*blixardv1.HostTie).GetImportable) {
			flags = append(flags, "--unshare "+advice.Word(other.Subject))
		}
		return "to copy the data into disks of the VM, deploy with " + strings.Join(flags, " ")
	}

	// The command finds only what the VM has already.
	isNew := func(other *blixardv1.HostTie) bool {
		return other.Importable && !slices.ContainsFunc(allTiesOf(c.Before.GetSpec()), func(old *blixardv1.HostTie) bool { return old.Subject == other.Subject })
	}
	if slices.ContainsFunc(c.Ties, isNew) {
		return "after the deploy, " + tie.Advice
	}
	return tie.Advice
}

// allTiesOf returns the ties that a spec, which may be nil, has if no host declares a path.
func allTiesOf(spec *blixardv1.VMSpec) []*blixardv1.HostTie {
	return vmspec.Ties(spec, nil, func(string) bool { return false })
}

// warnOfIgnoredPolicies reports what the source of a VM asks for, and its ties prevent.
func (p *Plan) warnOfIgnoredPolicies(c *Change) {
	source := c.group.Spec
	if source == nil || c.Deletes() {
		return
	}

	// A live share is the usual state of a project on its author's machine, so it needs no consent.
	obstacles := reject(c.Ties, func(tie *blixardv1.HostTie) bool { return vmspec.KindOfTie(tie) == vmspec.TieLiveShare })
	isChanged := c.Creates() || c.Diff != SameSpec
	if source.OnHostLoss == replace && len(obstacles) > 0 && isChanged {
		addOnce(&p.Warnings, "%s stays on a lost host in spite of on_host_loss replace, because of %s.", c.group.Name, vmspec.DescribeTies(obstacles))
	}

	if images := vmspec.BackupPathsOf(source, nil, nil).Images; vmspec.HasBackupSchedule(source) && len(images) > 0 {
		addOnce(&p.Notes, "The backups of %s don't contain %s.", c.group.Name, listNames(images))
	}
}

// noteTies adds a note for each remedy, with the services that need it.
func (p *Plan) noteTies() {
	// With one host, a single copy and a live share are the rule.
	isAlone := p.countHosts(nil) < 2
	usual := []vmspec.TieKind{vmspec.TieOneCopy, vmspec.TieNoPolicy, vmspec.TieLiveShare, vmspec.TieLabels, vmspec.TieReadOnlyVolume}

	var ties []*blixardv1.HostTie
	serviceOf := map[string]string{}
	for _, c := range p.Changes() {
		serviceOf[c.Name] = c.group.Name
		ties = append(ties, reject(c.Ties, func(tie *blixardv1.HostTie) bool {
			return isAlone && slices.Contains(usual, vmspec.KindOfTie(tie))
		})...)
	}

	// The copies come last, because they need the other remedies.
	for _, group := range vmspec.GroupByAdvice(slices.Concat(reject(ties, isOneCopy), filter(ties, isOneCopy))) {
		var services []string
		for _, tie := range group {
			addOnce(&services, "%s", serviceOf[tie.Vm])
		}

		subject := services[0] + " is tied to its host"
		if len(services) > 1 {
			subject = listNames(services) + " are tied to their hosts"
		}
		p.Notes = append(p.Notes, fmt.Sprintf("%s by %s: %s.", subject, vmspec.DescribeTies(group), group[0].Advice))
	}
}
