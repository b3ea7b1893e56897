package index

import (
	"maps"
	"slices"
	"strconv"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// SearchTerm is a property by which records can be found.
type SearchTerm string

// The terms without a value.
const (
	// Listed is a term of each node, network, snapshot, image and secret, and of each volume that is not the disk of a VM.
	Listed SearchTerm = "*"
	// Locating is a term of the volumes whose files are being located, and of the hosts that have not reported theirs.
	Locating SearchTerm = "s"
	// Unpopulated is a term of the volumes that wait for the data of a backup.
	Unpopulated SearchTerm = "u"
	// CallsPeers is a term of the VMs that move.
	CallsPeers SearchTerm = "c"
	// BuiltByNix is a term of the VMs that Nix builds.
	BuiltByNix SearchTerm = "b"
	// HasOrphans is a term of the hosts with volumes that the state lacks.
	HasOrphans SearchTerm = "o"
	// HadKeys is a term of the nodes that are or were servers.
	HadKeys SearchTerm = "k"
	// HasNix is a term of the hosts with Nix.
	HasNix SearchTerm = "x"
	// ReachesHosts is a term of the networks that may connect to ports of the hosts.
	ReachesHosts SearchTerm = "h"
)

// Labels returns a term for each label, sorted.
func Labels(labels map[string]string) (terms []SearchTerm) {
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		terms = append(terms, SearchTerm("l"+strconv.Quote(key)+labels[key]))
	}
	return terms
}

// OfVM returns the term of the snapshots of a VM.
func OfVM(name string) SearchTerm { return SearchTerm("v" + name) }

// OfProject returns the term of the resources of a project.
func OfProject(name string) SearchTerm { return SearchTerm("f" + name) }

// FromSource returns the term of the VMs whose flake has a source node.
func FromSource(node string) SearchTerm { return SearchTerm("g" + node) }

// OnNode returns the term of the local users of a node, and of the images that it stores.
func OnNode(id uint64) SearchTerm { return SearchTerm("n" + strconv.FormatUint(id, 10)) }

// portsInTerm keeps a wide range of ports from filling the index.
const portsInTerm = 16

// NearPorts returns the terms for the ports from first to last. A VM that publishes one of them has one of the terms.
func NearPorts(first, last uint32) (terms []SearchTerm) {
	for block := first / portsInTerm; block <= last/portsInTerm; block++ {
		terms = append(terms, SearchTerm("p"+strconv.Itoa(int(block))))
	}
	return terms
}

// prefix includes the length, because a label may contain any byte.
func (t SearchTerm) prefix(kind byte) string {
	return string(rune(kind)) + strconv.Itoa(len(t)) + ":" + string(t)
}

// identify returns a letter for the type of a record, and its name. The letter is 0 for a type without terms.
func identify(record proto.Message) (kind byte, name string) {
	switch r := record.(type) {
	case *logv1.VM:
		return 'v', r.GetName()
	case *logv1.Node:
		return 'n', r.GetName()
	case *logv1.ClusterVolume:
		return 'b', r.GetName()
	case *logv1.ClusterNetwork:
		return 'w', r.GetName()
	case *logv1.VMSnapshot:
		return 's', r.GetName()
	case *logv1.ArtifactRecord:
		return 'a', r.GetDigest()
	case *logv1.Secret:
		return 'p', r.GetName()
	case *logv1.User:
		return 'u', r.GetName()
	}
	return 0, ""
}

// isSameConfig reports whether two versions of a record certainly have the same result of appendConfig.
// Nearly every entry of the log stores a VM and a node, and leaves these pointers as they are.
func isSameConfig(old, now proto.Message) bool {
	switch old := old.(type) {
	case *logv1.VM:
		vm, isVM := now.(*logv1.VM)
		return isVM && old.Tags == vm.Tags && old.Spec == vm.Spec && old.Project == vm.Project
	case *logv1.Node:
		node, isNode := now.(*logv1.Node)
		if !isNode {
			return false
		}
		return old.Tags == node.Tags && old.Host.GetFacts() == node.Host.GetFacts()
	}
	return false
}

// appendConfig appends the terms of a record that rarely change.
func appendConfig(terms []SearchTerm, record proto.Message) []SearchTerm {
	switch r := record.(type) {
	case *logv1.VM:
		terms = appendVMConfig(terms, r)
	case *logv1.Node:
		terms = appendNodeConfig(terms, r)
	case *logv1.ClusterVolume:
		terms = appendIf(terms, Listed, r.IsNamed())
	case *logv1.ClusterNetwork:
		terms = append(terms, Listed)
		terms = appendIf(terms, ReachesHosts, len(r.Spec.GetHostPorts()) > 0)
	case *logv1.VMSnapshot:
		terms = append(terms, Listed, OfVM(r.Vm))
	case *logv1.ArtifactRecord:
		terms = append(terms, Listed)
		terms = appendNodes(terms, r.Nodes)
	case *logv1.Secret:
		terms = append(terms, Listed)
	case *logv1.User:
		terms = append(terms, OnNode(r.NodeId))
	}

	if owned, ok := record.(interface{ GetProject() string }); ok && owned.GetProject() != "" {
		terms = append(terms, OfProject(owned.GetProject()))
	}
	if labels := labelsOf(record); len(labels) > 0 {
		terms = append(terms, Labels(labels)...)
	}
	return terms
}

func appendVMConfig(terms []SearchTerm, vm *logv1.VM) []SearchTerm {
	terms = appendIf(terms, BuiltByNix, vmspec.NixBuilt(vm.Spec))
	if source := vm.Spec.GetFlake().GetSourceNode(); source != "" {
		terms = append(terms, FromSource(source))
	}

	for _, nic := range vm.Spec.NetworkInterfaces() {
		for _, port := range nic.Ports {
			lastPort := vmspec.LastPort(vmspec.HostPorts(port))
			terms = append(terms, NearPorts(port.HostPort, lastPort)...)
		}
	}
	return terms
}

func appendNodeConfig(terms []SearchTerm, node *logv1.Node) []SearchTerm {
	facts := node.Host.GetFacts()
	terms = append(terms, Listed)
	terms = appendIf(terms, HasNix, facts.GetNix())
	return terms
}

// labelsOf returns the labels by which a record is found.
func labelsOf(stored proto.Message) map[string]string {
	switch r := stored.(type) {
	case *logv1.Node:
		return placement.HostLabels(r)
	case *logv1.Secret:
		return r.Labels
	case interface{ GetTags() *logv1.Tags }:
		return r.GetTags().GetLabels()
	}
	return nil
}

// appendState appends the other terms of a record.
func appendState(terms []SearchTerm, stored proto.Message) []SearchTerm {
	switch r := stored.(type) {
	case *logv1.VM:
		return appendIf(terms, CallsPeers, record.IsMigrating(r))
	case *logv1.ClusterVolume:
		terms = appendIf(terms, Unpopulated, r.GetPending().GetPopulateFrom() != nil)
		return appendIf(terms, Locating, r.GetLocating() != nil)
	case *logv1.Node:
		terms = appendIf(terms, HadKeys, r.ServerSince != 0)
		terms = appendIf(terms, Locating, r.Host.GetInventoryPending())
		return appendIf(terms, HasOrphans, len(r.Host.GetOrphanVolumes()) > 0)
	}
	return terms
}

func appendIf(terms []SearchTerm, t SearchTerm, condition bool) []SearchTerm {
	if condition {
		return append(terms, t)
	}
	return terms
}

func appendNodes(terms []SearchTerm, ids []uint64) []SearchTerm {
	for _, id := range ids {
		terms = append(terms, OnNode(id))
	}
	return terms
}
