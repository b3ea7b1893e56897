package rollout

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Only admins deploy, so the cluster accepts all that a source asks for. But the source may come from a stranger, and its
// user expects it to stay inside of VMs. So each new way to a host is a warning, which needs consent. The final specs are
// examined, and not the files, so that the rule holds for each kind of source.

// warnOfHostAccess warns of all that the VMs of a plan can do on their hosts, and could not do before.
func (p *Plan) warnOfHostAccess() {
	for _, g := range p.Services() {
		for _, c := range g.VMs {
			// A temporary replica has the spec of the others, and a one-off container has that of Plan.OneOff.
			if !c.Deletes() && !c.record.OneOff {
				p.warnOfNewAccess(g.Name, c.earlier().GetSpec(), c.Spec)
			}
		}
	}

	if p.OneOff != nil && p.oneOffPlace == nil {
		service := p.Project.OneOff
		p.warnOfNewAccess(service.Name, p.standIn(service).Before.GetSpec(), p.OneOff)
	}
}

// warnOfNewAccess compares two specs of a service. old may be nil.
func (p *Plan) warnOfNewAccess(service string, old, spec *blixardv1.VMSpec) {
	// A variable such as LD_PRELOAD makes another program, too. A rollback only returns to one that has run there.
	isOtherProgram := !proto.Equal(old.GetProcess(), spec.GetProcess()) && !p.Options.Rollback
	if process := spec.GetProcess(); process != nil && isOtherProgram {
		addOnce(&p.Warnings, "%s runs %q on its host, outside of any VM.", service, strings.Join(process.Argv, " "))
	}

	// The scripts are a part of the system, and a plan can't see them before the build. So each other system counts.
	isSameSystem := vmspec.SameSystem(old.GetFlake(), spec.GetFlake()) && proto.Equal(old.GetNixos(), spec.GetNixos())
	if isNix(spec) && !isSameSystem && !p.Options.Rollback {
		addOnce(&p.Warnings, "%s is a NixOS VM, whose configuration can run commands on its host. Deploy it only if you trust its authors.", service)
	}

	granted := hostAccessOf(old)
	for _, ability := range hostAccessOf(spec) {
		if !slices.Contains(granted, ability) {
			addOnce(&p.Warnings, "%s %s.", service, ability)
		}
	}

	// What an admin has opened in the default network is meant for any VM.
	for _, name := range networksOf(spec) {
		isJoined := name != vmspec.DefaultNetwork && !slices.Contains(networksOf(old), name)
		if network := named(p.cluster.Networks, name); isJoined && network != nil && !p.owns(network) {
			p.warnOfOpenNetwork(name, network.Spec)
		}
	}
}

// hostAccessOf describes what a guest gets of its host. Two equal phrases stand for the same access. spec may be nil.
func hostAccessOf(spec *blixardv1.VMSpec) (abilities []string) {
	if spec == nil {
		return nil
	}

	config := spec.GetFlake().GetConfig()
	for _, device := range spec.Devices {
		addOnce(&abilities, "gets %d of its host's devices of the kind %s", max(device.Count, 1), device.Kind)
	}
	for _, address := range config.GetPciDevices() {
		addOnce(&abilities, "gets the device %s of its host", address)
	}
	return slices.Concat(abilities, pathAccessOf(spec), networkAccessOf(spec))
}

func pathAccessOf(spec *blixardv1.VMSpec) (abilities []string) {
	for _, share := range flatten(spec).Shares {
		ability := describePathAccess(share.Source, share.ReadOnly)
		if share.User != "" {
			ability += ", as the user " + share.User
		}
		abilities = append(abilities, ability)
	}
	for _, disk := range spec.GetNixos().GetDisks() {
		if path.IsAbs(disk.Path) {
			abilities = append(abilities, describePathAccess(disk.Path, disk.ReadOnly))
		}
	}

	config := spec.GetFlake().GetConfig()
	for _, mount := range config.GetMounts() {
		if path.IsAbs(mount.Source) {
			addOnce(&abilities, "%s", describePathAccess(mount.Source, mount.ReadOnly))
		}
	}
	for _, credential := range config.GetHostCredentials() {
		addOnce(&abilities, "%s", describePathAccess(credential, true))
	}
	return abilities
}

func describePathAccess(hostPath string, isReadOnly bool) string {
	if isReadOnly {
		return "can read " + hostPath + " on its host"
	}
	return "can write " + hostPath + " on its host"
}

// networkAccessOf describes the connections of a VM that the filters of the cluster's networks don't cover.
func networkAccessOf(spec *blixardv1.VMSpec) (abilities []string) {
	config := spec.GetFlake().GetConfig()
	for _, name := range slices.Concat(config.GetHostInterfaces(), config.GetHostLinks()) {
		addOnce(&abilities, "is attached to the interface %s of its host, which Blixard does not filter", name)
	}
	for _, nic := range flatten(spec).Interfaces {
		if tap := nic.GetTap(); tap != nil {
			addOnce(&abilities, "is attached to %s on its host", cmp.Or(tap.Bridge, tap.Name, "a tap"))
		}
		if nic.GetUser() != nil {
			addOnce(&abilities, "can connect to the loopback address of its host")
		}
	}

	for _, container := range bootspec.Containers(spec) {
		if health := container.Spec.GetHealth(); access.ProbesElsewhere(container.Spec) {
			addOnce(&abilities, "has its host send health checks to %s", cmp.Or(health.GetTcp().GetHost(), health.GetHttp().GetHost()))
		}
	}
	return abilities
}

// warnOfOpenNetwork warns if a network that the plan creates or joins leads to the hosts.
func (p *Plan) warnOfOpenNetwork(name string, spec *blixardv1.NetworkSpec) {
	if bridge := spec.GetBridge(); bridge != "" {
		addOnce(&p.Warnings, "The network %s attaches its VMs to the bridge %s of their hosts, without a filter.", name, bridge)
	}
	for _, opened := range spec.GetHostPorts() {
		ports := fmt.Sprint("port ", opened.Port)
		if opened.Count > 1 {
			ports = fmt.Sprintf("ports %d to %d", opened.Port, opened.Port+opened.Count-1)
		}
		addOnce(&p.Warnings, "The network %s lets its VMs connect to the %s of the hosts.", name, ports)
	}
}
