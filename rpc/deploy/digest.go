package deploy

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"math"

	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

// digestOf returns a hash of the details of a changed or removed item. The details of other items follow from the
// source, or only report a status, so their digest is empty.
func digestOf(item *blixardv1.DeployItem) string {
	if state := vocab.StateOf(item); state != vocab.ItemChanged && state != vocab.ItemRemoved {
		return ""
	}
	details := fmt.Appendf(nil, "%q %q", item.Differences, item.Effect)
	return fmt.Sprintf("%x", sha256.Sum256(details))
}

// digestOfService returns the digest of a service's item without the hosts and the free ports, which each plan
// chooses again.
func digestOfService(p *rollout.Plan, g *rollout.Group) string {
	neutral := *g
	neutral.VMs = nil
	for _, c := range g.VMs {
		change := *c
		change.Outcome = nil
		if c.Move != nil {
			change.Move = &blixardv1.MigrateVMRequest{Offline: c.Move.Offline}
		}
		change.Spec = maskNewPorts(cmp.Or(c.Before, c.Former).GetSpec(), c.Spec)
		neutral.VMs = append(neutral.VMs, &change)
	}

	item := describeService(p, &neutral)
	if Blocked(g) != nil {
		item.Effect = "blocked"
	}
	return digestOf(item)
}

// maskNewPorts returns a copy of a spec in which all host ports that differ from the old spec have the same number.
// Both specs may be nil.
func maskNewPorts(old, next *blixardv1.VMSpec) *blixardv1.VMSpec {
	masked := proto.CloneOf(next)
	for i, iface := range masked.GetInterfaces() {
		var oldPorts []*blixardv1.PortForward
		if i < len(old.GetInterfaces()) {
			oldPorts = old.Interfaces[i].Ports
		}

		for j, port := range iface.Ports {
			isKept := j < len(oldPorts) && oldPorts[j].HostPort == port.HostPort
			if !isKept {
				port.HostPort = math.MaxUint16
			}
		}
	}
	return masked
}
