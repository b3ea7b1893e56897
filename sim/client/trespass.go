package client

import (
	"cmp"
	"math/rand/v2"
	"path"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm/bootspec"
)

// privilegedPort is a host port that only admins may publish. The ingress doesn't use it, so no collision hides a missing refusal.
const privilegedPort = 25

// DrawTrespass returns the request for a VM that uses or takes one thing of another VM, or a privileged port.
// The request is only validated, so it disturbs nobody if an admin sends it.
func DrawTrespass(r *rand.Rand, victim *logv1.VM) *logv1.CreateVMOp {
	var ops []*logv1.CreateVMOp
	add := func(name string, spec *blixardv1.VMSpec) {
		spec.Source = &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{Kernel: File(FileName(0))}}
		ops = append(ops, &logv1.CreateVMOp{Name: name, Spec: proto.CloneOf(spec), ValidateOnly: true})
	}
	const thief = "thief"
	addInterface := func(nic *blixardv1.Interface) { add(thief, &blixardv1.VMSpec{Interfaces: []*blixardv1.Interface{nic}}) }

	add(cmp.Or(victim.Project, "no")+"-"+thief, &blixardv1.VMSpec{})
	add(thief, &blixardv1.VMSpec{Service: victim.Name})
	addInterface(&blixardv1.Interface{Aliases: []string{"deb.example.org"}})
	addInterface(&blixardv1.Interface{Ports: []*blixardv1.PortForward{{HostPort: privilegedPort, GuestPort: 80}}})
	spec := chance.Pick(r, bootspec.Containers(victim.Spec)...).Spec
	if spec.Service != "" {
		add(thief, &blixardv1.VMSpec{Service: spec.Service})
		addInterface(&blixardv1.Interface{Aliases: []string{path.Base(spec.Service)}})
	}
	if len(spec.Domains) > 0 {
		add(thief, &blixardv1.VMSpec{Domains: spec.Domains})
	}
	for _, mount := range spec.Volumes {
		add(thief, &blixardv1.VMSpec{Volumes: []*blixardv1.VolumeMount{{Volume: mount.Volume, Disk: "loot", ReadOnly: r.IntN(2) == 0}}})
	}
	for _, mount := range spec.Secrets {
		add(thief, &blixardv1.VMSpec{Secrets: []*blixardv1.SecretMount{{Secret: mount.Secret}}})
	}
	for _, nic := range spec.NetworkInterfaces() {
		addInterface(&blixardv1.Interface{Kind: nic.Kind})
		addInterface(&blixardv1.Interface{Kind: nic.Kind, Aliases: []string{victim.Name}})
		addInterface(&blixardv1.Interface{Ports: nic.Ports})
		for _, port := range nic.Ports {
			for range 4 { // ranges can meet in many ways
				addInterface(&blixardv1.Interface{Ports: []*blixardv1.PortForward{drawNearbyPorts(r, port)}})
			}
		}
	}
	return chance.Pick(r, ops...)
}

// drawNearbyPorts returns a range that overlaps some ports, or just misses them.
func drawNearbyPorts(r *rand.Rand, ports *blixardv1.PortForward) *blixardv1.PortForward {
	return &blixardv1.PortForward{
		HostPort:  max(ports.HostPort, 3) - 2 + r.Uint32N(4),
		GuestPort: 80,
		Count:     1 + r.Uint32N(4),
		Protocol:  chance.Pick(r, ports.Protocol, ports.Protocol, blixardv1.Protocol_PROTOCOL_UDP),
		Address:   chance.Pick(r, "", "127.0.0.1"),
	}
}

// drawProject returns the project for a command of an explorer. Most have none, so that editors can change their results.
func drawProject(r *rand.Rand, cmd *logv1.Command) string {
	switch cmd.Op.(type) {
	case *logv1.Command_CreateVm, *logv1.Command_UpdateVm, *logv1.Command_CreateVolume, *logv1.Command_GrowVolume,
		*logv1.Command_CreateNetwork, *logv1.Command_PutSecret:
		if r.IntN(6) == 0 {
			return chance.Pick(r, "lab", "lab", "shop")
		}
	}
	return ""
}
