package client

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Tenants run a few plain VMs that compete for very few ports, domains, secrets and volumes. An update changes one
// claim, and often leaves the old instance running. So a resource passes from one VM to another, or is deleted, while
// its last user still has it. As with explorers, all checkers except that of histories apply.

// tenantPrefix starts the names of their VMs, volumes, networks and secrets.
const tenantPrefix = "own-"

func isOfTenant(name string) bool { return strings.HasPrefix(name, tenantPrefix) }

// A claim is a part of a spec for which tenants compete.
type claim struct {
	// redraw changes that part of a spec. It is nil if no spec names the resource.
	redraw func(*client, *blixardv1.VMSpec)
	// manage draws an operation on what is claimed. It is nil if that is no resource of its own.
	manage func(*client) proto.Message
}

// claims has the values of Workload.Claims.
var claims = map[string]claim{
	"domain":    {redraw: (*client).redrawDomains},
	"health":    {redraw: (*client).redrawHealth},
	"host-loss": {redraw: (*client).redrawHostLoss},
	"lease":     {redraw: (*client).redrawLease},
	"memory":    {redraw: (*client).redrawMemory},
	"network":   {redraw: (*client).redrawNetwork, manage: (*client).manageNetwork},
	"policy":    {redraw: (*client).redrawRestartPolicy},
	"port":      {redraw: (*client).redrawPorts},
	"secret":    {redraw: (*client).redrawSecrets, manage: (*client).manageSecret},
	"service":   {redraw: (*client).redrawService, manage: (*client).manageFloatingAddress},
	"snapshot":  {manage: (*client).manageSnapshot},
	"system":    {redraw: (*client).redrawSystem, manage: (*client).manageBuilds},
	"volume":    {redraw: (*client).redrawVolumes, manage: (*client).manageVolume},
}

// useClaims begins the next operation of a tenant.
func (c *client) useClaims() { c.beginCommand(commandOf(c.drawTenantOp())) }

func (c *client) drawTenantOp() proto.Message {
	if op := c.drawImpatientOp(); op != nil {
		return op
	}

	r := c.choice
	name := c.drawTenantVM()
	vm := c.w.Newest.VMs[name]

	switch draw := r.IntN(20); {
	case vm == nil:
		return c.drawClaimOp(name)
	case !vm.Run && draw < 12:
		return &logv1.PowerOp{Name: name, Run: true, NewDisks: c.missingDisks(vm)}
	case record.HasEnded(vm) && vm.SpecGeneration > 1 && draw >= 14: // the tenant suspects the last update
		return &logv1.RollbackVMOp{Name: name, Restart: r.IntN(2) == 0, SpecGeneration: r.Uint32N(vm.SpecGeneration)}
	case draw < 1:
		return &logv1.DeleteVMOp{Name: name}
	case draw < 2:
		return &logv1.PowerOp{Name: name}
	case draw < 4:
		return &logv1.PowerOp{Name: name, Run: true, Restart: true}
	case draw < 5:
		return &logv1.RollbackVMOp{Name: name, Restart: r.IntN(2) == 0}
	case draw < 7:
		return &logv1.MigrateVMOp{Name: name, TimeoutMs: 60_000, Offline: r.IntN(3) == 0}
	case draw < 8:
		return c.drawContainerSnapshotOp(vm)
	}
	return c.drawClaimOp(name)
}

// drawImpatientOp stops, starts or changes a VM whose host lags behind, or returns nil. So the record of the VM is
// several requests ahead when the host returns, or when its old reports arrive.
func (c *client) drawImpatientOp() proto.Message {
	r := c.choice
	if !chance.Occurs(r, c.workload.Impatience) {
		return nil
	}

	var lagging []*logv1.VM
	for _, vm := range world.SortedValues(c.w.Newest.VMs) {
		host := c.w.Newest.Nodes[vm.Placement.GetNodeId()].GetHost()
		lags := host.GetSuspect() || vm.Status.GetAssignmentRevision() < vm.AssignmentRevision
		if isOfTenant(vm.Name) && host != nil && lags {
			lagging = append(lagging, vm)
		}
	}
	if len(lagging) == 0 {
		return nil
	}

	vm := chance.Pick(r, lagging...)
	switch {
	case !vm.Run:
		return &logv1.PowerOp{Name: vm.Name, Run: true, NewDisks: c.missingDisks(vm)}
	case !c.w.Newest.Nodes[vm.Placement.NodeId].Host.Suspect && r.IntN(2) == 0:
		return &logv1.PowerOp{Name: vm.Name}
	}
	return c.drawClaimOp(vm.Name)
}

// drawClaimOp creates a tenant's VM, changes one of its claims, or manages what it may claim.
func (c *client) drawClaimOp(name string) proto.Message {
	r := c.choice
	chosen := claims[chance.Pick(r, c.workload.Claims...)]
	if chosen.redraw == nil || (chosen.manage != nil && r.IntN(3) == 0) {
		return chosen.manage(c)
	}

	vm := c.w.Newest.VMs[name]
	if vm == nil {
		return &logv1.CreateVMOp{Name: name, Spec: c.drawTenantSpec()}
	}
	spec := proto.CloneOf(vm.WrittenSpec)
	chosen.redraw(c, spec)
	c.avoidRefusedReplace(spec, vm.Spec)
	return &logv1.UpdateVMOp{Name: name, Spec: spec, Restart: r.IntN(2) == 0}
}

// drawTenantSpec draws a VM with a program or, in a quarter of the cases, with NixOS. With the claim "host-loss", a plain kernel replaces the program.
func (c *client) drawTenantSpec() *blixardv1.VMSpec {
	r := c.choice
	spec := &blixardv1.VMSpec{
		Source:      &blixardv1.VMSpec_Boot{Boot: ProgramImage()},
		Hypervisor:  blixardv1.Hypervisor_HYPERVISOR_QEMU,
		MemoryBytes: 256 * blixardv1.MiB,
		OnHostLoss:  c.drawOnHostLoss(),
		StopGrace:   blixardv1.Milliseconds(2000),
		Interfaces:  []*blixardv1.Interface{{Kind: blixardv1.OnNetwork(vmspec.DefaultNetwork)}},
	}
	if slices.Contains(c.workload.Claims, "host-loss") {
		// A program has a writable layer, and a VM with a persistent disk can't change from the long lease to the short one.
		spec.Source = &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{Kernel: File(FileName(0)), Initrd: File(FileName(0))}}
		spec.Interfaces = nil
	}
	if r.IntN(4) == 0 {
		spec.Source = &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{Modules: []*blixardv1.NixosModule{versionModule(0)}}}
	}

	for _, name := range c.workload.Claims {
		if redraw := claims[name].redraw; redraw != nil && r.IntN(3) > 0 {
			redraw(c, spec)
		}
	}
	return spec
}

func (c *client) drawOnHostLoss() blixardv1.OnHostLoss {
	const replace = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	return chance.Pick(c.choice, replace, replace, replace, blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT)
}

func (c *client) drawTenantVM() string {
	return fmt.Sprint(tenantPrefix, c.choice.IntN(cmp.Or(c.workload.TenantVMs, 5)))
}

// drawTenantName returns one of the two names that each kind of resource has.
func (c *client) drawTenantName() string { return tenantPrefix + chance.Pick(c.choice, "a", "b") }

// drawTenantNames returns none, one or both of these names.
func (c *client) drawTenantNames() []string {
	names := []string{c.drawTenantName(), c.drawTenantName()}
	return slices.Compact(names[:chance.Pick(c.choice, 0, 1, 1, 2)])
}

func (c *client) drawTenantService() string {
	return chance.Pick(c.choice, "", "", "mail/api", "wiki/web", "wiki/web", "wiki/web", bootspec.IngressService)
}

func (c *client) redrawService(spec *blixardv1.VMSpec) { spec.Service = c.drawTenantService() }

func (c *client) redrawDomains(spec *blixardv1.VMSpec) {
	spec.Domains = nil
	for _, name := range c.drawTenantNames() {
		domain := chance.Pick(c.choice, "", "", "*.", "www.") + name + ".example.org"
		scheme := chance.Pick(c.choice, "", "", "", "http://")
		port := chance.Pick(c.choice, ":80", ":80", ":8000")
		path := chance.Pick(c.choice, "", "", "", "/api", "/api/v2")
		spec.Domains = append(spec.Domains, scheme+domain+port+path)
	}
}

func (c *client) redrawHealth(spec *blixardv1.VMSpec) {
	spec.Health = chance.Pick(c.choice, nil, drawTCPCheck(c.choice))
}

func (c *client) redrawHostLoss(spec *blixardv1.VMSpec) {
	spec.OnHostLoss = chance.Pick(c.choice, blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE, blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT)
}

func (c *client) redrawLease(spec *blixardv1.VMSpec) {
	r := c.choice
	spec.Lease = chance.Pick(r, nil, nil, blixardv1.Milliseconds(20_000), blixardv1.Milliseconds(30_000))
	spec.OnHostLoss = c.drawOnHostLoss()
	spec.OnLeaseEnd = chance.Pick(r, 0, 0, 0, blixardv1.OnLeaseEnd_ON_LEASE_END_KILL)
}

func (c *client) redrawRestartPolicy(spec *blixardv1.VMSpec) {
	const onFailure = blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE
	spec.RestartPolicy = chance.Pick(c.choice, blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS, blixardv1.RestartPolicy_RESTART_POLICY_NEVER, onFailure)

	spec.OneOff = spec.OneOff && spec.RestartPolicy == blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	spec.MaxRestarts = 0
	if spec.RestartPolicy == onFailure {
		spec.MaxRestarts = c.choice.Uint32N(3)
	}

	// A temporary VM becomes permanent with its next policy, so its history has a spec that would delete it.
	spec.DeleteAfterEnd = !spec.DeleteAfterEnd && c.choice.IntN(3) == 0
}

// redrawSystem draws one of three versions of a NixOS system.
func (c *client) redrawSystem(spec *blixardv1.VMSpec) {
	modules := []*blixardv1.NixosModule{versionModule(c.choice.IntN(3))}
	spec.Source = &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{Modules: modules}}
}

// manageBuilds changes the pins of the cluster, or builds a VM again.
func (c *client) manageBuilds() proto.Message {
	r := c.choice
	if r.IntN(2) == 0 {
		return &logv1.SetPinsOp{Pins: &logv1.Pins{Nixpkgs: "github:NixOS/nixpkgs/" + chance.Pick(r, "nixos-25.05", "nixos-25.11")}}
	}
	return &logv1.BuildVMOp{Name: c.drawTenantVM(), Refresh: true, Restart: r.IntN(2) == 0}
}

func (c *client) redrawMemory(spec *blixardv1.VMSpec) {
	spec.MemoryBytes = chance.Pick[uint64](c.choice, 256, 1024, 1536, 3072) * blixardv1.MiB
	spec.MemoryReservationBytes = chance.Pick(c.choice, 0, spec.MemoryBytes/4, spec.MemoryBytes/2)
}

// redrawNetwork changes the second interface.
func (c *client) redrawNetwork(spec *blixardv1.VMSpec) {
	spec.Interfaces = spec.Interfaces[:1]
	if c.choice.IntN(3) > 0 {
		second := &blixardv1.Interface{Kind: blixardv1.OnNetwork(c.drawTenantName()), Aliases: c.drawTenantNames()}
		spec.Interfaces = append(spec.Interfaces, second)
	}
}

// redrawPorts draws a port or a range, which often overlaps that of another VM.
func (c *client) redrawPorts(spec *blixardv1.VMSpec) {
	r := c.choice
	port := &blixardv1.PortForward{
		HostPort:  17_000 + r.Uint32N(3),
		GuestPort: 80,
		Count:     chance.Pick[uint32](r, 0, 0, 0, 2),
		Protocol:  chance.Pick(r, 0, 0, 0, blixardv1.Protocol_PROTOCOL_UDP),
		HostMode:  r.IntN(8) == 0,
	}

	spec.Interfaces[0].Ports = nil
	if r.IntN(3) > 0 {
		spec.Interfaces[0].Ports = []*blixardv1.PortForward{port}
	}
}

func (c *client) redrawSecrets(spec *blixardv1.VMSpec) {
	spec.Secrets = nil
	if c.choice.IntN(2) == 0 { // a secret must often have only one user
		return
	}
	for _, name := range c.drawTenantNames() {
		spec.Secrets = append(spec.Secrets, &blixardv1.SecretMount{Secret: name})
	}
}

// redrawVolumes draws other volumes, or changes only whether the VM may write.
func (c *client) redrawVolumes(spec *blixardv1.VMSpec) {
	r := c.choice
	if spec.GetNixos() != nil { // it declares its own
		return
	}
	if len(spec.Volumes) > 0 && r.IntN(2) == 0 {
		spec.Volumes[0].ReadOnly = !spec.Volumes[0].ReadOnly
		return
	}

	spec.Volumes = nil
	for _, name := range c.drawTenantNames() {
		spec.Volumes = append(spec.Volumes, &blixardv1.VolumeMount{Volume: name, ReadOnly: r.IntN(2) == 0})
		spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED
	}
}

func (c *client) manageSecret() proto.Message {
	name := c.drawTenantName()
	return chance.Pick[proto.Message](c.choice,
		&logv1.PutSecretOp{Name: name, Encrypted: fmt.Append(nil, c.w.Now), Replace: c.choice.IntN(4) > 0},
		&logv1.DeleteSecretOp{Name: name},
	)
}

// manageSnapshot takes, reverts to, clones or deletes a snapshot. Unlike other users, it also tries what must be refused.
func (c *client) manageSnapshot() proto.Message {
	r := c.choice
	vm := c.drawTenantVM()
	name := "of-" + vm
	if c.w.Newest.Snapshots[name] == nil {
		return &logv1.CreateSnapshotOp{Name: name, Vm: vm}
	}

	// A clone has a name of its own, because the others are rarely free.
	const clone = tenantPrefix + "clone"
	var cloning proto.Message = &logv1.CloneSnapshotOp{Name: name, Vm: clone, Memory: r.IntN(2) == 0}
	if c.w.Newest.VMs[clone] != nil {
		cloning = &logv1.DeleteVMOp{Name: clone, Volumes: r.IntN(2) == 0}
	}

	revert := &logv1.RestoreSnapshotOp{Name: name}
	return chance.Pick[proto.Message](r, revert, revert, revert, cloning, cloning, &logv1.DeleteSnapshotOp{Name: name})
}

func (c *client) manageVolume() proto.Message {
	name := c.drawTenantName()
	if volume := c.w.Newest.Volumes[name]; volume != nil {
		return c.drawVolumeMeddling(volume)
	}
	return &logv1.CreateVolumeOp{Name: name, Spec: &logv1.VolumeSpec{SizeMib: 1024, CopyCount: chance.Pick[uint32](c.choice, 1, 1, 2)}}
}

// manageNetwork creates or deletes a network. One range is so small that addresses are soon used again.
func (c *client) manageNetwork() proto.Message {
	r := c.choice
	name := c.drawTenantName()
	if r.IntN(3) == 0 {
		return &logv1.DeleteNetworkOp{Name: name}
	}
	return &logv1.CreateNetworkOp{Name: name, Spec: &logv1.NetworkSpec{Cidr: chance.Pick(r, "", "10.9.0.0/29"), Internal: r.IntN(3) == 0}}
}

func (c *client) manageFloatingAddress() proto.Message {
	const address = "192.168.7.212"
	add := &logv1.AddFloatingAddressOp{Address: address, Service: c.drawTenantService()}
	return chance.Pick[proto.Message](c.choice, add, add,
		&logv1.UpdateFloatingAddressOp{Address: address, Service: c.drawTenantService()},
		&logv1.DeleteFloatingAddressOp{Address: address},
	)
}
