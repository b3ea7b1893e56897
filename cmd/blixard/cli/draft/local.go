package draft

import (
	"math/rand/v2"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/text"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

// WhyNotShared returns why a VM does not get a live share by default, or "". A share would tie the VM to one of several machines.
func WhyNotShared(cli *cmdclient.Client, d *VM, share *blixardv1.Share) (why string, err error) {
	if usesSocket(cli) {
		cluster, err := cli.API.Node.ListNodes(cli.Context(), &blixardv1.ListNodesRequest{PageSize: 2, Stale: true})
		if err != nil {
			return "", err
		}
		if len(cluster.Nodes) > 1 {
			return "the cluster has several machines", nil
		}
	}
	return WhyNotShareable(cli, d, share)
}

func usesSocket(cli *cmdclient.Client) bool {
	return strings.HasPrefix(cli.Flags.Server[0], client.UnixScheme)
}

// WhyNotShareable returns why a VM can't have a live share even on request, or "".
func WhyNotShareable(cli *cmdclient.Client, d *VM, share *blixardv1.Share) (why string, err error) {
	if !usesSocket(cli) {
		return "the command does not use the socket of a node on this machine", nil
	}
	if d.Spec.Hypervisor == blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER {
		return "Firecracker does not support shares", nil
	}

	// Only the node can tell whether it accepts the share, so it validates a VM that has nothing else.
	trial := &blixardv1.VMSpec{Source: d.Spec.Source, Shares: []*blixardv1.Share{share}}
	// The real request reports an imported path. Here it would turn the share into a copy of the outdated files.
	request := &blixardv1.CreateVMRequest{NamePrefix: "trial-", Spec: trial, ValidateOnly: true, ReuseOriginals: []string{share.Source}}
	_, err = cli.API.VM.CreateVM(cli.Context(), request)
	if client.ErrorDetail(err).GetMessageKey() == text.ContainerMissing.Name { // a deploy plans before it pulls
		return "", nil
	}
	if code := connect.CodeOf(err); code == connect.CodePermissionDenied || code == connect.CodeFailedPrecondition {
		return failure.AsFailure(err).What, nil
	}
	return "", d.LocateRefusal(err)
}

// The ports that Ports.Take chooses. Linux does not use them for outgoing connections.
const (
	firstFreePort = 61000
	FreePorts     = 65536 - firstFreePort
)

// Ports chooses free ports of the hosts. The zero value only avoids the ports that it has chosen.
type Ports struct {
	// Taken has ports to avoid.
	Taken []uint32
	// IsPublished, if set, reports whether a VM has a port of a range.
	IsPublished func(first, count uint32) bool
}

// PortsOf returns the Ports that avoid the ports of the cluster's VMs.
func PortsOf(cli *cmdclient.Client) *Ports {
	return &Ports{IsPublished: func(first, count uint32) bool {
		request := &blixardv1.ListVMsRequest{HostPort: first, HostPortCount: count, PageSize: 1}
		list, _ := cli.API.VM.ListVMs(cli.Context(), request) // the creation of the VM reports an error, too
		return len(list.GetVms()) > 0
	}}
}

// Take adds at most FreePorts consecutive ports to the taken ones, and returns the first.
// The choice is random, so that two commands at the same time rarely collide.
func (p *Ports) Take(count uint32) (first uint32) {
	const maxTries = 1000 // if none is free, the cluster reports the conflict
	for range maxTries {
		first = firstFreePort + rand.N(FreePorts+1-count)
		if p.areFree(first, count) {
			break
		}
	}

	for offset := range count {
		p.Taken = append(p.Taken, first+offset)
	}
	return first
}

func (p *Ports) areFree(first, count uint32) bool {
	isInRange := func(port uint32) bool { return port >= first && port < first+count }
	if slices.ContainsFunc(p.Taken, isInRange) {
		return false
	}
	return p.IsPublished == nil || !p.IsPublished(first, count)
}
