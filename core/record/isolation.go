package record

import (
	"cmp"
	"net/netip"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// A VM from a backup may run while its original does: as a duplicate, in 'backup verify', or in a trial restore. These
// take the ports, shares and devices out of its spec. This file finds what they can't take out.

// OriginID returns the id of the cluster whose backups and IPv6 ranges a cluster has. Only a trial has those of another one.
func OriginID(meta *logv1.Meta) string {
	return cmp.Or(meta.GetTrial().GetOriginClusterId(), meta.GetClusterId())
}

// WhyInseparable returns what a duplicate of a VM would share with the original or with its host, as a marker of package text,
// or "". A flake or a NixOS module declares such things in its own files, which a restore can't change.
func WhyInseparable(vm *logv1.VM) string {
	config := vm.Spec.GetFlake().GetConfig()
	withoutShares := logv1.Shallow(vm.Spec)
	withoutShares.Shares = nil

	paths := bootspec.HostPaths(withoutShares)
	for _, used := range vmspec.DataPaths(withoutShares, vm.Runner) {
		isDropped := slices.ContainsFunc(vm.Spec.Shares, func(share *blixardv1.Share) bool { return share.Source == used })
		if vmspec.NixBuilt(vm.Spec) && !isDropped {
			paths = append(paths, used)
		}
	}

	switch {
	case len(paths) > 0:
		return text.NeedsHostPath.With(paths[0])
	case len(config.GetPciDevices()) > 0:
		return text.FlakeUsesDevice.With()
	case len(config.GetPorts()) > 0:
		return text.FlakeForwardsPorts.With()
	case len(config.GetHostInterfaces()) > 0 || len(config.GetHostLinks()) > 0:
		return text.FlakeUsesLinks.With()
	}
	return ""
}

// WhyNotIsolable is WhyInseparable for a VM that must also reach nothing outside of its internal networks.
func WhyNotIsolable(vm *logv1.VM) string {
	if why := WhyInseparable(vm); why != "" {
		return why
	}

	config := vm.Spec.GetFlake().GetConfig()
	switch {
	case vm.Spec.GetProcess() != nil:
		return text.IsHostProcess.With()
	case vm.Spec.GetFlake() != nil && config == nil:
		return text.RunnerIsOpaque.With()
	case config.GetHasInterfaces():
		return text.FlakeOwnInterfaces.With()
	case slices.ContainsFunc(Containers(vm), probesElsewhere):
		return text.ProbesOtherAddress.With()
	}
	return ""
}

func probesElsewhere(container *logv1.VM) bool {
	return !RedirectProbe(proto.CloneOf(container.Spec.Health), container)
}

// RedirectProbe lets a health check, which may be nil, call the duplicate in place of the original. It reports whether that is possible.
func RedirectProbe(health *blixardv1.Health, original *logv1.VM) (ok bool) {
	ok = true
	if tcp := health.GetTcp(); tcp != nil {
		tcp.Port, ok = guestPortAt(original, tcp.Host, tcp.Port)
		tcp.Host = ""
	}
	if http := health.GetHttp(); http != nil {
		http.Port, ok = guestPortAt(original, http.Host, http.Port)
		http.Host = ""
	}
	return ok
}

// guestPortAt returns the port of a guest at which a connection to an address arrives. ok is false if it may arrive elsewhere.
func guestPortAt(vm *logv1.VM, host string, port uint32) (guestPort uint32, ok bool) {
	hasAddress := func(a *logv1.Attachment) bool { return a.Address == host || a.Address6 == host }
	if host == "" || slices.ContainsFunc(vm.Attachments, hasAddress) {
		return port, true
	}

	address, err := netip.ParseAddr(host)
	if err != nil || !address.IsLoopback() {
		return 0, false
	}
	return vmspec.ForwardedPort(vm.Spec, address, port)
}
