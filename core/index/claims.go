package index

import (
	"cmp"
	"fmt"
	"iter"
	"path"
	"strings"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/mark"
)

// This file lists all that a spec refers to, and indexes the claims of the projects for package access.

// ClaimKind is a kind of thing that a request can refer to. Users read the values.
type ClaimKind string

// The kinds of claims.
const (
	ClaimVM         ClaimKind = "VM"
	ClaimSnapshot   ClaimKind = "snapshot"
	ClaimVolume     ClaimKind = "volume"
	ClaimSecret     ClaimKind = "secret"
	ClaimNetwork    ClaimKind = "network"
	ClaimImage      ClaimKind = "image"      // by its digest
	ClaimRepository ClaimKind = "image name" // see RepositoryOf
	ClaimService    ClaimKind = "service"
	ClaimDNSName    ClaimKind = "DNS name" // NAME.NETWORK, in lower case
	ClaimPorts      ClaimKind = "port"
	ClaimName       ClaimKind = "name" // of a new resource, a project or a lock
)

// Claim is one thing that a request uses, changes or takes.
type Claim struct {
	Kind ClaimKind
	Name string
	// Only for ports, whose Name is for people.
	protocol    blixardv1.Protocol
	first, last uint32
	// These only tell two claims to the same thing apart.
	address  string
	readOnly bool
}

// ClaimsOf returns all that a VM with a name and a spec uses or takes. The spec may be nil, written, effective or invalid.
func ClaimsOf(vm string, spec *blixardv1.VMSpec) (claims []Claim) {
	add := func(kind ClaimKind, name string) {
		if name != "" {
			claims = append(claims, Claim{Kind: kind, Name: name})
		}
	}

	for _, image := range record.SpecArtifacts(spec) {
		add(ClaimImage, image.GetDigest())
	}
	for _, container := range bootspec.Containers(spec) {
		add(ClaimService, container.Spec.GetService())
		for _, mount := range container.Spec.GetVolumes() {
			claims = append(claims, Claim{Kind: ClaimVolume, Name: mount.GetVolume(), readOnly: mount.GetReadOnly()})
		}
		for _, mount := range container.Spec.GetSecrets() {
			add(ClaimSecret, mount.GetSecret())
		}
		for _, files := range container.Spec.GetImage().GetFiles() {
			add(ClaimImage, files.GetSource().GetDigest())
		}
		for _, disk := range container.PodEntry.GetDisks() {
			add(ClaimImage, disk.GetSource().GetDigest())
		}
		claims = append(claims, networkClaims(vm, container)...)
	}
	return claims
}

// networkClaims returns the networks of a container of a VM, with its names and its published ports in each.
func networkClaims(vm string, container bootspec.Container) (claims []Claim) {
	for network, nic := range interfacesOf(container) {
		claims = append(claims, Claim{Kind: ClaimNetwork, Name: network})

		for _, name := range append(dnsNames(vm, container), nic.GetAliases()...) {
			claims = append(claims, Claim{Kind: ClaimDNSName, Name: strings.ToLower(name + "." + network)})
		}
		for _, forward := range nic.GetPorts() {
			ports := vmspec.HostPorts(forward)
			claims = append(claims, Claim{
				Kind:     ClaimPorts,
				Name:     vmspec.FormatPorts(ports),
				protocol: ports.Protocol,
				first:    ports.Port,
				last:     vmspec.LastPort(ports),
				address:  forward.Address,
			})
		}
	}
	return claims
}

// interfacesOf returns the interfaces that a container has or gets by default, each after the name of its network.
func interfacesOf(container bootspec.Container) iter.Seq2[string, *blixardv1.Interface] {
	interfaces := container.Spec.NetworkInterfaces()
	if vmspec.JoinsDefaultNetwork(container.Spec) && container.PodEntry.GetNetworkOf() == "" {
		interfaces = []*blixardv1.Interface{{}}
	}

	return func(yield func(string, *blixardv1.Interface) bool) {
		for _, nic := range interfaces {
			network := cmp.Or(nic.GetNetwork(), vmspec.DefaultNetwork)
			if network != vmspec.NoNetwork && !yield(network, nic) {
				return
			}
		}
	}
}

// NetworkName is a name in one network.
type NetworkName struct{ Name, Network string }

// ChosenNames returns the names from which the DNS names of a VM are formed: its own, its services and its aliases.
func ChosenNames(vm string, spec *blixardv1.VMSpec) (names []NetworkName) {
	for _, container := range bootspec.Containers(spec) {
		_, service := path.Split(container.Spec.GetService())
		for network, nic := range interfacesOf(container) {
			for _, name := range append([]string{vm, service}, nic.GetAliases()...) {
				names = append(names, NetworkName{name, network})
			}
		}
	}
	return names
}

// dnsNames returns the names that a container of a VM has in each of its networks.
func dnsNames(vm string, container bootspec.Container) []string {
	names := []string{vm}
	if container.Name != "" {
		names = []string{container.Name + "." + vm}
	}
	if service := container.Spec.GetService(); service != "" {
		names = append(names, path.Base(service))
	}
	return names
}

// exclusiveClaims returns the claims of a project's VM that others must not add to their VMs.
func exclusiveClaims(vm *logv1.VM) []Claim {
	// A dependency on the VM would wait for a service with its name instead.
	claims := []Claim{{Kind: ClaimService, Name: vm.Name}}

	// Networks, kernels and container images are there to be shared. Usage.OfUpload has the other files.
	for _, claim := range ClaimsOf(vm.Name, vmspec.AsRequest(vm.Spec)) {
		if claim.Kind != ClaimNetwork && claim.Kind != ClaimImage {
			claims = append(claims, claim)
		}
	}

	// The next deploy may use any tag.
	for _, container := range bootspec.Containers(vm.WrittenSpec) {
		if image := container.Spec.GetImage(); image != nil {
			claims = append(claims, Claim{Kind: ClaimRepository, Name: RepositoryOf(image.Reference)})
		}
	}
	return claims
}

// RepositoryOf returns the canonical name of an image without its tag and digest, or "" for an invalid name.
func RepositoryOf(name string) string {
	reference, _ := vmspec.ImageReference("", name)
	directory, last := path.Split(reference)
	if end := strings.IndexAny(last, ":@"); end >= 0 {
		last = last[:end]
	}
	return directory + last
}

// countUploads counts the local files in a written spec of a VM. The spec may be nil.
func (x *Usage) countUploads(vm string, written *blixardv1.VMSpec, delta int) {
	if written == nil {
		return
	}
	for _, container := range bootspec.Containers(written) {
		for _, files := range container.Spec.GetImage().GetFiles() {
			x.count(upload+files.GetSource().GetDigest(), vm, delta)
		}
	}
	for _, file := range bootspec.NixArtifacts(written) {
		x.count(upload+file.Digest, vm, delta)
	}
}

// key returns the key in Usage, without the project. A range of ports has one for each port.
func (c Claim) key(port uint32) string {
	if c.Kind == ClaimPorts {
		return fmt.Sprintf("%s%s/%d/%010d", claimed, c.Kind, c.protocol, port)
	}
	return claimed + string(c.Kind) + "/" + c.Name
}

// countClaims counts the claims of a VM for its project. The VM may be nil.
func (x *Usage) countClaims(vm *logv1.VM, delta int) {
	if vm.GetProject() == "" {
		return
	}
	for _, claim := range exclusiveClaims(vm) {
		for port := claim.first; port <= claim.last; port++ {
			x.count(claim.key(port), vm.Project, delta)
		}
	}
}

// Claimant returns a project whose VMs have a claim in their newest specs, whether or not they run, or "".
func (x *Usage) Claimant(claim Claim) (project string) {
	x.counts.Ascend(claim.key(claim.first)+"\x00", func(key string, _ int) bool {
		if thing, owner, _ := strings.Cut(key, "\x00"); thing <= claim.key(claim.last) {
			mark.ReachIf(claim.first < claim.last && thing != claim.key(claim.first), "access: a range of ports reaches into those of a project")
			project = owner
		}
		return false
	})
	return project
}
