package check

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

// lock keeps a check from deleting the probes of another one that still runs.
const lock = "blixard.check"

// exercise runs the steps that need VMs, and then deletes the VMs.
func (k *checker) exercise(ctx context.Context, nodes []*blixardv1.Node) {
	runPrefix := namePrefix + strings.ToLower(rand.Text()[:6]) + "-"
	probes := k.planProbes(nodes, runPrefix)

	hadLock := false
	k.client.RestartTimeout(k.stepLimit)
	err := k.client.WithLock(lock, func(held context.Context, id uint64) error {
		hadLock = true
		// A request that Ctrl-C has cut off must not create a VM after the clean-up.
		held = client.IfSession(held, id)

		k.step(held, "leftovers", func(ctx context.Context) outcome { return k.deleteProbes(ctx, namePrefix) })
		switch {
		case len(probes) == 0:
			k.note("VMs", fail("no host can run a test VM"))
		case k.step(held, "image", k.pullImage) != passed:
			k.note("VMs", skip("they need the image"))
		default:
			k.runProbes(held, probes)
		}
		return context.Cause(held)
	})
	if err != nil && ctx.Err() == nil {
		k.note("VMs", fail("the check could not get or keep its lock").causedBy(err))
	}

	if hadLock {
		k.step(context.WithoutCancel(ctx), "clean-up", func(ctx context.Context) outcome { return k.deleteProbes(ctx, runPrefix) })
	}
}

// planProbes returns a probe for each usable hypervisor of each host, and notes why the others get none.
func (k *checker) planProbes(nodes []*blixardv1.Node, runPrefix string) (probes []*probe) {
	kinds := []blixardv1.Hypervisor{
		blixardv1.Hypervisor_HYPERVISOR_QEMU,
		blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR,
		blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER,
	}
	for _, node := range nodes {
		if !node.Status.GetHost() {
			continue
		}

		for _, kind := range kinds {
			title := node.Name + " " + output.KebabCase(kind.String(), "HYPERVISOR_")
			offer, whyNot := findOffer(node, kind)
			if offer == nil {
				k.note(title, skip(whyNot))
				continue
			}
			name := fmt.Sprint(runPrefix, len(probes)+1)
			probes = append(probes, &probe{client: k.client.Client, title: title, name: name, host: node.Name, offer: offer})
		}
	}
	return probes
}

// findOffer returns a hypervisor of a host, or else why a probe can't use it.
func findOffer(host *blixardv1.Node, kind blixardv1.Hypervisor) (_ *blixardv1.NodeHypervisor, whyNot string) {
	offers := host.Status.Hypervisors
	i := slices.IndexFunc(offers, func(offer *blixardv1.NodeHypervisor) bool { return offer.Hypervisor == kind })
	isQEMU := kind == blixardv1.Hypervisor_HYPERVISOR_QEMU

	switch {
	case !isReady(host.Status):
		return nil, "the host is not ready"
	case host.Spec.GetCordoned():
		return nil, "the host is cordoned"
	case i < 0:
		return nil, "the host does not offer it"
	case !isQEMU && !offers[i].Kvm:
		return nil, "it needs KVM"
	case !isQEMU && host.Status.NetworkMode == blixardv1.NetworkMode_NETWORK_MODE_ROOTLESS:
		return nil, "its network needs a daemon with root"
	}
	return offers[i], ""
}

// pullImage pulls only a missing image, so that a tag which the user's VMs use does not move.
func (k *checker) pullImage(context.Context) outcome {
	k.client.RestartTimeout(k.stepLimit)
	if _, err := draft.PullImage(k.client, k.image, blixardv1.PullPolicy_PULL_POLICY_MISSING, blixardv1.PullPurpose_PULL_PURPOSE_UNSPECIFIED); err != nil {
		return fail("the image can't be pulled, or the cluster has no kernel for it").causedBy(err)
	}
	return pass("the cluster has the image")
}

// runProbes runs one step at a time, so that the times are comparable and the cluster gets little load.
func (k *checker) runProbes(ctx context.Context, planned []*probe) {
	var running []*probe
	for _, p := range planned {
		hasSecondHost := len(p.otherHosts(planned)) > 0
		if k.prepareProbe(ctx, p, hasSecondHost) {
			running = append(running, p)
		} else if ctx.Err() == nil {
			k.note(p.title+" other steps", skip("an earlier step has failed"))
		}
	}

	// All downloads come before the first move, which may bring two probes together.
	for i, p := range running {
		following := slices.Concat(running[i+1:], running[:i])
		k.step(ctx, p.title+" network", func(ctx context.Context) outcome { return p.download(ctx, following) })
	}

	for _, p := range running {
		targets := p.otherHosts(running)
		live := k.step(ctx, p.title+" live move", func(ctx context.Context) outcome { return p.move(ctx, targets, liveMove) })
		if live == skipped {
			k.step(ctx, p.title+" offline move", func(ctx context.Context) outcome { return p.move(ctx, targets, offlineMove) })
		}
		k.step(ctx, p.title+" read", p.read)
	}
}

// prepareProbe runs the steps that need no other probe, and reports whether the probe runs and has its data.
func (k *checker) prepareProbe(ctx context.Context, p *probe, hasSecondHost bool) bool {
	copyCount := uint32(1)
	if hasSecondHost {
		copyCount = 2
	}
	if k.step(ctx, p.title+" start", func(ctx context.Context) outcome { return p.start(ctx, k.image, copyCount) }) != passed {
		return false
	}
	if k.step(ctx, p.title+" exec", p.greet) != passed {
		return false
	}

	k.step(ctx, p.title+" KVM", p.confirmKVM)
	k.step(ctx, p.title+" copies", p.awaitCopies)
	return k.step(ctx, p.title+" write", p.write) == passed
}
