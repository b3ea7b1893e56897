package resource

import (
	"fmt"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/hypervisor"
)

// NodeDetails returns sentences for people about what a host can run.
func NodeDetails(f *logv1.HostFacts) (notes []string) {
	if f == nil {
		return nil
	}
	if k := f.GetKvm(); k != nil {
		how := "not usable"
		if k.GetUsable() {
			how = "usable"
		}
		notes = append(notes, fmt.Sprintf("KVM is %s: %s", how, k.GetWhy()))
	}
	notes = append(notes, hypervisorNotes(f)...)
	for _, d := range f.GetDevices() {
		notes = append(notes, fmt.Sprintf("device %s: %s", d.GetKind(), d.GetAddress()))
	}
	if !f.GetBridges() {
		notes = append(notes, "VMs can't be attached to bridges: the daemon is not allowed to create bridges and taps (CAP_NET_ADMIN, /dev/net/tun), "+
			"or the users of VMs can't open /dev/net/tun; the log of the daemon has the reason")
	}
	if why := f.GetSharesWhy(); why != "" {
		notes = append(notes, "directories can't be shared with VMs: "+why)
	}
	if list := f.GetAllowPaths(); len(list) > 0 {
		notes = append(notes, "directories that VMs may share: "+strings.Join(list, ", "))
	} else if f.GetShares() {
		notes = append(notes, "no directories may be shared with VMs (serve --allow-path)")
	}
	if list := f.GetSharedPaths(); len(list) > 0 {
		notes = append(notes, "directories that are one file system with other hosts: "+strings.Join(list, ", "))
	}
	if i := f.GetIsolation(); i != nil {
		note := "cgroups limit each VM: " + strings.Join(i.GetBounds(), ", ")
		if len(i.GetBounds()) == 0 {
			note = "cgroups limit nothing"
		}
		if i.GetBoundsWhy() != "" {
			note += "; " + i.GetBoundsWhy()
		}
		notes = append(notes, note)
		if i.GetUsers() != "" {
			notes = append(notes, "each VM of an image runs as its own user: "+i.GetUsers())
		} else if i.GetUsersWhy() != "" {
			notes = append(notes, i.GetUsersWhy())
		}
		if i.GetJailer() != "" {
			notes = append(notes, "Firecracker runs in its jailer: "+i.GetJailer())
		} else if i.GetJailerWhy() != "" {
			notes = append(notes, "Firecracker runs without its jailer: "+i.GetJailerWhy())
		}
	}
	if f.GetNix() {
		notes = append(notes, "Nix can build NixOS VMs and flakes")
	} else {
		notes = append(notes, "NixOS VMs and flakes can't be built: they need Nix, and serve --allow nix (see blixard doctor)")
	}
	return notes
}

// hypervisorNotes returns a sentence for each kind of hypervisor.
func hypervisorNotes(f *logv1.HostFacts) (notes []string) {
	has := map[blixardv1.Hypervisor]*logv1.HypervisorFact{}
	for _, h := range f.GetHypervisors() {
		has[h.GetHypervisor()] = h
	}
	unusable := map[blixardv1.Hypervisor]string{}
	for _, h := range f.GetUnusableHypervisors() {
		unusable[h.GetHypervisor()] = h.GetWhy()
	}
	for _, k := range hypervisor.Table {
		h := has[k.Hypervisor]
		if why := unusable[k.Hypervisor]; why != "" {
			notes = append(notes, k.Name+" is not usable: "+why)
			continue
		}
		if h == nil && k.Program == "" {
			notes = append(notes, k.Name+": not allowed (serve --allow process)")
			continue
		}
		if h == nil {
			notes = append(notes, k.Name+": not installed")
			continue
		}
		note := fmt.Sprintf("%s %s", k.Name, strings.TrimPrefix(h.GetVersion(), k.Name+": "))
		switch {
		case h.GetKvm() || k.Program == "":
		case k.Answer(logv1.Capability_CAPABILITY_EMULATION) == hypervisor.Yes:
			note += ", emulates"
		default:
			note += ", not usable without KVM"
		}
		can := hypervisor.Of(h.GetCapabilities()...)
		var lacks []string
		for _, c := range k.Can().List() {
			switch {
			case can.Has(hypervisor.Of(c)) || len(h.GetCapabilities()) == 0:
			case k.Since(c) != "":
				lacks = append(lacks, fmt.Sprintf("%s (needs version %s)", hypervisor.Name(c), k.Since(c)))
			default:
				lacks = append(lacks, hypervisor.Name(c))
			}
		}
		if len(lacks) > 0 {
			note += "; without " + strings.Join(lacks, ", ")
		}
		notes = append(notes, note)
	}
	return notes
}
